//! Tests of a standby that the topology lists, but that this machine can't reach.

use super::*;

/// A pool whose readers wait for node 2, with one server on the primary.
fn reading(warm: usize) -> (Pool, ServerId) {
    let mut pool = Pool::new(limits(4, warm), topology(1, Some(1), &[2]));
    let acts = checkout(&mut pool, 1, 0.0);
    let at_primary = acts.iter().find_map(|act| match act {
        PoolAction::Connect { server, node } if *node == NodeId(1) => Some(*server),
        _ => None,
    });
    pool.on_connected(at_primary.expect("a login to the primary"), 0.0);
    for seen in pool.list_servers() {
        if seen.connecting && seen.node == NodeId(1) {
            pool.on_connected(seen.server, 0.0);
        }
    }
    let writer = pool
        .list_servers()
        .iter()
        .find(|seen| seen.client.is_some())
        .unwrap()
        .server;
    (pool, writer)
}

fn read(pool: &mut Pool, client: u64, now_s: f64) -> Vec<PoolAction> {
    pool.checkout(ClientId(client), READER, now_s, now_s + LATER)
}

fn logins_to(pool: &Pool, node: u32) -> Vec<ServerId> {
    let seen = pool.list_servers();
    let logs_in = seen.iter().filter(|seen| seen.connecting && seen.node == NodeId(node));
    logs_in.map(|seen| seen.server).collect()
}

fn node_of(pool: &Pool, server: ServerId) -> NodeId {
    let seen = pool.list_servers();
    seen.iter().find(|seen| seen.server == server).unwrap().node
}

#[test]
fn readers_go_to_the_primary_while_their_standby_is_out_of_reach_and_come_back() {
    for warm in [0, 1] {
        let (mut pool, writer) = reading(warm);
        pool.checkin(writer, 0.1);
        read(&mut pool, 7, 0.2);
        let mut acts = Vec::new();
        for login in logins_to(&pool, 2) {
            acts.extend(pool.on_closed(login, 0.3));
        }
        let [(7, server)] = granted(&acts)[..] else {
            panic!("{acts:?}");
        };
        assert_eq!(node_of(&pool, server), NodeId(1));
        pool.checkin(server, 0.4);
        let [(8, server)] = granted(&read(&mut pool, 8, 0.5))[..] else {
            panic!("nobody waits for the standby");
        };
        assert_eq!(node_of(&pool, server), NodeId(1));
        pool.checkin(server, 0.5);

        // The pool keeps retrying the standby.
        pool.tick(0.6);
        let [login] = logins_to(&pool, 2)[..] else {
            panic!("{:?}", pool.list_servers());
        };
        pool.on_connected(login, 0.7);
        let [(9, server)] = granted(&read(&mut pool, 9, 0.8))[..] else {
            panic!("there is a session at the standby");
        };
        assert_eq!(node_of(&pool, server), NodeId(2));
    }
}

#[test]
fn a_session_at_a_standby_that_takes_no_more_of_them_is_used_and_others_do_not_wait_for_it() {
    let (mut pool, writer) = reading(0);
    pool.checkin(writer, 0.1);
    read(&mut pool, 7, 0.2);
    let first = logins_to(&pool, 2)[0];
    assert_eq!(granted(&pool.on_connected(first, 0.3)), [(7, first)]);
    read(&mut pool, 8, 0.4);
    let login = logins_to(&pool, 2)[0];
    assert_eq!(granted(&pool.on_closed(login, 0.5)), [(8, writer)]);
    pool.checkin(first, 0.6);
    assert_eq!(granted(&read(&mut pool, 9, 0.7)), [(9, first)]);
}

#[test]
fn readers_whom_the_primary_refuses_get_their_standby_back() {
    let (mut pool, writer) = reading(0);
    pool.retire_server(writer, 0.1);
    pool.checkin(writer, 0.1);
    let acts = read(&mut pool, 7, 0.2);
    assert_ne!(acts, []);
    pool.on_closed(logins_to(&pool, 2)[0], 0.3);
    let mut now_s = 0.4;
    while granted(&pool.tick(now_s)).is_empty() {
        assert!(now_s < 5.0, "{:?}", pool.list_servers());
        for refused in logins_to(&pool, 1) {
            pool.on_login_denied(refused, now_s);
        }
        if let Some(login) = logins_to(&pool, 2).first() {
            assert_eq!(granted(&pool.on_connected(*login, now_s)), [(7, *login)]);
            return;
        }
        now_s += 0.1;
    }
}

#[test]
fn who_becomes_the_primary_is_out_of_nobodys_reach() {
    let (mut pool, _) = reading(0);
    read(&mut pool, 7, 0.2);
    for login in logins_to(&pool, 2) {
        pool.on_closed(login, 0.3);
    }
    pool.on_topology(topology(2, Some(2), &[1]), 0.4);
    let acts = checkout(&mut pool, 8, 0.5);
    assert!(!logins_to(&pool, 2).is_empty(), "{acts:?}");
}
