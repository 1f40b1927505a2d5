//! Rules that no simulated site's figure depends on.

use flightmode_scheduler::rules::{Arrival, Scheduler, TICK_S, Verdict};

fn arrival<'a>(path: &'a str, client: &str) -> Arrival<'a> {
    Arrival {
        method: "GET",
        path,
        query: "",
        client: client.parse().unwrap(),
        longest_wait_s: 8.0,
        most_running: 0,
    }
}

fn run_clock(scheduler: &mut Scheduler, from_s: f64, until_s: f64) {
    for step in 1..=((until_s - from_s) / TICK_S).round() as u32 {
        scheduler.tick(from_s + f64::from(step) * TICK_S);
    }
}

/// A 504 would count against the release, which is not to blame.
#[test]
fn a_quick_page_that_is_stuck_behind_a_flood_is_refused_and_does_not_time_out() {
    let mut scheduler = Scheduler::default();
    for _ in 0..20 {
        let id = scheduler.arrive(0.0, &arrival("/", "192.0.2.1"));
        scheduler.answer(0.0, id);
        scheduler.end(0.0, id);
    }
    for _ in 0..12 {
        scheduler.arrive(0.0, &arrival("/17", "192.0.2.2"));
    }
    run_clock(&mut scheduler, 0.0, 1.2);
    scheduler.take_verdicts();
    for client in 10..30 {
        scheduler.arrive(1.2, &arrival("/", &format!("192.0.2.{client}")));
    }
    run_clock(&mut scheduler, 1.2, 10.0);
    let verdicts: Vec<Verdict> = scheduler.take_verdicts().iter().map(|(_, verdict)| *verdict).collect();
    assert!(
        verdicts.contains(&Verdict::Refuse) && !verdicts.contains(&Verdict::TimeOut),
        "{verdicts:?}"
    );
}

#[test]
fn a_client_is_an_ipv4_address_or_an_ipv6_network() {
    let reported_name = |address| {
        let mut scheduler = Scheduler::default();
        scheduler.arrive(0.0, &arrival("/", address));
        scheduler.tick(TICK_S);
        scheduler.report(TICK_S).client.unwrap().name
    };
    assert_eq!(reported_name("2001:db8:1:2:3:4:5:6"), "2001:db8:1:2::/64");
    // All IPv4-mapped addresses are in one /64.
    assert_eq!(reported_name("::ffff:192.0.2.1"), "192.0.2.1");
}
