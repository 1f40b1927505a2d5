//! Standbys that this machine can't reach, or that will have none of our user: the news do not know.
//!
//! Rule: after a login that failed readers go elsewhere, but to sessions that are open there.  One
//! login is tried again and again meanwhile, and nobody waits for it.

use super::{route, Act, NodeId, Pool, Route, State, Wish};

impl Pool {
    /// Where the one who comes `step` turns later goes.
    pub(super) fn route(&self, wish: &Wish, step: usize) -> Route {
        let turn = self.turn.wrapping_add(step);
        route(&self.topology, wish, &self.cut_off, turn)
    }

    /// Who waits for that standby may be served elsewhere.
    pub(super) fn on_login_failed(&mut self, node: NodeId, now_s: f64, acts: &mut Vec<Act>) {
        self.retry_at_s.insert(node, now_s + self.limits.retry_s);
        if self.topology.is_standby(node) && self.cut_off.insert(node) {
            self.serve(acts);
        }
    }

    /// How many logins are to be tried for nobody: one where no reader goes now, as long as the pool
    /// is used at all.
    pub(super) fn asks_again(&self, node: NodeId) -> usize {
        let serves = || {
            self.servers
                .values()
                .any(|one| one.state != State::Connecting)
        };
        // Readers whom the primary refuses wait, and this may be whom they wait for.
        let waits = || self.queue.iter().any(|one| one.wish.may_read_elsewhere());
        let is_used = || waits() || (!self.unwelcome && serves());
        let is_asked = || self.connecting(node) > 0;
        usize::from(self.cut_off.contains(&node) && !is_asked() && is_used())
    }
}
