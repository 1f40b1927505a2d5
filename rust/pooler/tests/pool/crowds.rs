//! Tests of a pool in which many clients wait, for different nodes.

use super::*;

fn read(pool: &mut Pool, client: u64, now_s: f64) -> Vec<PoolAction> {
    pool.checkout(ClientId(client), READER, now_s, now_s + LATER)
}

fn log_in_all(pool: &mut Pool, acts: &[PoolAction], now_s: f64) -> Vec<(u64, ServerId)> {
    let more = log_in(pool, acts, now_s);
    granted(&[acts, &more].concat())
}

/// An idle server on a standby is useless to writers, however many are waiting.
#[test]
fn thousands_who_were_held_are_served_without_looking_at_all_of_them_for_each() {
    let mut pool = Pool::new(
        PoolLimits {
            waiting: 100_000,
            ..limits(20, 1)
        },
        topology(1, None, &[2]),
    );
    let acts = pool.tick(0.0);
    log_in(&mut pool, &acts, 0.0);
    let count = 5_000;
    for client in 0..count {
        checkout(&mut pool, client, 0.0);
    }
    let (_, acts) = pool.on_topology(topology(2, Some(1), &[2]), 1.0);
    let mut served = log_in_all(&mut pool, &acts, 1.0);
    let began = std::time::Instant::now();
    let mut next = 0;
    while next < served.len() {
        let id = served[next].1;
        served.extend(granted(&pool.checkin(id, 2.0)));
        next += 1;
    }
    assert_eq!(served.len(), usize::try_from(count).unwrap());
    // This takes a moment, or minutes if each grant scans the whole queue.
    assert!(began.elapsed().as_secs() < 10, "{:?}", began.elapsed());
}

#[test]
fn writers_who_are_held_keep_no_reader_waiting() {
    let mut pool = Pool::new(limits(4, 0), topology(1, None, &[2]));
    for client in 0..20 {
        assert_eq!(checkout(&mut pool, client, 0.0), []);
    }
    for client in 20..24 {
        let acts = read(&mut pool, client, 0.0);
        let [(served, _)] = log_in_all(&mut pool, &acts, 0.0)[..] else {
            panic!("{acts:?}");
        };
        assert_eq!(served, client);
    }
}

#[test]
fn readers_go_to_the_standby_that_has_room() {
    let mut pool = Pool::new(limits(4, 0), topology(1, Some(1), &[2]));
    for client in 0..4 {
        let acts = read(&mut pool, client, 0.0);
        assert_eq!(log_in_all(&mut pool, &acts, 0.0).len(), 1);
    }
    // Long reads fill one standby, and a second one joins.
    pool.on_topology(
        Topology {
            revision: 1,
            ..topology(1, Some(1), &[2, 3])
        },
        1.0,
    );
    for client in 4..8 {
        let acts = read(&mut pool, client, 1.0);
        assert_eq!(log_in_all(&mut pool, &acts, 1.0).len(), 1, "{client}");
    }
    assert_eq!(read(&mut pool, 9, 1.0), [], "now all is full");
}

#[test]
fn who_is_never_to_be_held_waits_for_a_login_and_nothing_is_looked_at_all_the_time() {
    let limits = PoolLimits {
        login_s: 1.0,
        full_s: 60.0,
        ..limits(1, 0)
    };
    let mut pool = Pool::new(limits, topology(1, Some(1), &[]));
    let acts = pool.checkout(ClientId(1), WRITER, 0.0, 0.0);
    assert_eq!(pool.tick(0.5), []);
    assert_eq!(log_in_all(&mut pool, &acts, 0.6).len(), 1);
    pool.checkout(ClientId(2), WRITER, 1.0, 1.0);
    let mut looks = 0;
    let mut now_s = 1.0;
    while now_s < 11.0 {
        now_s = pool.next_tick_s().expect("somebody waits").max(now_s + 1e-3);
        assert_eq!(granted(&pool.tick(now_s)), []);
        looks += 1;
    }
    assert!(looks < 30, "{looks}");
    let (_, acts) = pool.on_topology(topology(2, None, &[]), 11.0);
    let held = pool.checkout(ClientId(3), WRITER, 12.0, 12.0);
    let expired = PoolAction::Expired { client: ClientId(3) };
    assert!(pool.tick(12.0).contains(&expired), "{acts:?} {held:?}");
}

#[test]
fn a_place_that_was_given_up_is_not_taken_back_before_a_client_comes() {
    let mut pool = Pool::new(limits(4, 1), topology(1, Some(1), &[]));
    let acts = pool.tick(0.0);
    log_in(&mut pool, &acts, 0.0);
    let server = pool.list_servers()[0].server;
    assert_eq!(pool.evict_server(server, 1.0), [PoolAction::Close { server }]);
    assert_eq!(pool.tick(5.0), []);

    let acts = checkout(&mut pool, 7, 6.0);
    let (_, next) = log_in_all(&mut pool, &acts, 6.0)[0];
    pool.checkin(next, 6.0);
    let acts = pool.retire_server(next, 7.0);
    let is_login = |act: &PoolAction| matches!(act, PoolAction::Connect { .. });
    assert!(acts.iter().any(is_login), "it is kept warm again");
}
