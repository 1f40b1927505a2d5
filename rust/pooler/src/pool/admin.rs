//! Operator commands for a pool: show its state, change its limits, and close its servers.

use super::{ClientId, Pool, PoolAction, PoolLimits, ServerId, ServerState};
use crate::topology::NodeId;

/// How many servers are in which state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServerCounts {
    /// Serving a client.
    pub active: usize,
    /// Free.
    pub idle: usize,
    /// Free, but reserved until a cancel request in flight has arrived.
    pub shielded: usize,
    /// Logging in.
    pub connecting: usize,
}

/// A server as an operator sees it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ServerInfo {
    pub server: ServerId,
    pub node: NodeId,
    pub client: Option<ClientId>,
    pub connecting: bool,
    /// It will be closed at its checkin.
    pub closing: bool,
    /// The time of its last checkin.
    pub idle_since_s: f64,
}

impl Pool {
    /// Moves a waiting client to the head of the queue, because its transaction has begun already.
    pub fn move_to_queue_front(&mut self, client: ClientId) {
        let at = self.queue.iter().rposition(|one| one.client == client);
        if let Some(waiter) = at.and_then(|at| self.queue.remove(at)) {
            self.queue.push_front(waiter);
        }
    }

    pub fn count_servers(&self) -> ServerCounts {
        let mut census = ServerCounts::default();
        for server in self.servers.values() {
            match server.state {
                ServerState::Busy(_) => census.active += 1,
                ServerState::Idle => census.idle += 1,
                ServerState::Shielded => census.shielded += 1,
                ServerState::Connecting => census.connecting += 1,
            }
        }
        census
    }

    /// Lists the servers, oldest first.
    pub fn list_servers(&self) -> Vec<ServerInfo> {
        let mut seen: Vec<_> = self
            .servers
            .iter()
            .map(|(id, server)| ServerInfo {
                server: *id,
                node: server.node,
                client: match server.state {
                    ServerState::Busy(client) => Some(client),
                    _ => None,
                },
                connecting: server.state == ServerState::Connecting,
                closing: server.closing,
                idle_since_s: server.idle_since_s,
            })
            .collect();
        seen.sort_unstable_by_key(|seen| seen.server);
        seen
    }

    pub fn is_paused(&self) -> bool {
        self.paused
    }

    /// When the first client in the queue began to wait.
    pub fn oldest_wait_s(&self) -> Option<f64> {
        self.queue.front().map(|waiter| waiter.since_s)
    }

    /// Changes the limits. A pool that is now too large shrinks as its servers are checked in.
    pub fn set_limits(&mut self, limits: PoolLimits, now_s: f64) -> Vec<PoolAction> {
        self.limits = limits;
        let mut acts = Vec::new();
        for node in self.nodes_in_use() {
            let mut surplus = self.count_on_node(node).saturating_sub(self.max_servers(node));
            let of_node = |idle: bool| {
                self.find_servers(|server| {
                    server.node == node && !server.closing && matches!(server.state, ServerState::Idle) == idle
                })
            };
            let (idle, others) = (of_node(true), of_node(false));
            for server in idle {
                if surplus > 0 {
                    self.drop_server(server, &mut acts);
                    surplus -= 1;
                }
            }
            for server in others.into_iter().take(surplus) {
                if let Some(found) = self.servers.get_mut(&server) {
                    found.closing = true;
                }
            }
        }
        self.serve_waiters(now_s, &mut acts);
        self.open_needed_servers(now_s, &mut acts);
        acts
    }

    /// Closes one server: at once if it is free, and otherwise at its checkin.
    pub fn retire_server(&mut self, server: ServerId, now_s: f64) -> Vec<PoolAction> {
        let mut acts = Vec::new();
        match self.servers.get_mut(&server) {
            Some(found) if matches!(found.state, ServerState::Busy(_)) => found.closing = true,
            Some(_) => {
                self.drop_server(server, &mut acts);
                self.open_needed_servers(now_s, &mut acts);
            }
            None => (),
        }
        acts
    }

    /// Closes a server to make room for another pool. No server is kept warm on that node until the
    /// next client comes: it would take the place back before the other pool tries again.
    pub fn evict_server(&mut self, server: ServerId, now_s: f64) -> Vec<PoolAction> {
        let node = self.servers.get(&server).map(|found| found.node);
        self.gave_way.extend(node);
        self.retire_server(server, now_s)
    }

    /// Closes every server at once, even a busy one. Waiting clients stay in the queue.
    pub fn kill_servers(&mut self, now_s: f64) -> Vec<PoolAction> {
        let mut acts = Vec::new();
        for server in self.find_servers(|_| true) {
            self.drop_server(server, &mut acts);
        }
        self.open_needed_servers(now_s, &mut acts);
        acts
    }

