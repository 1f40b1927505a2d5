//! Tests of the pool: grants and waits, with and without faults.

mod crowds;
mod cut_off;
mod parting;
mod patience;
mod promotion;
mod workers;

use std::collections::{BTreeMap, BTreeSet};

use flightmode_pooler::pool::{ClientId, Pool, PoolAction, PoolLimits, ServerId};
use flightmode_pooler::route::{RouteOptions, TargetRole};
use flightmode_pooler::topology::{Lsn, NodeId, Standby, Topology, TopologyChange};
use proptest::prelude::*;

const WRITER: RouteOptions = RouteOptions {
    target: TargetRole::Primary,
    seen: Lsn(0),
    stale_ok: false,
    is_worker: false,
};
const READER: RouteOptions = RouteOptions {
    target: TargetRole::Standby { max_lag_s: 1.0 },
    ..WRITER
};
const LATER: f64 = 1_000.0;

fn limits(size: usize, warm: usize) -> PoolLimits {
    PoolLimits {
        size,
        warm,
        waiting: 100,
        ..PoolLimits::default()
    }
}

fn topology(term: u64, primary: Option<u32>, standbys: &[u32]) -> Topology {
    let standby = |node: &u32| Standby {
        node: NodeId(*node),
        lag_s: 0.0,
        replayed: Lsn(0),
    };
    Topology {
        term,
        revision: 0,
        primary: primary.map(NodeId),
        standbys: standbys.iter().map(standby).collect(),
        ..Topology::default()
    }
}

/// Completes every login that the pool asks for.
fn log_in(pool: &mut Pool, acts: &[PoolAction], now_s: f64) -> Vec<PoolAction> {
    let mut more = Vec::new();
    for act in acts {
        if let PoolAction::Connect { server, .. } = act {
            let next = pool.on_connected(*server, now_s);
            more.extend(log_in(pool, &next, now_s));
            more.extend(next);
        }
    }
    more
}

fn granted(acts: &[PoolAction]) -> Vec<(u64, ServerId)> {
    acts.iter()
        .filter_map(|act| match act {
            PoolAction::Grant { client, server, .. } => Some((client.0, *server)),
            _ => None,
        })
        .collect()
}

fn checkout(pool: &mut Pool, client: u64, now_s: f64) -> Vec<PoolAction> {
    pool.checkout(ClientId(client), WRITER, now_s, now_s + LATER)
}

/// A pool of `size` on node 1, whose servers are all busy with clients 0, 1, ….
fn busy(size: u64) -> (Pool, Vec<ServerId>) {
    let mut pool = Pool::new(limits(usize::try_from(size).unwrap(), 0), topology(1, Some(1), &[]));
    let mut servers = Vec::new();
    for client in 0..size {
        let acts = checkout(&mut pool, client, 0.0);
        servers.push(granted(&log_in(&mut pool, &acts, 0.0))[0].1);
    }
    (pool, servers)
}

#[test]
fn pitfall_55_a_freed_server_goes_to_the_first_who_waits() {
    let (mut pool, servers) = busy(1);
    for client in 10..15 {
        assert_eq!(checkout(&mut pool, client, 0.0), []);
    }
    for client in 10..15 {
        let acts = pool.checkin(servers[0], 0.0);
        assert_eq!(granted(&acts), [(client, servers[0])]);
    }
}

#[test]
fn a_pool_opens_no_more_than_its_size_and_its_logins() {
    let mut pool = Pool::new(
        PoolLimits {
            logins: 2,
            ..limits(3, 0)
        },
        topology(1, Some(1), &[]),
    );
    for client in 0..10 {
        checkout(&mut pool, client, 0.0);
    }
    assert_eq!(pool.len(), 2, "two logins at a time");
    for server in 0..3 {
        pool.on_connected(ServerId(server), 0.0);
    }
    assert_eq!((pool.len(), pool.waiting_count()), (3, 7));
}

#[test]
fn pitfall_51_clients_are_held_from_the_start_while_there_is_no_server() {
    let mut pool = Pool::new(limits(2, 0), Topology::default());
    assert_eq!(checkout(&mut pool, 1, 0.0), []);
    let (change, acts) = pool.on_topology(topology(1, Some(1), &[]), 5.0);
    assert_eq!(change, TopologyChange::NewTerm);
    assert_eq!(granted(&log_in(&mut pool, &acts, 5.0)).len(), 1);
}

