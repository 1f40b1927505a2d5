//! The first 15 seconds of a sudden change, on a site whose pages block their process.  `./dev bench overload` has the
//! same cases.

use crate::sites::{ASYNC, Case, Figure, GUNICORN, POOLED, TROUBLE_S, flood, programs, shop, visitors};
use crate::world::{Server, Site, Traffic};
use crate::{TWO_PROCESSES, check};

/// Returns a site that is used to `share` of its capacity.
fn blocking_shop(server: Server, capacity_per_s: f64, share: f64) -> Site {
    let block_s = server.processes as f64 / capacity_per_s;
    let mut site = shop(server, 0.3 * block_s, share * capacity_per_s, 0.25);
    for traffic in &mut site.traffic {
        traffic.block_s = block_s;
        traffic.addresses = 200;
    }
    site.lasts_s = TROUBLE_S + 17.0;
    site
}

fn usual_shop(server: Server) -> Site {
    blocking_shop(server, 100.0, 0.15)
}

fn even(traffic: Traffic) -> Traffic {
    Traffic { spread: 0.0, ..traffic }
}

fn floods(server: Server) -> [Case; 5] {
    let thumbnails = Traffic {
        block_s: 0.2,
        ..programs("/thumbnail", 0.0, 60, 60)
    };
    [
        ("script", programs("/archive", 4.0, 120, 1)),
        ("crawler", programs("/archive/17", 4.0, 120, 120)),
        ("payments", visitors("/pay", 25.0, 5.0)),
        ("tenant", programs("/report/{slug}", 3.0, 120, 1)),
        ("thumbnails", thumbnails),
    ]
    .map(|(name, traffic)| flood(name, usual_shop(server), even(traffic)))
}

fn rise(name: &str, server: Server, traffic: Traffic) -> Case {
    Case {
        name: format!("rise: {name}"),
        figure: Figure::Rise,
        ..flood(name, usual_shop(server), traffic)
    }
}

fn crowd(server: Server, times: f64) -> Case {
    let mut site = blocking_shop(server, 20.0, 0.5);
    let more = blocking_shop(server, 20.0, times - 0.5).traffic;
    site.traffic.extend(more.into_iter().map(|traffic| Traffic {
        from_s: TROUBLE_S,
        ..traffic
    }));
    site.traffic.iter_mut().for_each(|traffic| traffic.patience_s = 10.0);
    Case {
        name: format!("crowd: {times} times"),
        site,
        figure: Figure::Crowd { capacity_per_s: 20.0 },
    }
}

fn stall(server: Server) -> Case {
    let mut site = blocking_shop(server, 20.0, 0.6);
    for traffic in &mut site.traffic {
        traffic.patience_s = 3.0;
        traffic.retries = 3;
    }
    site.stall_s = TROUBLE_S..TROUBLE_S + 8.0;
    site.lasts_s = TROUBLE_S + 25.0;
    Case {
        name: "stall".into(),
        site,
        figure: Figure::Recovery,
    }
}

#[test]
fn a_flood_hurts_few_when_it_begins() {
    check(0.99, floods(POOLED));
    check(TWO_PROCESSES, floods(GUNICORN));
}

#[test]
fn a_flood_on_the_visitors_page_is_set_apart() {
    let own_page = |server| {
        flood(
            "the visitors' page",
            usual_shop(server),
            even(programs("/products", 4.0, 120, 20)),
        )
    };
    check(0.99, [GUNICORN, POOLED].map(own_page));
}

#[test]
fn a_crowd_and_a_stall_leave_blocking_pages_their_capacity() {
    check(
        0.9,
        [GUNICORN, POOLED]
            .into_iter()
            .flat_map(|server| [crowd(server, 1.5), crowd(server, 3.0), stall(server)]),
    );
}

#[test]
fn a_crowd_that_stays_does_not_become_the_norm() {
    let lasting = |server| {
        let mut case = crowd(server, 1.5);
        case.site.lasts_s = 600.0;
        case
    };
    check(0.85, [GUNICORN, POOLED].map(lasting));
}

#[test]
fn a_healthy_site_can_grow_at_once() {
    let client = visitors("/api", 1.0, 30.0);
    // The pages are new, so their first requests wait until one has shown how long it takes.
    check(
        0.97,
        [
            rise("a page of 1 s", GUNICORN, client),
            rise("a page of 1.5 s", GUNICORN, even(visitors("/quote", 1.5, 18.0))),
        ],
    );
}

#[test]
fn long_polls_get_their_slots_within_a_few_rounds() {
    let polls = |count| Traffic {
        spread: 0.3,
        ..programs("/poll", 5.0, count, 1000)
    };
    check(0.85, [rise("30 long polls", GUNICORN, polls(30))]);
    // Until they are answered, they look just like a flood.
    check(0.6, [rise("120 long polls", ASYNC, polls(120))]);
}
