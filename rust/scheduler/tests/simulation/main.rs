//! Runs the scheduler's rules against simulated sites.  `--nocapture` shows each figure.

mod guards;
mod onset;
mod sites;
mod verdicts;
mod world;

use sites::{ASYNC, Case, Figure, GUNICORN, POOLED, SYNC, THREADED, TROUBLE_S};
use sites::{crowd, flood, healthy, programs, shop, stall, visitors};
use world::{Server, Site, Traffic, World};

/// While the limit is being found, one of two processes can be full by chance until its requests end.
const TWO_PROCESSES: f64 = 0.95;

fn small_shop(server: Server) -> Site {
    shop(server, 0.02, 20.0, 0.3)
}

/// Checks the mean figure of three runs of each case.
fn check(least: f64, cases: impl IntoIterator<Item = Case>) {
    let mut missed = Vec::new();
    for case in cases {
        let figure = (1..=3).map(|seed| case.measure(seed)).sum::<f64>() / 3.0;
        let Server { processes, threads } = case.site.server;
        let line = format!("{:5.1} %  {processes} x {threads}  {}", 100.0 * figure, case.name);
        println!("{line}");
        missed.extend((figure < least).then_some(line));
    }
    assert!(missed.is_empty(), "{missed:#?}");
}

fn floods(server: Server) -> Vec<Case> {
    let site = || small_shop(server);
    vec![
        flood("a script", site(), programs("/archive", 3.0, 200, 1)),
        flood("a crawler", site(), programs("/archive/17", 3.0, 200, 200)),
        flood("slugs", site(), programs("/blog/{slug}", 3.0, 200, 200)),
        flood("the visitors' path", site(), programs("/products", 3.0, 200, 1)),
        flood("a query", site(), programs("/products?q=a", 3.0, 200, 200)),
        flood(
            "impatient",
            site(),
            Traffic {
                patience_s: 1.0,
                ..programs("/archive", 3.0, 100, 100)
            },
        ),
        flood(
            "computing",
            site(),
            Traffic {
                cpu_s: 0.3,
                ..programs("/thumbnail", 0.0, 40, 40)
            },
        ),
    ]
}

#[test]
fn ordinary_requests_are_in_time_beside_a_flood() {
    check(0.99, [THREADED, POOLED].into_iter().flat_map(floods));
    check(TWO_PROCESSES, floods(GUNICORN));
}

#[test]
fn a_page_that_hangs_leaves_threads_for_the_others() {
    let hangs = |server| flood("hangs", small_shop(server), visitors("/pay", 25.0, 5.0));
    check(0.99, [THREADED, POOLED].map(hangs));
    check(TWO_PROCESSES, [hangs(GUNICORN)]);
}

#[test]
fn two_workers_recover_from_the_first_requests_of_a_flood() {
    check(0.85, floods(SYNC));
}

#[test]
fn a_crowd_gets_the_whole_capacity() {
    let loads = [(1.5, f64::INFINITY), (3.0, 5.0)];
    let sites = [
        (GUNICORN, 0.5, 0.0),
        (THREADED, 0.3, 0.0),
        (POOLED, 0.5, 0.0),
        (SYNC, 0.1, 0.0),
        (ASYNC, 0.0, 0.02),
    ];
    let crowds =
        |(server, page_s, cpu_s)| loads.map(|(times, patience_s)| crowd(server, page_s, cpu_s, 0.2, times, patience_s));
    check(0.9, sites.into_iter().flat_map(crowds));
    // Such a page has only a second to spare.
    check(0.8, crowds((POOLED, 1.0, 0.0)));
}

#[test]
fn a_crowd_on_many_pages_gets_the_capacity() {
    let spread_out = |server| {
        let mut case = crowd(server, 0.3, 0.0, 0.2, 3.0, 5.0);
        for traffic in &mut case.site.traffic {
            traffic.path = "/{letter}/page";
        }
        case
    };
    check(0.9, [THREADED, POOLED].map(spread_out));
}

#[test]
fn a_rare_slow_page_gets_its_turn_in_a_crowd_and_beside_a_hanging_page() {
    let hangs = flood("hangs", small_shop(THREADED), visitors("/pay", 600.0, 5.0));
    for mut site in [crowd(THREADED, 0.2, 0.0, 0.2, 3.0, 5.0).site, hangs.site] {
        site.traffic.push(visitors("/checkout", 0.8, 0.5));
        let world = World::run(&site, 1, true);
        let checkouts = world.select(site.traffic.len() - 1..site.traffic.len(), TROUBLE_S);
        let late = checkouts.iter().filter(|visit| visit.took_s > 3.0).count();
        assert!(10 * late < checkouts.len(), "{checkouts:.1?}");
    }
}