#[test]
fn a_warm_standby_serves_writers_the_moment_it_is_promoted() {
    let mut pool = Pool::new(limits(4, 2), topology(1, Some(1), &[2]));
    let acts = pool.tick(0.0);
    assert_eq!(acts.len(), 4, "two on each node");
    log_in(&mut pool, &acts, 0.0);
    let on_old = granted(&checkout(&mut pool, 7, 1.0))[0].1;

    let (_, acts) = pool.on_topology(topology(2, None, &[2]), 2.0);
    assert!(acts.contains(&PoolAction::Close { server: on_old }));
    assert!(acts.contains(&PoolAction::Lost {
        client: ClientId(7),
        server: on_old
    }));
    assert_eq!(
        acts.iter()
            .filter(|act| matches!(act, PoolAction::Close { .. }))
            .count(),
        2
    );
    assert_eq!(checkout(&mut pool, 8, 2.1), []);

    let promoted = Topology {
        revision: 1,
        ..topology(2, Some(2), &[])
    };
    let (_, acts) = pool.on_topology(promoted, 2.5);
    assert_eq!(granted(&acts).len(), 1, "no login was needed");
    assert_eq!(granted(&acts)[0].0, 8);
}

#[test]
fn a_session_of_the_old_term_is_never_handed_out_even_if_the_node_leads_again() {
    let mut pool = Pool::new(limits(1, 1), topology(1, Some(1), &[]));
    let acts = pool.tick(0.0);
    log_in(&mut pool, &acts, 0.0);
    let (_, acts) = pool.on_topology(topology(2, Some(1), &[]), 1.0);
    assert!(matches!(
        acts[..],
        [PoolAction::Close { server: ServerId(0) }, PoolAction::Connect { .. }]
    ));
}

#[test]
fn a_fenced_primary_loses_its_sessions_in_its_own_term() {
    let (mut pool, servers) = busy(1);
    let fenced = Topology {
        fenced: true,
        revision: 1,
        ..topology(1, Some(1), &[])
    };
    let (change, acts) = pool.on_topology(fenced, 1.0);
    assert_eq!(change, TopologyChange::PrimaryGone);
    let lost = PoolAction::Lost {
        client: ClientId(0),
        server: servers[0],
    };
    assert_eq!(acts, [PoolAction::Close { server: servers[0] }, lost]);
}

#[test]
fn a_login_to_a_dead_primary_is_given_up_when_the_news_come() {
    let mut pool = Pool::new(limits(1, 0), topology(1, Some(1), &[]));
    assert!(matches!(checkout(&mut pool, 1, 0.0)[..], [PoolAction::Connect { .. }]));
    let (_, acts) = pool.on_topology(topology(2, Some(2), &[]), 0.5);
    assert!(matches!(
        acts[..],
        [
            PoolAction::Close { server: ServerId(0) },
            PoolAction::Connect { node: NodeId(2), .. }
        ]
    ));
    assert_eq!(pool.on_connected(ServerId(0), 0.6), [], "too late");
}

#[test]
fn pitfall_42_a_server_that_died_idle_is_never_handed_out_and_nobody_is_told() {
    let (mut pool, servers) = busy(2);
    pool.checkin(servers[0], 1.0);
    assert_eq!(pool.on_closed(servers[0], 2.0), []);
    let acts = checkout(&mut pool, 9, 3.0);
    assert_eq!(granted(&acts), []);
    assert!(matches!(acts[..], [PoolAction::Connect { .. }]));
}

#[test]
fn a_failed_login_is_tried_again_after_a_moment_or_at_once_on_news() {
    let mut pool = Pool::new(limits(1, 0), topology(1, Some(1), &[]));
    checkout(&mut pool, 1, 0.0);
    assert_eq!(pool.on_closed(ServerId(0), 0.0), []);
    assert_eq!(pool.next_tick_s(), Some(0.1));
    assert_eq!(pool.tick(0.05), []);
    assert!(matches!(pool.tick(0.1)[..], [PoolAction::Connect { .. }]));
    pool.on_closed(ServerId(1), 0.1);
    let (_, acts) = pool.on_topology(
        Topology {
            revision: 1,
            ..topology(1, Some(1), &[])
        },
        0.11,
    );
    assert!(matches!(acts[..], [PoolAction::Connect { .. }]));
}

