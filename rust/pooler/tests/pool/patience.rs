//! Tests of how long clients wait, and when logins are retried.

use super::*;

#[test]
fn a_full_pool_is_waited_for_longer_than_a_primary_that_is_not_there() {
    let limits = PoolLimits {
        full_s: 120.0,
        ..limits(1, 0)
    };
    let mut pool = Pool::new(limits, topology(1, Some(1), &[]));
    let acts = checkout(&mut pool, 1, 0.0);
    log_in(&mut pool, &acts, 0.0);
    assert_eq!(pool.checkout(ClientId(2), WRITER, 0.0, 30.0), []);
    let expired = PoolAction::Expired { client: ClientId(2) };
    let until = |pool: &mut Pool, end_s: f64| loop {
        let at_s = pool.next_tick_s().expect("somebody waits");
        if at_s > end_s {
            return None;
        }
        if pool.tick(at_s).contains(&expired) {
            return Some(at_s);
        }
    };
    assert_eq!(until(&mut pool, 100.0), None, "its servers serve others");
    pool.tick(100.0);
    pool.on_topology(topology(2, None, &[]), 100.0);
    assert_eq!(until(&mut pool, 200.0), Some(130.0), "nobody takes writes");
}

#[test]
fn a_full_pool_is_waited_for_to_the_end_of_that_patience_and_no_longer() {
    let limits = PoolLimits {
        full_s: 120.0,
        ..limits(1, 0)
    };
    let mut pool = Pool::new(limits, topology(1, Some(1), &[]));
    let acts = checkout(&mut pool, 1, 0.0);
    log_in(&mut pool, &acts, 0.0);
    pool.checkout(ClientId(2), WRITER, 0.0, 30.0);
    let mut last_s = 0.0;
    while pool.waiting_count() > 0 {
        last_s = pool.next_tick_s().expect("somebody waits");
        pool.tick(last_s);
    }
    assert!((last_s - 120.0).abs() < 1e-6, "{last_s}");
}

#[test]
fn only_the_time_without_a_server_for_writers_counts_as_an_absence() {
    let mut pool = Pool::new(limits(1, 0), topology(1, Some(1), &[]));
    let acts = checkout(&mut pool, 1, 0.0);
    log_in(&mut pool, &acts, 2.0);
    checkout(&mut pool, 2, 3.0);
    assert!((pool.outage_s(50.0) - 2.0).abs() < 1e-6, "it is full");
    pool.on_topology(topology(2, None, &[1]), 50.0);
    assert!((pool.outage_s(53.0) - 5.0).abs() < 1e-6);
    let (_, acts) = pool.on_topology(topology(3, Some(1), &[]), 60.0);
    log_in(&mut pool, &acts, 61.0);
    assert!((pool.outage_s(99.0) - 13.0).abs() < 1e-6);
}

#[test]
fn who_is_unknown_to_the_primary_is_asked_for_only_while_somebody_waits() {
    let mut pool = Pool::new(limits(4, 2), topology(1, Some(1), &[2]));
    let acts = pool.tick(0.0);
    assert_eq!(acts.len(), 4, "two on each node");
    for act in acts {
        if let PoolAction::Connect { server, .. } = act {
            pool.on_login_denied(server, 0.0);
        }
    }
    assert!(pool.is_login_denied());
    for step in 1..100 {
        assert_eq!(pool.tick(f64::from(step)), [], "nobody waits");
    }
    let acts = checkout(&mut pool, 1, 100.0);
    assert!(
        matches!(acts[..], [PoolAction::Connect { node: NodeId(1), .. }]),
        "{acts:?}"
    );
    log_in(&mut pool, &acts, 100.0);
    assert!(!pool.is_login_denied());
    assert_eq!(pool.len(), 4, "warm again, here and there");
}

#[test]
fn a_standby_that_has_not_heard_of_a_user_is_asked_again_seldom() {
    let mut pool = Pool::new(limits(4, 1), topology(1, Some(1), &[2]));
    let acts = pool.tick(0.0);
    for act in acts {
        match act {
            PoolAction::Connect {
                server,
                node: NodeId(2),
            } => drop(pool.on_login_denied(server, 0.0)),
            PoolAction::Connect { server, .. } => drop(pool.on_connected(server, 0.0)),
            _ => panic!("{act:?}"),
        }
    }
    assert_eq!(pool.tick(0.9), []);
    assert!(matches!(
        pool.tick(1.1)[..],
        [PoolAction::Connect { node: NodeId(2), .. }]
    ));
}

#[test]
fn a_server_that_dies_before_it_serves_is_asked_with_pauses_whoever_else_comes_in() {
    let mut pool = Pool::new(limits(4, 0), topology(1, Some(1), &[]));
    let first = checkout(&mut pool, 1, 0.0);
    let second = checkout(&mut pool, 2, 0.0);
    log_in(&mut pool, &first, 0.0);
    let [PoolAction::Connect { server, .. }] = first[..] else {
        panic!("{first:?}");
    };
    checkout(&mut pool, 3, 0.0);
    pool.on_closed_unused(server, 0.0);
    let acts = log_in(&mut pool, &second, 0.0);
    let connects = |act: &PoolAction| matches!(act, PoolAction::Connect { .. });
    assert!(!acts.iter().any(connects), "{acts:?}");
    checkout(&mut pool, 4, 0.0);
    assert!(pool.tick(0.2).iter().any(connects));
}

#[test]
fn a_client_that_each_server_dies_of_pauses_alone() {
    let mut pool = Pool::new(limits(4, 0), topology(1, Some(1), &[]));
    let of = |acts: &[PoolAction], client: u64| granted(acts).into_iter().find(|one| one.0 == client);
    let mut acts = checkout(&mut pool, 1, 0.0);
    for now_s in [0.0, 0.2] {
        let (_, server) = of(&log_in(&mut pool, &acts, now_s), 1).expect("it has its turn");
        pool.on_closed_unused(server, now_s);
        assert_eq!(granted(&checkout(&mut pool, 1, now_s)), []);
        acts = pool.tick(now_s + 0.2);
    }
    let (_, server) = of(&log_in(&mut pool, &acts, 0.4), 1).expect("it has its turn");
    pool.on_closed_unused(server, 0.4);
    checkout(&mut pool, 1, 0.4);
    let acts = checkout(&mut pool, 2, 0.4);
    let acts = log_in(&mut pool, &acts, 0.4);
    assert!(of(&acts, 2).is_some(), "the node serves: {acts:?}");
    assert_eq!(pool.len(), 1, "nothing is opened for who rests");
    assert_eq!(pool.next_tick_s(), Some(0.5));
}
