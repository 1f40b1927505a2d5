//! The kinds of sites and of trouble, each with its figure.  All trouble begins at `TROUBLE_S`.

use crate::world::{IN_TIME_S, Random, Senders, Server, Site, Traffic, Visit, World};

pub const TROUBLE_S: f64 = 10.0;
/// `init`'s gunicorn, one process with 25 threads, a pool of 15 connections, and an asynchronous server.
pub const GUNICORN: Server = Server {
    processes: 2,
    threads: 25,
};
pub const THREADED: Server = Server {
    processes: 1,
    threads: 25,
};
pub const POOLED: Server = Server {
    processes: 1,
    threads: 15,
};
pub const ASYNC: Server = Server {
    processes: 1,
    threads: 100_000,
};
/// Two synchronous workers take their requests from one queue.
pub const SYNC: Server = Server {
    processes: 1,
    threads: 2,
};
const PATHS: [&str; 3] = ["/", "/products", "/orders/17"];
/// The first entries of a site's traffic are its ordinary visitors.
const ORDINARY: std::ops::Range<usize> = 0..PATHS.len();

#[derive(Debug)]
pub struct Case {
    pub name: String,
    pub site: Site,
    pub figure: Figure,
}

#[derive(Clone, Copy, Debug)]
pub enum Figure {
    /// The share of the ordinary requests that are answered in time.
    Ordinary,
    /// The answers in time, as a share of this capacity.
    Crowd { capacity_per_s: f64 },
    /// The share of the requests in time, from 10 s after the stall.
    Recovery,
    /// For the traffic that loses most: its answers in time, as a share of those without the scheduler.
    Healthy,
    /// The share of all requests that are answered in time, or delayed by less than half a second.
    Rise,
}

impl Case {
    pub fn measure(&self, seed: u64) -> f64 {
        let site = &self.site;
        let world = World::run(site, seed, true);
        let in_time = |visits: &[Visit]| visits.iter().filter(|visit| visit.took_s <= IN_TIME_S).count() as f64;
        let share = |visits: Vec<Visit>| in_time(&visits) / visits.len() as f64;
        match self.figure {
            Figure::Ordinary => share(world.select(ORDINARY, TROUBLE_S)),
            Figure::Recovery => share(world.select(ORDINARY, site.stall_s.end + 10.0)),
            Figure::Rise => {
                let visits = world.select(0..site.traffic.len(), TROUBLE_S);
                visits.iter().filter(|visit| is_undisturbed(visit)).count() as f64 / visits.len() as f64
            }
            Figure::Crowd { capacity_per_s } => {
                let counted_s = site.lasts_s - TROUBLE_S - IN_TIME_S;
                in_time(&world.select(0..site.traffic.len(), TROUBLE_S)) / (capacity_per_s * counted_s)
            }
            Figure::Healthy => {
                assert!(!world.visits.iter().any(|visit| visit.is_refused), "{}", self.name);
                let plain = World::run(site, seed, false);
                let ratio = |number| rate_healthy(&world, site, number) / rate_healthy(&plain, site, number);
                (0..site.traffic.len()).map(ratio).fold(1.0, f64::min)
            }
        }
    }
}

/// A page that needs long is in time if it is delayed by less than half a second.
fn is_undisturbed(visit: &Visit) -> bool {
    visit.took_s <= IN_TIME_S.max(visit.needs_s + 0.5)
}

fn rate_healthy(world: &World, site: &Site, number: usize) -> f64 {
    let visits = world.select(number..number + 1, TROUBLE_S);
    let in_time = visits.iter().filter(|visit| is_undisturbed(visit)).count() as f64;
    let is_throughput = matches!(site.traffic[number].senders, Senders::Programs { .. });
    if is_throughput {
        in_time
    } else {
        in_time / visits.len() as f64
    }
}

pub fn visitors(path: &'static str, sleep_s: f64, per_s: f64) -> Traffic {
    Traffic::new(path, sleep_s, Senders::Visitors { per_s })
}

pub fn programs(path: &'static str, sleep_s: f64, count: usize, addresses: u32) -> Traffic {
    Traffic::new(path, sleep_s, Senders::Programs { count, addresses })
}