#[test]
fn pitfall_23_a_server_is_not_reused_while_a_cancel_for_it_is_under_way() {
    let (mut pool, servers) = busy(1);
    assert!(pool.on_cancel_begin(servers[0], ClientId(0)));
    checkout(&mut pool, 5, 0.0);
    assert_eq!(pool.checkin(servers[0], 1.0), [], "the next client would be hit");
    assert_eq!(granted(&pool.on_cancel_end(servers[0], 2.0)), [(5, servers[0])]);
}

#[test]
fn pitfall_23_a_cancel_is_not_sent_to_a_server_that_serves_another() {
    let (mut pool, servers) = busy(1);
    checkout(&mut pool, 5, 0.0);
    pool.checkin(servers[0], 1.0);
    assert!(!pool.on_cancel_begin(servers[0], ClientId(0)));
    assert!(pool.on_cancel_begin(servers[0], ClientId(5)));
}

#[test]
fn pitfall_24_a_cancel_waits_for_no_login() {
    let mut pool = Pool::new(
        PoolLimits {
            logins: 1,
            ..limits(3, 0)
        },
        topology(1, Some(1), &[]),
    );
    let acts = checkout(&mut pool, 0, 0.0);
    let server = granted(&log_in(&mut pool, &acts, 0.0))[0].1;
    checkout(&mut pool, 1, 0.0);
    checkout(&mut pool, 2, 0.0);
    assert_eq!(pool.len(), 2, "the one login is under way");
    assert!(pool.on_cancel_begin(server, ClientId(0)));
}

#[test]
fn pitfall_52_a_primary_found_in_recovery_holds_everybody_until_there_are_news() {
    let (mut pool, servers) = busy(2);
    pool.checkin(servers[1], 0.5);
    assert!(pool.on_found_in_recovery(servers[0]));
    assert_eq!(checkout(&mut pool, 9, 1.0), [], "the idle one is of the same node");
    assert_eq!(
        pool.checkin(servers[0], 1.0),
        [PoolAction::Close { server: servers[0] }]
    );
    let (_, acts) = pool.on_topology(topology(2, Some(2), &[]), 2.0);
    assert!(acts.contains(&PoolAction::Close { server: servers[1] }));
    assert_eq!(granted(&log_in(&mut pool, &acts, 2.0)).len(), 1);
}

#[test]
fn pitfall_56_who_waits_long_is_told_once_how_many_are_ahead() {
    let (mut pool, _) = busy(1);
    for client in [5, 6] {
        checkout(&mut pool, client, 0.0);
    }
    let notice = |client, ahead| PoolAction::Notice {
        client: ClientId(client),
        ahead,
    };
    assert_eq!(pool.tick(5.0), [notice(5, 0), notice(6, 1)]);
    assert_eq!(pool.tick(6.0), []);
}

#[test]
fn a_budget_that_is_over_ends_the_wait_and_not_before() {
    let mut pool = Pool::new(limits(1, 0), Topology::default());
    pool.checkout(ClientId(1), WRITER, 0.0, 30.0);
    assert!(!pool.tick(29.9).contains(&PoolAction::Expired { client: ClientId(1) }));
    assert_eq!(pool.tick(30.0), [PoolAction::Expired { client: ClientId(1) }]);
    assert_eq!(pool.waiting_count(), 0);
}

#[test]
fn a_full_queue_refuses_and_a_client_that_leaves_makes_room() {
    let mut pool = Pool::new(
        PoolLimits {
            waiting: 1,
            ..limits(1, 0)
        },
        Topology::default(),
    );
    checkout(&mut pool, 1, 0.0);
    assert_eq!(
        checkout(&mut pool, 2, 0.0),
        [PoolAction::Refuse { client: ClientId(2) }]
    );
    pool.dequeue_client(ClientId(1));
    assert_eq!(checkout(&mut pool, 2, 0.0), []);
}

#[test]
fn a_paused_pool_grants_nothing_until_it_is_resumed() {
    let (mut pool, servers) = busy(1);
    pool.pause();
    checkout(&mut pool, 5, 0.0);
    assert_eq!(pool.checkin(servers[0], 1.0), []);
    assert_eq!(granted(&pool.resume(2.0)), [(5, servers[0])]);
}

