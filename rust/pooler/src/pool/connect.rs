//! Decides which servers to open, for waiting clients and to keep some warm.

use std::collections::BTreeMap;

use super::{Act, NodeId, Pool, Server, ServerId, State};
use crate::route::Wish;

impl Pool {
    /// Opens the servers that waiting clients need, and those to keep warm.
    pub(super) fn open(&mut self, now_s: f64, acts: &mut Vec<Act>) {
        self.look_for_absence(now_s);
        self.retry_at_s.retain(|_, at_s| now_s < *at_s);
        if self.paused {
            return;
        }
        let standbys = self.topology.standbys.iter().map(|standby| standby.node);
        let nodes: Vec<_> = self
            .topology
            .serving()
            .into_iter()
            .chain(standbys)
            .collect();
        let needed = self.needed(&nodes);
        let warm = if self.unwelcome { 0 } else { self.kept(now_s) };
        for node in nodes {
            let logins = self.connecting(node);
            let needed = needed.get(&node).copied().unwrap_or(0);
            let wanted = needed.saturating_sub(logins).max(self.asks_again(node));
            let warm = if self.gave_way.contains(&node) {
                0
            } else {
                warm
            };
            let warm = warm.saturating_sub(self.count(node));
            self.connect(node, warm.max(wanted), logins, now_s, acts);
        }
    }

    /// Whether a new server could help this client. Also true if it has no node yet.
    pub(super) fn may_open_for(&self, wish: &Wish) -> bool {
        let mut nodes = self.ways(wish).peekable();
        nodes.peek().is_none() || nodes.any(|node| self.count(node) < self.limits.size)
    }

    /// The nodes that may serve this client, in round-robin order.
    fn ways<'a>(&'a self, wish: &'a Wish) -> impl Iterator<Item = NodeId> + 'a {
        let turns = self.topology.standbys.len().max(1);
        (0..turns).filter_map(|step| self.route(wish, step).node())
    }

    /// How many servers the waiting clients could use on each node, including logins in progress.
    ///
    /// Clients that need the primary are only counted, because there may be thousands. Each other
    /// client takes the first node that has room.
    fn needed(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, usize> {
        let mut needed = BTreeMap::new();
        let mut room: BTreeMap<_, _> = nodes.iter().map(|node| (*node, self.room(*node))).collect();
        let waits = || self.queue.iter().filter(|one| !self.rests(one.client));
        if let Some(primary) = self.topology.serving() {
            let writers = waits().filter(|one| !one.wish.may_read_elsewhere()).count();
            let left = room.entry(primary).or_default();
            let taken = writers.min(*left);
            *left -= taken;
            needed.insert(primary, taken);
        }
        for one in waits().filter(|one| one.wish.may_read_elsewhere()) {
            if room.values().all(|left| *left == 0) {
                break;
            }
            let has_room = |node: &NodeId| room.get(node).is_some_and(|left| *left > 0);
            if let Some(node) = self.ways(&one.wish).find(has_room) {
                *room.entry(node).or_default() -= 1;
                *needed.entry(node).or_default() += 1;
            }
        }
        needed
    }

    /// How many waiting clients could get a new server on this node soon.
    fn room(&self, node: NodeId) -> usize {
        if self.retry_at_s.contains_key(&node) {
            return 0;
        }
        (self.limits.size + self.connecting(node)).saturating_sub(self.count(node))
    }

    fn connect(
        &mut self,
        node: NodeId,
        wanted: usize,
        logins: usize,
        now_s: f64,
        acts: &mut Vec<Act>,
    ) {
        if self.retry_at_s.contains_key(&node) {
            return;
        }
        let room = self.limits.size.saturating_sub(self.count(node));
        let room = room.min(self.limits.logins.saturating_sub(logins));
        let is_primary = self.topology.writable() == Some(node);
        for _ in 0..wanted.min(room) {
            let server = ServerId(self.next_server);
            self.next_server += 1;
            let primary_in = is_primary.then_some(self.topology.term);
            *self.counts.entry(node).or_default() += 1;
            self.servers.insert(
                server,
                Server {
                    node,
                    state: State::Connecting,
                    primary_in,
                    cancels: 0,
                    closing: false,
                    idle_since_s: now_s,
                },
            );
            acts.push(Act::Connect { server, node });
        }
    }
}
