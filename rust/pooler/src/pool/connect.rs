//! Decides which servers to open, for waiting clients and to keep some warm.

use std::collections::BTreeMap;

use super::{NodeId, Pool, PoolAction, PooledServer, ServerId, ServerState};
use crate::route::RouteOptions;

impl Pool {
    /// Opens the servers that waiting clients need, and those to keep warm.
    pub(super) fn open_needed_servers(&mut self, now_s: f64, acts: &mut Vec<PoolAction>) {
        self.update_outage_time(now_s);
        self.retry_at_s.retain(|_, at_s| now_s < *at_s);
        if self.paused {
            return;
        }
        let standbys = self.topology.standbys.iter().map(|standby| standby.node);
        let nodes: Vec<_> = self.topology.serving_primary().into_iter().chain(standbys).collect();
        let needed = self.demand_per_node(&nodes);
        let warm = if self.unwelcome { 0 } else { self.min_servers(now_s) };
        for node in nodes {
            let logins = self.count_connecting(node);
            let needed = needed.get(&node).copied().unwrap_or(0);
            let wanted = needed.saturating_sub(logins).max(self.count_probe_logins(node));
            let warm = if self.gave_way.contains(&node) { 0 } else { warm };
            let warm = warm.saturating_sub(self.count_on_node(node));
            self.start_logins(node, warm.max(wanted), logins, now_s, acts);
        }
    }

    /// Whether a new server could help this client. Also true if it has no node yet.
    pub(super) fn may_open_for(&self, routing: &RouteOptions) -> bool {
        let mut nodes = self.candidate_nodes(routing).peekable();
        nodes.peek().is_none() || nodes.any(|node| self.count_on_node(node) < self.max_servers(node))
    }

    /// The nodes that may serve this client, in round-robin order.
    fn candidate_nodes<'a>(&'a self, routing: &'a RouteOptions) -> impl Iterator<Item = NodeId> + 'a {
        let turns = self.topology.standbys.len().max(1);
        (0..turns).filter_map(|step| self.choose_route(routing, step).node())
    }

    /// How many servers the waiting clients could use on each node, including logins in progress.
    ///
    /// Clients that need the primary are only counted, because there may be thousands. Each other
    /// client takes the first node that has room. Workers count only as far as they may be served.
    fn demand_per_node(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, usize> {
        let mut needed = BTreeMap::new();
        let mut room: BTreeMap<_, _> = nodes.iter().map(|node| (*node, self.spare_capacity(*node))).collect();
        let waits = || self.queue.iter().filter(|one| !self.is_backing_off(one.client));
        if let Some(primary) = self.topology.serving_primary() {
            let writers = || waits().filter(|one| !one.routing.may_use_standby());
            let workers = writers().filter(|one| one.routing.is_worker).count();
            let writers = writers().count() - workers.saturating_sub(self.room_for_workers(primary));
            let left = room.entry(primary).or_default();
            let taken = writers.min(*left);
            *left -= taken;
            needed.insert(primary, taken);
        }
        for one in waits().filter(|one| one.routing.may_use_standby()) {
            if room.values().all(|left| *left == 0) {
                break;
            }
            let has_room = |node: &NodeId| {
                let is_allowed = || needed.get(node).copied().unwrap_or(0) < self.room_for_workers(*node);
                room.get(node).is_some_and(|left| *left > 0) && (!one.routing.is_worker || is_allowed())
            };
            if let Some(node) = self.candidate_nodes(&one.routing).find(has_room) {
                *room.entry(node).or_default() -= 1;
                *needed.entry(node).or_default() += 1;
            }
        }
        needed
    }

    /// How many waiting clients could get a new server on this node soon.
    fn spare_capacity(&self, node: NodeId) -> usize {
        if self.retry_at_s.contains_key(&node) {
            return 0;
        }
        (self.max_servers(node) + self.count_connecting(node)).saturating_sub(self.count_on_node(node))
    }

    fn start_logins(&mut self, node: NodeId, wanted: usize, logins: usize, now_s: f64, acts: &mut Vec<PoolAction>) {
        if self.retry_at_s.contains_key(&node) {
            return;
        }
        let room = self.max_servers(node).saturating_sub(self.count_on_node(node));
        let room = room.min(self.limits.logins.saturating_sub(logins));
        let is_primary = self.topology.writable_node() == Some(node);
        for _ in 0..wanted.min(room) {
            let server = ServerId(self.next_server);
            self.next_server += 1;
            let primary_in = is_primary.then_some(self.topology.term);
            *self.counts.entry(node).or_default() += 1;
            self.servers.insert(
                server,
                PooledServer {
                    node,
                    state: ServerState::Connecting,
                    primary_in,
                    cancels: 0,
                    closing: false,
                    idle_since_s: now_s,
                    asked_s: now_s,
                },
            );
            acts.push(PoolAction::Connect { server, node });
        }
    }
}
