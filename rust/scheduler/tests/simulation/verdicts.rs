//! Single decisions, without a simulated site.

use std::net::{IpAddr, Ipv4Addr};

use flightmode_scheduler::rules::{Arrival, Id, MOST_WAITING, Scheduler, TICK_S, Verdict};

fn arrival(method: &str, client: u32) -> Arrival<'_> {
    Arrival {
        method,
        path: "/",
        query: "",
        client: IpAddr::V4(Ipv4Addr::from_bits(client)),
        longest_wait_s: 54.0,
        most_running: 1,
    }
}

/// Runs the clock, and returns the time of the first verdict with it.
fn wait_for_verdict(scheduler: &mut Scheduler, mut now_s: f64) -> (f64, Id, Verdict) {
    loop {
        if let [(id, verdict), ..] = scheduler.take_verdicts()[..] {
            return (now_s, id, verdict);
        }
        now_s += TICK_S;
        assert!(now_s < 1000.0);
        scheduler.tick(now_s);
    }
}

/// Returns the order in which so many requests of one client start after a long wait.
fn order_after_wait(method: &str, count: usize) -> Vec<usize> {
    let mut scheduler = Scheduler::default();
    scheduler.hold(0.0, 3.0);
    let ids: Vec<Id> = (0..count).map(|_| scheduler.arrive(0.0, &arrival(method, 1))).collect();
    let start_next = |_| {
        let (now_s, id, _) = wait_for_verdict(&mut scheduler, 3.0);
        scheduler.end(now_s, id);
        ids.iter().position(|known| *known == id).unwrap()
    };
    (0..count).map(start_next).collect()
}

#[test]
fn the_newest_read_goes_first_but_the_writes_of_a_client_keep_their_order() {
    assert_eq!(order_after_wait("GET", 3), [2, 1, 0]);
    assert_eq!(order_after_wait("PUT", 3), [0, 1, 2]);
    // With its fourth request, the client moves to the flow of heavy clients.
    assert_eq!(order_after_wait("PUT", 10), Vec::from_iter(0..10));
}

#[test]
fn a_request_is_refused_when_it_could_no_longer_finish() {
    let mut scheduler = Scheduler::default();
    let first = scheduler.arrive(0.0, &arrival("POST", 1));
    scheduler.answer(30.0, first);
    scheduler.end(30.0, first);
    scheduler.arrive(30.0, &arrival("POST", 2));
    scheduler.take_verdicts();
    let waiting = scheduler.arrive(30.0, &arrival("POST", 3));
    let (now_s, id, verdict) = wait_for_verdict(&mut scheduler, 30.0);
    assert_eq!((now_s.round() as u32, id, verdict), (54, waiting, Verdict::Refuse));
}

#[test]
fn a_request_for_a_page_that_has_begun_to_hang_times_out() {
    let mut scheduler = Scheduler::default();
    for client in 0..20 {
        let id = scheduler.arrive(0.0, &arrival("POST", client));
        scheduler.answer(0.0, id);
        scheduler.end(0.0, id);
    }
    scheduler.arrive(1.0, &arrival("POST", 1));
    scheduler.take_verdicts();
    scheduler.arrive(1.0, &arrival("POST", 2));
    assert_eq!(wait_for_verdict(&mut scheduler, 1.0).2, Verdict::TimeOut);
}

#[test]
fn a_full_queue_refuses_its_oldest_request() {
    let mut scheduler = Scheduler::default();
    scheduler.hold(0.0, 3.0);
    let ids: Vec<Id> = (0..=MOST_WAITING as u32)
        .map(|client| scheduler.arrive(0.0, &arrival("GET", client)))
        .collect();
    assert_eq!(scheduler.take_verdicts(), [(ids[0], Verdict::Refuse)]);
}

#[test]
fn a_hold_ends_by_itself() {
    let mut scheduler = Scheduler::default();
    scheduler.hold(0.0, 600.0);
    scheduler.arrive(0.0, &arrival("GET", 1));
    let (now_s, _, verdict) = wait_for_verdict(&mut scheduler, 0.0);
    assert_eq!((now_s.round() as u32, verdict), (15, Verdict::Start));
}

#[test]
fn a_full_queue_refuses_the_flood_and_not_the_customer() {
    let mut scheduler = Scheduler::default();
    scheduler.hold(0.0, 3.0);
    scheduler.arrive(0.0, &arrival("POST", 0));
    let flood: Vec<Id> = (1..=MOST_WAITING as u32)
        .map(|client| scheduler.arrive(0.0, &arrival("GET", client)))
        .collect();
    assert_eq!(scheduler.take_verdicts(), [(flood[0], Verdict::Refuse)]);
}