    /// Marks the primary of this term as unusable, because another pool has found it in recovery.
    pub fn mark_primary_unusable(&mut self, term: u64) -> bool {
        self.topology.mark_primary_unusable(term)
    }

    fn nodes_in_use(&self) -> Vec<NodeId> {
        let mut nodes: Vec<_> = self.servers.values().map(|server| server.node).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::{RouteOptions, TargetRole};
    use crate::topology::{Lsn, Topology};

    const WRITER: RouteOptions = RouteOptions {
        target: TargetRole::Primary,
        seen: Lsn(0),
        stale_ok: false,
        is_worker: false,
    };

    fn pool(size: usize) -> Pool {
        let limits = PoolLimits {
            size,
            warm: 0,
            ..PoolLimits::default()
        };
        let topology = Topology {
            term: 1,
            revision: 1,
            primary: Some(NodeId(1)),
            ..Topology::default()
        };
        Pool::new(limits, topology)
    }

    /// A pool in which the clients 1 to `count` have a server each.
    fn busy(size: usize, count: u64) -> (Pool, Vec<ServerId>) {
        let mut pool = pool(size);
        let mut servers = Vec::new();
        for client in 1..=count {
            let acts = pool.checkout(ClientId(client), WRITER, 0.0, 60.0);
            let [PoolAction::Connect { server, .. }] = acts[..] else {
                panic!("{acts:?}");
            };
            pool.on_connected(server, 0.0);
            servers.push(server);
        }
        (pool, servers)
    }

    #[test]
    fn a_census_counts_each_server_once() {
        let (mut pool, servers) = busy(5, 3);
        pool.checkin(servers[0], 1.0);
        assert!(pool.on_cancel_begin(servers[1], ClientId(2)));
        pool.checkin(servers[1], 1.0);
        let expected = ServerCounts {
            active: 1,
            idle: 1,
            shielded: 1,
            connecting: 0,
        };
        assert_eq!(pool.count_servers(), expected);
        assert_eq!(pool.list_servers()[2].client, Some(ClientId(3)));
    }

    #[test]
    fn a_smaller_pool_closes_the_idle_and_takes_nothing_from_those_who_work() {
        let (mut pool, servers) = busy(4, 3);
        pool.checkin(servers[2], 1.0);
        let limits = PoolLimits {
            size: 1,
            warm: 0,
            ..PoolLimits::default()
        };
        let acts = pool.set_limits(limits, 2.0);
        assert_eq!(acts, [PoolAction::Close { server: servers[2] }]);
        assert_eq!(pool.count_servers().active, 2);
        let acts = pool.checkin(servers[0], 3.0);
        assert_eq!(acts, [PoolAction::Close { server: servers[0] }]);
        assert_eq!(pool.checkin(servers[1], 3.0), []);
        assert_eq!(pool.count_servers().idle, 1);
    }

    #[test]
    fn a_larger_pool_serves_at_once_who_waits() {
        let (mut pool, _) = busy(1, 1);
        assert_eq!(pool.checkout(ClientId(9), WRITER, 1.0, 60.0), []);
        let limits = PoolLimits {
            size: 2,
            warm: 0,
            ..PoolLimits::default()
        };
        let acts = pool.set_limits(limits, 2.0);
        assert!(matches!(acts[..], [PoolAction::Connect { .. }]), "{acts:?}");
    }

    #[test]
    fn killing_closes_also_what_is_used_and_its_client_hears_of_it() {
        let (mut pool, servers) = busy(2, 1);
        let acts = pool.kill_servers(1.0);
        let server = servers[0];
        let lost = PoolAction::Lost {
            client: ClientId(1),
            server,
        };
        assert_eq!(acts, [PoolAction::Close { server }, lost]);
        assert!(pool.is_empty());
    }

    #[test]
    fn a_paused_pool_opens_nothing_not_even_what_is_to_be_kept_warm() {
        let mut pool = Pool::new(
            PoolLimits {
                warm: 2,
                ..PoolLimits::default()
            },
            pool(5).topology().clone(),
        );
        pool.pause();
        assert_eq!(pool.checkout(ClientId(1), WRITER, 0.0, 60.0), []);
        assert_eq!(pool.reconnect(1.0), []);
        assert_eq!(pool.resume(2.0).len(), 2);
    }

    #[test]
    fn a_retired_server_that_works_is_closed_when_it_comes_back() {
        let (mut pool, servers) = busy(2, 2);
        pool.checkin(servers[0], 1.0);
        assert_eq!(
            pool.retire_server(servers[0], 2.0),
            [PoolAction::Close { server: servers[0] }]
        );
        assert_eq!(pool.retire_server(servers[1], 2.0), []);
        let acts = pool.checkin(servers[1], 3.0);
        assert_eq!(acts, [PoolAction::Close { server: servers[1] }]);
    }
}