#[test]
fn reconnect_closes_idle_servers_at_once_and_busy_ones_when_they_come_back() {
    let (mut pool, servers) = busy(2);
    pool.checkin(servers[1], 0.0);
    assert_eq!(pool.reconnect(1.0), [PoolAction::Close { server: servers[1] }]);
    assert_eq!(
        pool.checkin(servers[0], 2.0),
        [PoolAction::Close { server: servers[0] }]
    );
    assert!(pool.is_empty());
}

#[test]
fn servers_that_nobody_uses_are_closed_down_to_those_that_are_always_kept() {
    let mut pool = Pool::new(
        PoolLimits {
            always: 1,
            ..limits(3, 0)
        },
        topology(1, Some(1), &[]),
    );
    let mut servers = Vec::new();
    for client in 0..3 {
        let acts = checkout(&mut pool, client, 0.0);
        let more = log_in(&mut pool, &acts, 0.0);
        servers.extend(
            granted(&acts)
                .into_iter()
                .chain(granted(&more))
                .map(|(_, server)| server),
        );
    }
    for server in servers {
        pool.checkin(server, 1.0);
    }
    assert_eq!(pool.next_tick_s(), Some(601.0));
    let closed = pool.tick(601.0);
    assert_eq!(closed.len(), 2);
    assert_eq!((pool.len(), pool.next_tick_s()), (1, None));
}

#[test]
fn a_reader_takes_any_standby_that_has_a_server_free() {
    let mut pool = Pool::new(limits(1, 1), topology(1, Some(1), &[2, 3]));
    let acts = pool.tick(0.0);
    log_in(&mut pool, &acts, 0.0);
    for client in 0..2 {
        let acts = pool.checkout(ClientId(client), READER, 0.0, LATER);
        assert_eq!(granted(&acts).len(), 1, "{client}");
    }
    assert_eq!(pool.checkout(ClientId(2), READER, 0.0, LATER), []);
}

/// The state that the owner of the sockets derives from the pool's actions.
#[derive(Default)]
struct World {
    node_of: BTreeMap<ServerId, NodeId>,
    held: BTreeMap<ServerId, ClientId>,
    connecting: BTreeSet<ServerId>,
    waiting: Vec<ClientId>,
    workers: BTreeSet<ClientId>,
}

impl World {
    fn apply(&mut self, acts: &[PoolAction], topology: &Topology) {
        for act in acts {
            match *act {
                PoolAction::Connect { server, node } => {
                    assert!(self.node_of.insert(server, node).is_none(), "a number used twice");
                    self.connecting.insert(server);
                }
                PoolAction::Close { server } => {
                    assert!(self.node_of.remove(&server).is_some(), "closed twice");
                    self.connecting.remove(&server);
                }
                PoolAction::Grant { client, server, .. } => {
                    assert!(!self.connecting.contains(&server), "not logged in");
                    let node = self.node_of[&server];
                    assert_eq!(topology.serving_primary(), Some(node), "not the primary");
                    assert!(self.held.insert(server, client).is_none(), "two clients");
                    if let Some(at) = self.waiting.iter().position(|waits| *waits == client) {
                        let is_alike = |other| self.workers.contains(other) == self.workers.contains(&client);
                        assert!(
                            !self.waiting[..at].iter().any(is_alike),
                            "{client:?} overtook {:?}",
                            self.waiting
                        );
                        self.waiting.remove(at);
                    }
                }
                PoolAction::Lost { client, server } => {
                    assert_eq!(self.held.remove(&server), Some(client));
                }
                PoolAction::Expired { client } | PoolAction::Refuse { client } => {
                    self.waiting.retain(|waits| *waits != client);
                }
                PoolAction::Notice { .. } => (),
            }
        }
    }

    fn count_held_by_workers(&self) -> usize {
        self.held
            .values()
            .filter(|client| self.workers.contains(client))
            .count()
    }

    fn any_idle_on(&self, node: NodeId) -> bool {
        self.node_of
            .iter()
            .any(|(server, on)| *on == node && !self.held.contains_key(server) && !self.connecting.contains(server))
    }
}

#[derive(Clone, Debug)]
enum Event {
    Checkout {
        is_worker: bool,
    },
    Checkin(usize),
    LoggedIn(usize),
    Closed(usize),
    News {
        primary: Option<u32>,
        fenced: bool,
        parting: bool,
        new_term: bool,
    },
    Tick(f64),
    Leave(usize),
}