#[test]
fn a_busy_page_that_begins_to_hang_leaves_threads_for_the_others() {
    let mut site = small_shop(THREADED);
    site.traffic.push(Traffic {
        until_s: TROUBLE_S,
        ..visitors("/feed", 0.02, 100.0)
    });
    check(
        0.99,
        [flood("a busy page hangs", site, visitors("/feed", 600.0, 100.0))],
    );
}

/// Each page has `per_s` visitors.  After half a minute, all their requests take 25 s.
fn outage(server: Server, pages: usize, per_s: f64) -> Case {
    let mut site = small_shop(server);
    let paths = ["/a", "/b", "/c", "/d", "/e", "/f", "/g", "/h", "/i", "/j", "/k", "/l"];
    for (number, path) in paths[..pages].iter().enumerate() {
        let before = Traffic {
            until_s: 30.0,
            ..visitors(path, 0.05, per_s)
        };
        let after = Traffic {
            from_s: 30.0 + number as f64 / (pages as f64 * per_s),
            patience_s: 10.0,
            ..visitors(path, 25.0, per_s)
        };
        site.traffic.extend([before, after]);
    }
    Case {
        name: format!("{pages} pages hang, each with {per_s} visitors a second"),
        site,
        figure: Figure::Ordinary,
    }
}

#[test]
fn several_pages_that_hang_together_leave_threads_for_the_others() {
    let small = [(3, 0.5), (3, 10.0), (6, 2.0)].map(|(pages, per_s)| outage(POOLED, pages, per_s));
    let large = [outage(THREADED, 12, 2.0), outage(GUNICORN, 6, 10.0)];
    check(0.99, small.into_iter().chain(large));
}

#[test]
fn requests_that_take_long_by_chance_are_no_outage() {
    let uneven = |(per_s, slow_per_s, slow_s)| {
        let mut site = small_shop(ASYNC);
        site.traffic.push(visitors("/{letter}/page", 0.05, per_s));
        site.traffic.push(visitors("/{letter}/page", slow_s, slow_per_s));
        Case {
            name: format!("{slow_per_s} of {per_s} requests take {slow_s} s"),
            site,
            figure: Figure::Rise,
        }
    };
    check(
        0.98,
        [(50.0, 5.0, 2.0), (200.0, 4.0, 3.0), (10.0, 1.0, 10.0)].map(uneven),
    );
}

#[test]
fn a_failover_just_after_a_rise_does_not_keep_the_limit_down() {
    let mut site = small_shop(GUNICORN);
    site.traffic.push(Traffic {
        from_s: 37.0,
        ..visitors("/report", 1.0, 6.0)
    });
    site.stall_s = 40.0..50.0;
    site.lasts_s = 200.0;
    let visits = World::run(&site, 1, true).select(3..4, 100.0);
    assert!(visits.iter().all(|visit| visit.took_s < visit.needs_s + 1.0));
}

#[test]
fn a_failover_beside_a_page_without_a_database_does_not_keep_the_limit_down() {
    let mut site = Site {
        stall_s: 20.0..40.0,
        lasts_s: 120.0,
        ..small_shop(GUNICORN)
    };
    let rise = Traffic {
        from_s: 70.0,
        ..visitors("/search", 1.0, 16.0)
    };
    let robots = Traffic {
        needs_database: false,
        ..visitors("/robots.txt", 0.01, 1.0)
    };
    site.traffic.extend([visitors("/search", 1.0, 4.0), rise, robots]);
    for seed in 1..=6 {
        let searches = World::run(&site, seed, true).select(3..5, 100.0);
        let late = searches.iter().filter(|visit| visit.took_s > 2.0).count();
        assert!(20 * late < searches.len(), "seed {seed}: {late} of {}", searches.len());
    }
}

#[test]
fn several_pages_that_become_slow_together_get_their_slots() {
    let mut case = outage(ASYNC, 3, 1.0);
    case.site.lasts_s = 120.0;
    for traffic in case.site.traffic.iter_mut().filter(|traffic| traffic.sleep_s > 1.0) {
        traffic.sleep_s = 6.0;
    }
    let visits = World::run(&case.site, 1, true).select(0..9, 70.0);
    assert!(visits.iter().all(|visit| visit.took_s < visit.needs_s + 2.0));
}

#[test]
fn a_flood_that_stays_hurts_few() {
    let lasting = |(server, traffic)| {
        let site = Site {
            lasts_s: 1200.0,
            ..small_shop(server)
        };
        flood("for twenty minutes", site, traffic)
    };
    let floods = [programs("/archive", 4.0, 120, 1), visitors("/pay", 25.0, 5.0)];
    let cases = [GUNICORN, POOLED]
        .into_iter()
        .flat_map(|server| floods.map(|traffic| (server, traffic)));
    check(0.98, cases.map(lasting));
}