pub fn shop(server: Server, page_s: f64, per_s: f64, spread: f64) -> Site {
    let traffic = PATHS
        .map(|path| Traffic {
            spread,
            ..visitors(path, page_s, per_s / 3.0)
        })
        .to_vec();
    Site {
        server,
        traffic,
        stall_s: 0.0..0.0,
        slowdown_s: (0.0, 0.0),
        lasts_s: 70.0,
    }
}

pub fn flood(name: &str, mut site: Site, flood: Traffic) -> Case {
    site.traffic.push(Traffic {
        from_s: TROUBLE_S,
        ..flood
    });
    Case {
        name: format!("flood: {name}"),
        site,
        figure: Figure::Ordinary,
    }
}

pub fn crowd(server: Server, page_s: f64, cpu_s: f64, spread: f64, times: f64, patience_s: f64) -> Case {
    let capacity_per_s = ((server.processes * server.threads) as f64 / (page_s + cpu_s)).min(1.0 / cpu_s);
    let mut site = shop(server, page_s, 0.4 * capacity_per_s, spread);
    let more = shop(server, page_s, (times - 0.4) * capacity_per_s, spread).traffic;
    site.traffic.extend(more.into_iter().map(|traffic| Traffic {
        from_s: TROUBLE_S,
        ..traffic
    }));
    site.traffic = site
        .traffic
        .into_iter()
        .map(|traffic| Traffic {
            cpu_s,
            patience_s,
            ..traffic
        })
        .collect();
    site.lasts_s = 50.0;
    Case {
        name: format!("crowd: {times:.1} times"),
        site,
        figure: Figure::Crowd { capacity_per_s },
    }
}

pub fn stall(server: Server, page_s: f64, spread: f64) -> Case {
    let mut site = shop(
        server,
        page_s,
        0.6 * (server.processes * server.threads) as f64 / page_s,
        spread,
    );
    site.traffic = site
        .traffic
        .into_iter()
        .map(|traffic| Traffic {
            patience_s: 3.0,
            retries: 3,
            ..traffic
        })
        .collect();
    site.stall_s = TROUBLE_S..TROUBLE_S + 8.0;
    site.lasts_s = 45.0;
    Case {
        name: "stall".into(),
        site,
        figure: Figure::Recovery,
    }
}

pub fn healthy(name: &str, mut site: Site, more: Option<Traffic>) -> Case {
    site.traffic.extend(more);
    Case {
        name: format!("healthy: {name}"),
        site,
        figure: Figure::Healthy,
    }
}

/// Draws a server, its pages, and one kind of trouble or of healthy traffic.
pub fn draw(seed: u64) -> Case {
    let mut random = Random(seed);
    let server = Server {
        processes: random.choose(&[1, 1, 2]),
        threads: random.choose(&[15, 20, 25, 40]),
    };
    let threads = (server.processes * server.threads) as f64;
    let spread = random.choose(&[0.1, 0.3, 1.0]);
    let site = shop(server, random.between(0.01..0.1), random.between(5.0..30.0), spread);
    match random.next() % 6 {
        0 | 1 => {
            let path = random.choose(&["/export", "/blog/{slug}", "/products?q=1", "/pay/7"]);
            let count = random.between(60.0..300.0) as usize;
            let addresses = random.choose(&[1, 5, 1000]);
            flood(
                path,
                site,
                Traffic {
                    spread,
                    ..programs(path, random.between(1.0..8.0), count, addresses)
                },
            )
        }
        2 => crowd(
            server,
            random.between(0.2..0.6),
            0.0,
            spread.min(0.3),
            random.between(1.3..3.0),
            5.0,
        ),
        3 => stall(server, random.between(0.2..0.6), spread.min(0.3)),
        4 => {
            let page_s = random.between(0.5..1.5);
            healthy(
                "slow page",
                site,
                Some(visitors("/report", page_s, random.between(0.2..0.5) * threads / page_s)),
            )
        }
        _ => {
            let count = (random.between(0.3..0.6) * threads) as usize;
            healthy(
                "big client",
                site,
                Some(Traffic {
                    spread,
                    ..programs("/api", random.between(0.05..0.8), count, 1)
                }),
            )
        }
    }
}
