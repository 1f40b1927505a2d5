//! Tests of a standby's servers while it is being promoted. The topology then lists it nowhere.

use super::*;

/// Returns a pool with one warm server on the primary 1 and one on the standby 2, and the latter.
fn warm() -> (Pool, ServerId) {
    let mut pool = Pool::new(limits(4, 1), topology(1, Some(1), &[2]));
    let acts = pool.tick(0.0);
    log_in(&mut pool, &acts, 0.0);
    let on_standby = acts.iter().find_map(|act| match act {
        PoolAction::Connect { server, node } if *node == NodeId(2) => Some(*server),
        _ => None,
    });
    (pool, on_standby.expect("the standby is kept warm"))
}

#[test]
fn a_warm_server_outlasts_the_time_between_the_claim_and_the_promotion() {
    let (mut pool, server) = warm();
    pool.on_topology(topology(2, None, &[]), 1.0);
    assert_eq!(checkout(&mut pool, 7, 1.1), []);
    let reader = pool.checkout(ClientId(8), READER, 1.1, LATER);
    assert_eq!(granted(&reader), [], "the node has no role yet");
    let promoted = Topology {
        revision: 1,
        ..topology(2, Some(2), &[])
    };
    let (_, acts) = pool.on_topology(promoted, 1.2);
    assert_eq!(granted(&acts), [(7, server)]);
}

#[test]
fn it_is_closed_once_another_node_is_the_primary() {
    let (mut pool, server) = warm();
    pool.on_topology(topology(2, None, &[]), 1.0);
    let (_, acts) = pool.on_topology(topology(3, Some(1), &[]), 1.2);
    assert!(acts.contains(&PoolAction::Close { server }));
}