fn any_event() -> impl Strategy<Value = Event> {
    prop_oneof![
        4 => any::<bool>().prop_map(|is_worker| Event::Checkout { is_worker }),
        4 => (0usize..50).prop_map(Event::Checkin),
        4 => (0usize..50).prop_map(Event::LoggedIn),
        1 => (0usize..50).prop_map(Event::Closed),
        1 => (proptest::option::of(0u32..3), any::<bool>(), any::<bool>(), any::<bool>())
            .prop_map(|(primary, fenced, parting, new_term)| {
                Event::News { primary, fenced, parting, new_term }
            }),
        1 => (0.0..3.0f64).prop_map(Event::Tick),
        1 => (0usize..50).prop_map(Event::Leave),
    ]
}

fn pick<T: Copy>(from: impl Iterator<Item = T>, at: usize) -> Option<T> {
    let all: Vec<T> = from.collect();
    all.get(at.checked_rem(all.len())?).copied()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn through_any_events_the_pool_keeps_its_rules(
        events in proptest::collection::vec(any_event(), 1..120),
        size in 1usize..4,
        warm in 0usize..3,
        has_workers in any::<bool>(),
    ) {
        let mut pool = Pool::new(limits(size, warm.min(size)), Topology::default());
        let mut world = World::default();
        let (mut now_s, mut term, mut revision, mut next) = (0.0, 0, 0, 0);
        for event in events {
            let acts = match event {
                Event::Checkout { is_worker } => {
                    next += 1;
                    let routing = RouteOptions { is_worker: is_worker && has_workers, ..WRITER };
                    world.workers.extend(routing.is_worker.then_some(ClientId(next)));
                    let acts = pool.checkout(ClientId(next), routing, now_s, now_s + LATER);
                    if granted(&acts).is_empty() {
                        world.waiting.push(ClientId(next));
                    }
                    acts
                }
                Event::Checkin(at) => match pick(world.held.keys().copied(), at) {
                    Some(server) => {
                        world.held.remove(&server);
                        pool.checkin(server, now_s)
                    }
                    None => continue,
                },
                Event::LoggedIn(at) => match pick(world.connecting.iter().copied(), at) {
                    Some(server) => {
                        world.connecting.remove(&server);
                        pool.on_connected(server, now_s)
                    }
                    None => continue,
                },
                Event::Closed(at) => match pick(world.node_of.keys().copied(), at) {
                    Some(server) => {
                        world.node_of.remove(&server);
                        world.connecting.remove(&server);
                        pool.on_closed(server, now_s)
                    }
                    None => continue,
                },
                Event::News { primary, fenced, parting, new_term } => {
                    term += u64::from(new_term);
                    revision += 1;
                    let standbys: Vec<u32> = (0..3).filter(|n| Some(*n) != primary).collect();
                    let known = topology(term, primary, &standbys);
                    let news = Topology { fenced, parting, revision, ..known };
                    pool.on_topology(news, now_s).1
                }
                Event::Tick(by_s) => {
                    now_s += by_s;
                    let acts = pool.tick(now_s);
                    let next_s = pool.next_tick_s();
                    prop_assert!(next_s.is_none_or(|at_s| at_s > now_s), "it would spin");
                    acts
                }
                Event::Leave(at) => match pick(world.waiting.iter().copied(), at) {
                    Some(client) => {
                        world.waiting.retain(|waits| *waits != client);
                        pool.dequeue_client(client);
                        Vec::new()
                    }
                    None => continue,
                },
            };
            world.apply(&acts, pool.topology());
            prop_assert_eq!(pool.len(), world.node_of.len());
            prop_assert_eq!(pool.waiting_count(), world.waiting.len());
            for node in (0..3).map(NodeId) {
                let open = world.node_of.values().filter(|on| **on == node).count();
                prop_assert!(open <= size + usize::from(has_workers), "more than its size");
            }
            prop_assert!(world.count_held_by_workers() <= size, "workers hold the spare server");
            if let Some(primary) = pool.topology().serving_primary() {
                let is_owed = |client| !world.workers.contains(client) || world.count_held_by_workers() == 0;
                let strands = world.waiting.iter().any(is_owed) && world.any_idle_on(primary);
                prop_assert!(!strands, "somebody waits beside an idle server");
                let open = world.node_of.values().filter(|on| **on == primary).count();
                let hopeless = !world.waiting.is_empty() && open == 0
                    && pool.next_tick_s().is_none();
                prop_assert!(!hopeless, "somebody waits and nobody is logging in");
            }
        }
    }
}
