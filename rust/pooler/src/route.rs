//! Chooses the node that serves a client. No other module decides this.
//!
//! Rules
//! - A client that may write gets the writable primary, or waits. It never gets a former primary,
//!   or a primary that is about to stop.
//! - A client that asks for a standby gets one that is within its lag limit and has replayed
//!   everything that the client has seen (read your writes). Otherwise it gets the primary.
//! - Only a client that accepts stale data gets data older than it asked for, and it is told so.

use std::collections::BTreeSet;

use crate::topology::{Lsn, NodeId, Standby, Topology};

/// A client's requirements for its node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RouteOptions {
    pub target: TargetRole,
    /// The WAL position that the client has already seen.
    pub seen: Lsn,
    /// The client accepts stale data while there is no primary.
    pub stale_ok: bool,
    /// The client is a background worker, so others go before it (see `pool::workers`).
    pub is_worker: bool,
}

impl RouteOptions {
    /// Whether a node other than the primary can ever serve this client.
    pub fn may_use_standby(&self) -> bool {
        self.target != TargetRole::Primary || self.stale_ok
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum TargetRole {
    Primary,
    /// A node whose data are at most this many seconds old.
    Standby {
        max_lag_s: f64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Route {
    Serve(NodeId),
    /// Degraded mode: the data are `lag_s` old. A notice and a parameter tell the client so.
    ServeStale {
        node: NodeId,
        lag_s: f64,
    },
    /// No node can serve the client until the topology changes.
    Hold,
}

impl Route {
    pub fn node(self) -> Option<NodeId> {
        match self {
            Self::Serve(node) | Self::ServeStale { node, .. } => Some(node),
            Self::Hold => None,
        }
    }
}

/// Chooses a node. `turn` spreads readers over the suitable standbys. `cut_off` has the standbys
/// that the topology lists but this proxy can't reach.
pub fn choose_route(topology: &Topology, routing: &RouteOptions, cut_off: &BTreeSet<NodeId>, turn: usize) -> Route {
    let fit = match routing.target {
        TargetRole::Primary => None,
        TargetRole::Standby { max_lag_s } => choose_standby(topology, routing, max_lag_s, cut_off, turn),
    };
    match fit.or(topology.serving_primary()) {
        Some(node) => Route::Serve(node),
        None if routing.stale_ok => choose_freshest_standby(topology, cut_off),
        None => Route::Hold,
    }
}

fn choose_standby(
    topology: &Topology,
    routing: &RouteOptions,
    max_lag_s: f64,
    cut_off: &BTreeSet<NodeId>,
    turn: usize,
) -> Option<NodeId> {
    let fits = |standby: &&Standby| {
        standby.lag_s <= max_lag_s && standby.replayed >= routing.seen && !cut_off.contains(&standby.node)
    };
    let count = topology.standbys.iter().filter(fits).count();
    let chosen = turn.checked_rem(count)?;
    topology
        .standbys
        .iter()
        .filter(fits)
        .nth(chosen)
        .map(|standby| standby.node)
}

fn choose_freshest_standby(topology: &Topology, cut_off: &BTreeSet<NodeId>) -> Route {
    topology
        .standbys
        .iter()
        .filter(|standby| standby.lag_s.is_finite() && !cut_off.contains(&standby.node))
        .min_by(|left, right| left.lag_s.total_cmp(&right.lag_s))
        .map_or(Route::Hold, |best| Route::ServeStale {
            node: best.node,
            lag_s: best.lag_s,
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn route(topology: &Topology, routing: &RouteOptions, turn: usize) -> Route {
        super::choose_route(topology, routing, &BTreeSet::new(), turn)
    }

    const WRITER: RouteOptions = RouteOptions {
        target: TargetRole::Primary,
        seen: Lsn(0),
        stale_ok: false,
        is_worker: false,
    };

    fn standby_of(node: u32, lag_s: f64, replayed: u64) -> Standby {
        Standby {
            node: NodeId(node),
            lag_s,
            replayed: Lsn(replayed),
        }
    }

    fn topology(primary: Option<u32>, standbys: &[Standby]) -> Topology {
        Topology {
            term: 1,
            primary: primary.map(NodeId),
            standbys: standbys.to_vec(),
            ..Topology::default()
        }
    }

    fn reader(max_lag_s: f64, seen: u64) -> RouteOptions {
        RouteOptions {
            target: TargetRole::Standby { max_lag_s },
            seen: Lsn(seen),
            ..WRITER
        }
    }

    #[test]
    fn a_writer_waits_while_nobody_is_primary() {
        let nobody = topology(None, &[standby_of(2, 0.0, 9)]);
        assert_eq!(route(&nobody, &WRITER, 0), Route::Hold);
        let fenced = Topology {
            fenced: true,
            ..topology(Some(1), &[])
        };
        assert_eq!(route(&fenced, &WRITER, 0), Route::Hold);
        let parting = Topology {
            parting: true,
            ..topology(Some(1), &[])
        };
        assert_eq!(route(&parting, &WRITER, 0), Route::Hold);
    }

    #[test]
    fn readers_take_turns_on_standbys_that_are_fresh_enough() {
        let standbys = [standby_of(2, 0.1, 9), standby_of(3, 9.0, 9), standby_of(4, 0.2, 9)];
        let known = topology(Some(1), &standbys);
        let nodes: Vec<_> = (0..3)
            .map(|turn| route(&known, &reader(1.0, 0), turn).node().unwrap().0)
            .collect();
        assert_eq!(nodes, [2, 4, 2]);
    }

    #[test]
    fn a_standby_that_only_we_do_not_reach_serves_nobody_of_ours() {
        let standbys = [standby_of(2, 0.1, 9), standby_of(3, 5.0, 9)];
        let served = |primary, routing: &RouteOptions, cut_off: &[u32]| {
            let cut_off = cut_off.iter().copied().map(NodeId).collect();
            super::choose_route(&topology(primary, &standbys), routing, &cut_off, 0).node()
        };
        assert_eq!(served(Some(1), &reader(9.0, 0), &[2]), Some(NodeId(3)));
        assert_eq!(served(Some(1), &reader(9.0, 0), &[2, 3]), Some(NodeId(1)));
        let patient = RouteOptions {
            stale_ok: true,
            ..WRITER
        };
        assert_eq!(served(None, &patient, &[2]), Some(NodeId(3)));
    }

    #[test]
    fn a_reader_sees_its_own_writes() {
        let known = topology(Some(1), &[standby_of(2, 0.0, 9)]);
        assert_eq!(route(&known, &reader(1.0, 9), 0), Route::Serve(NodeId(2)));
        assert_eq!(route(&known, &reader(1.0, 10), 0), Route::Serve(NodeId(1)));
    }

    #[test]
    fn old_data_go_only_to_who_said_that_they_will_do_and_are_named_so() {
        let known = topology(None, &[standby_of(2, 8.0, 9), standby_of(3, 5.0, 9)]);
        assert_eq!(route(&known, &reader(1.0, 0), 0), Route::Hold);
        let patient = RouteOptions {
            stale_ok: true,
            ..reader(1.0, 0)
        };
        let stale = Route::ServeStale {
            node: NodeId(3),
            lag_s: 5.0,
        };
        assert_eq!(route(&known, &patient, 0), stale);
    }

    proptest! {
        #[test]
        fn a_writer_is_served_by_the_writable_primary_and_by_nobody_else(
            primary in proptest::option::of(0u32..4),
            fenced: bool,
            parting: bool,
            lags in proptest::collection::vec((4u32..8, 0.0..20.0f64, 0u64..9), 0..4),
            turn: usize,
        ) {
            let standbys: Vec<_> =
                lags.iter().map(|(node, lag_s, at)| standby_of(*node, *lag_s, *at)).collect();
            let known = Topology { fenced, parting, ..topology(primary, &standbys) };
            let served = primary.filter(|_| !fenced && !parting).map(NodeId);
            let expected = served.map_or(Route::Hold, Route::Serve);
            prop_assert_eq!(route(&known, &WRITER, turn), expected);
        }

        #[test]
        fn no_reader_gets_data_that_are_older_than_asked_for_without_being_told(
            primary in proptest::option::of(0u32..4),
            lags in proptest::collection::vec((4u32..8, 0.0..20.0f64, 0u64..9), 0..4),
            max_lag_s in 0.0..20.0f64,
            seen in 0u64..9,
            stale_ok: bool,
            turn: usize,
        ) {
            let standbys: Vec<_> =
                lags.iter().map(|(node, lag_s, at)| standby_of(*node, *lag_s, *at)).collect();
            let known = topology(primary, &standbys);
            let routing = RouteOptions { stale_ok, ..reader(max_lag_s, seen) };
            match route(&known, &routing, turn) {
                Route::Serve(node) => prop_assert!(
                    Some(node) == known.writable_node()
                        || standbys.iter().any(|standby| standby.node == node
                            && standby.lag_s <= max_lag_s
                            && standby.replayed >= Lsn(seen))
                ),
                Route::ServeStale { .. } => {
                    prop_assert!(stale_ok && known.writable_node().is_none());
                }
                Route::Hold => prop_assert!(known.writable_node().is_none()),
            }
        }
    }
}