#[test]
fn a_busy_site_with_one_path_is_not_taken_for_quiet() {
    let mut case = stall(GUNICORN, 0.5, 0.2);
    for traffic in &mut case.site.traffic {
        traffic.path = "/graphql";
        traffic.addresses = 200;
    }
    check(0.98, [case]);
}

#[test]
fn a_site_recovers_from_a_stall() {
    check(
        0.98,
        [
            stall(GUNICORN, 0.5, 0.2),
            stall(THREADED, 0.3, 0.2),
            stall(SYNC, 0.05, 0.2),
        ],
    );
    check(0.9, [stall(POOLED, 1.0, 0.1)]);
}

#[test]
fn a_failover_is_not_blamed_on_the_slow_requests_that_happen_to_run() {
    for (page_s, per_s) in [(1.0, 2.0), (2.0, 3.0)] {
        let mut site = Site {
            stall_s: 60.0..70.0,
            lasts_s: 120.0,
            ..shop(GUNICORN, 0.04, 10.0, 0.5)
        };
        site.traffic.push(visitors("/report", page_s, per_s));
        for seed in 1..=5 {
            let reports = World::run(&site, seed, true).select(3..4, 80.0);
            let delayed = reports.iter().filter(|visit| visit.took_s > visit.needs_s + 0.5);
            assert_eq!(delayed.count(), 0, "a page of {page_s} s, seed {seed}");
        }
    }
}

#[test]
fn a_healthy_site_loses_nothing() {
    let slowed = |server| Site {
        slowdown_s: (TROUBLE_S, 0.6),
        ..shop(server, 0.05, 40.0, 0.3)
    };
    let hiccup = Site {
        stall_s: 30.0..31.0,
        ..small_shop(GUNICORN)
    };
    let quiet = Site {
        lasts_s: 120.0,
        ..shop(ASYNC, 0.02, 0.9, 0.3)
    };
    let polls = |count| Traffic {
        spread: 0.5,
        ..programs("/poll", 10.0, count, 1000)
    };
    let cases = [
        healthy("a big client", small_shop(GUNICORN), Some(programs("/api", 0.2, 30, 1))),
        healthy(
            "a big client that fills it",
            small_shop(SYNC),
            Some(programs("/api", 0.02, 64, 1)),
        ),
        healthy(
            "a very big client",
            small_shop(ASYNC),
            Some(programs("/api", 0.1, 200, 1)),
        ),
        healthy(
            "a page of 1.5 s",
            small_shop(GUNICORN),
            Some(visitors("/report", 1.5, 18.0)),
        ),
        healthy("a hiccup", hiccup, Some(visitors("/report", 1.0, 25.0))),
        healthy("long polls", small_shop(GUNICORN), Some(polls(25))),
        Case {
            figure: Figure::Rise,
            ..healthy("long polls on a quiet site", quiet, Some(polls(40)))
        },
        healthy("uneven pages", shop(ASYNC, 0.3, 100.0, 1.0), None),
    ];
    check(0.98, cases);
    // When all pages become ten times slower at once, it takes some seconds to tell that from an overload.
    check(0.97, [healthy("a slower database", slowed(GUNICORN), None)]);
}

#[test]
fn a_quiet_site_with_only_slow_pages_loses_nothing() {
    let quiet = |name, traffic| Case {
        name: format!("quiet: {name}"),
        figure: Figure::Rise,
        site: Site {
            traffic,
            lasts_s: 300.0,
            ..small_shop(ASYNC)
        },
    };
    let polls = |path, count| Traffic {
        from_s: 5.0,
        ..programs(path, 25.0, count, 1000)
    };
    let handshakes = |path| Traffic {
        until_s: 4.0,
        ..visitors(path, 0.02, 3.0)
    };
    check(
        0.95,
        [
            quiet("one page of long polls", vec![handshakes("/poll"), polls("/poll", 12)]),
            quiet(
                "two such pages",
                vec![
                    handshakes("/chat"),
                    handshakes("/news"),
                    polls("/chat", 6),
                    polls("/news", 6),
                ],
            ),
            quiet(
                "three such pages",
                ["/a", "/b", "/c"]
                    .into_iter()
                    .flat_map(|path| [handshakes(path), polls(path, 12)])
                    .collect(),
            ),
            quiet(
                "all pages have become slow",
                ["/a", "/b", "/c"]
                    .into_iter()
                    .flat_map(|path| {
                        [
                            handshakes(path),
                            Traffic {
                                from_s: 5.0,
                                ..visitors(path, 8.0, 0.2)
                            },
                        ]
                    })
                    .collect(),
            ),
        ],
    );
}

