//! Routes around standbys that this machine can't reach, or that refuse the pool's user. The
//! topology does not show these faults.
//!
//! After a failed login, readers go to other nodes, or to the servers that are already open on that
//! standby. The pool keeps retrying one login there, and no client waits for it.

use super::{NodeId, Pool, PoolAction, ServerState};
use crate::route::{Route, RouteOptions, choose_route};

impl Pool {
    /// The route for a client that comes `step` turns later.
    pub(super) fn choose_route(&self, routing: &RouteOptions, step: usize) -> Route {
        let turn = self.turn.wrapping_add(step);
        choose_route(&self.topology, routing, &self.cut_off, turn)
    }

    /// Delays the next login to the node. Clients that waited for a standby may now go elsewhere.
    pub(super) fn on_login_failed(&mut self, node: NodeId, now_s: f64, acts: &mut Vec<PoolAction>) {
        self.retry_at_s.insert(node, now_s + self.limits.retry_s);
        if self.topology.is_standby(node) && self.cut_off.insert(node) {
            self.serve_waiters(now_s, acts);
        }
    }

    /// How many probing logins to start: one for a standby that is cut off, while the pool is in
    /// use.
    pub(super) fn count_probe_logins(&self, node: NodeId) -> usize {
        let serves = || self.servers.values().any(|one| one.state != ServerState::Connecting);
        // Readers that the primary refuses may be waiting for exactly this standby.
        let waits = || self.queue.iter().any(|one| one.routing.may_use_standby());
        let is_used = || waits() || (!self.unwelcome && serves());
        let is_asked = || self.count_connecting(node) > 0;
        usize::from(self.cut_off.contains(&node) && !is_asked() && is_used())
    }
}