#[test]
fn a_site_whose_pages_all_become_slow_gets_its_slots_back() {
    let slowed = |per_s| Case {
        name: format!("from 0.05 to 3 s, {per_s} a second"),
        figure: Figure::Rise,
        site: Site {
            slowdown_s: (30.0, 3.0),
            lasts_s: 300.0,
            ..shop(ASYNC, 0.05, per_s, 0.3)
        },
    };
    check(0.9, [0.5, 1.5, 5.0, 20.0].map(slowed));
}

#[test]
fn a_write_that_hangs_at_its_usual_rate_gets_no_more_slots() {
    let payments = |traffic| Traffic {
        method: "POST",
        ..traffic
    };
    let mut site = small_shop(THREADED);
    site.traffic.push(payments(Traffic {
        until_s: TROUBLE_S,
        ..visitors("/pay", 0.05, 2.0)
    }));
    let case = flood("hangs", site, payments(visitors("/pay", 600.0, 1.0)));
    let report = World::run(&case.site, 1, true).report;
    assert!(
        report
            .page
            .is_some_and(|page| page.name == "POST /pay" && page.has_slowed_down)
    );
    check(0.99, [case]);
}

#[test]
fn a_batch_of_long_writes_on_an_idle_site_runs_at_once() {
    let batch = Traffic {
        method: "POST",
        spread: 0.0,
        ..programs("/summarize", 22.0, 30, 1)
    };
    let site = Site {
        traffic: vec![batch],
        lasts_s: 26.0,
        ..small_shop(ASYNC)
    };
    let world = World::run(&site, 1, true);
    assert!(world.visits[..30].iter().all(|visit| visit.took_s < 25.0));
}

#[test]
fn long_writes_get_their_slots_beside_other_pages() {
    let mut site = small_shop(GUNICORN);
    site.lasts_s = 130.0;
    site.traffic.push(Traffic {
        method: "POST",
        spread: 0.3,
        from_s: TROUBLE_S,
        ..visitors("/ask", 20.0, 1.0)
    });
    let world = World::run(&site, 1, true);
    let longest_wait_s = world
        .select(3..4, 0.0)
        .iter()
        .map(|visit| visit.took_s - visit.needs_s)
        .fold(0.0, f64::max);
    assert!(longest_wait_s < 3.0, "{longest_wait_s}");
}

#[test]
fn a_busy_site_that_becomes_a_little_slower_is_not_taken_for_crowded() {
    let slowed = |(page_s, more_s)| Case {
        name: format!("pages of {page_s} s take {more_s} s longer"),
        figure: Figure::Rise,
        site: Site {
            slowdown_s: (30.0, more_s),
            lasts_s: 200.0,
            ..shop(ASYNC, page_s, 40.0, 0.3)
        },
    };
    check(
        0.9,
        [(0.05, 0.25), (0.1, 0.4), (0.3, 0.3), (0.3, 0.6), (0.4, 1.0)].map(slowed),
    );
}

/// `SEEDS=1000..1200` draws other sites.
#[test]
fn generated_sites_reach_their_figures() {
    let seeds = std::env::var("SEEDS").unwrap_or("0..40".into());
    let (first, end) = seeds.split_once("..").unwrap();
    let draw = |seed| Case {
        name: format!("{} (seed {seed})", sites::draw(seed).name),
        ..sites::draw(seed)
    };
    check(0.95, (first.parse().unwrap()..end.parse().unwrap()).map(draw));
}

#[test]
fn the_report_names_the_cause_and_the_capacity() {
    let script = flood("", small_shop(THREADED), programs("/archive", 3.0, 200, 1));
    let report = World::run(&script.site, 1, true).report;
    let (page, client) = (report.page.unwrap(), report.client.unwrap());
    assert_eq!((page.name.as_str(), client.name.as_str()), ("GET /archive", "0.3.0.0"));
    assert!(
        page.percent > 90 && client.percent > 90 && client.hurt * 100 > report.hurt * 95,
        "{page:?} {client:?}"
    );

    let report = World::run(&crowd(THREADED, 0.25, 0.0, 0.2, 3.0, 5.0).site, 1, true).report;
    assert!(
        report.hurt > report.requests / 2 && report.abandoned > report.requests / 3,
        "{report:?}"
    );
    assert!((1..report.hurt / 2).contains(&report.lately_hurt), "{report:?}");
    assert!(
        (90.0..110.0).contains(&report.answers_per_s) && (20..60).contains(&report.limit),
        "{report:?}"
    );

    let report = World::run(&small_shop(THREADED), 1, true).report;
    assert!(
        report.requests > 1000 && report.hurt == 0 && report.queued_s < 0.5,
        "{report:?}"
    );
}
