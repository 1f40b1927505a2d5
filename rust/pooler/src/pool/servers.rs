//! Counts a pool's servers, and decides which of them to close.

use super::{NodeId, Pool, PoolAction, PooledServer, ServerId, ServerState};

impl Pool {
    /// Servers that are open or being opened.
    pub fn len(&self) -> usize {
        self.servers.len()
    }

    pub fn is_empty(&self) -> bool {
        self.servers.is_empty()
    }

    /// Closes the servers whose node has lost its role. Marks those whose standby was promoted.
    ///
    /// A standby has no role between its claim and the end of its promotion. So while there is no
    /// primary, the idle servers of former standbys stay: held clients then need no new login.
    pub(super) fn close_wrong_role(&mut self, acts: &mut Vec<PoolAction>) {
        let (term, writable) = (self.topology.term, self.topology.writable_node());
        let topology = &self.topology;
        let mut void = Vec::new();
        for (id, server) in &mut self.servers {
            let is_primarys = writable == Some(server.node);
            let stays = match server.primary_in {
                Some(born) => is_primarys && born == term,
                None if writable.is_none() && server.state == ServerState::Idle => true,
                None => is_primarys || topology.is_standby(server.node),
            };
            if !stays {
                void.push(*id);
            } else if is_primarys {
                server.primary_in = Some(term);
            }
        }
        void.sort_unstable();
        for server in void {
            self.drop_server(server, acts);
        }
    }

    /// Cancels a login, because the pools that share a limit have reached it. If clients are
    /// waiting, the login is retried soon. A server that was only to be kept warm waits for a later
    /// tick.
    pub fn cancel_login(&mut self, server: ServerId, now_s: f64) -> Vec<PoolAction> {
        let mut acts = Vec::new();
        let gone = self.remove_server(server);
        if let (Some(gone), false) = (gone, self.queue.is_empty()) {
            let again_s = now_s + self.limits.retry_s;
            self.retry_at_s.insert(gone.node, again_s);
            self.open_needed_servers(now_s, &mut acts);
        }
        acts
    }

    /// How many servers of each node are kept open.
    pub(super) fn min_servers(&mut self, now_s: f64) -> usize {
        let used_at_s = *self.used_at_s.get_or_insert(now_s);
        if now_s < used_at_s + self.limits.idle_s {
            self.limits.warm.max(self.limits.always)
        } else {
            self.limits.always
        }
    }

    /// When the node's next unused server is due to be closed, if nothing happens before.
    pub(super) fn idle_timeout_at_s(&self, node: NodeId) -> Option<f64> {
        let longest = self.idle.get(&node)?.first()?;
        let idle_since_s = self.servers.get(longest)?.idle_since_s;
        let count = self.count_on_node(node);
        let since_s = if count > self.limits.warm.max(self.limits.always) {
            idle_since_s
        } else if count > self.limits.always {
            idle_since_s.max(self.used_at_s.unwrap_or(idle_since_s))
        } else {
            return None;
        };
        Some(since_s + self.limits.idle_s)
    }

    pub(super) fn close_unused(&mut self, now_s: f64, acts: &mut Vec<PoolAction>) {
        let is_busy = |found: &PooledServer| matches!(found.state, ServerState::Busy(_));
        if !self.queue.is_empty() || self.servers.values().any(is_busy) {
            self.used_at_s = Some(now_s);
        }
        let (kept, idle_s) = (self.min_servers(now_s), self.limits.idle_s);
        let is_unused = |found: &PooledServer| found.state == ServerState::Idle && found.idle_since_s + idle_s <= now_s;
        for server in self.find_servers(is_unused) {
            let node = self.servers[&server].node;
            if self.count_on_node(node) > kept {
                self.drop_server(server, acts);
            }
        }
    }

    /// Closes all servers that are not busy, and opens none until a client needs one. This is for
    /// statements that need a database without sessions.
    pub fn close_all_idle(&mut self) -> Vec<PoolAction> {
        let mut acts = Vec::new();
        self.used_at_s = Some(f64::NEG_INFINITY);
        for server in self.find_servers(|found| !matches!(found.state, ServerState::Busy(_))) {
            self.drop_server(server, &mut acts);
        }
        acts
    }

    pub(super) fn drop_server(&mut self, server: ServerId, acts: &mut Vec<PoolAction>) {
        if let Some(gone) = self.remove_server(server) {
            acts.push(PoolAction::Close { server });
            if let ServerState::Busy(client) = gone.state {
                acts.push(PoolAction::Lost { client, server });
            }
        }
    }

    pub(super) fn remove_server(&mut self, server: ServerId) -> Option<PooledServer> {
        let gone = self.servers.remove(&server)?;
        self.workers.on_released(server);
        if let Some(count) = self.counts.get_mut(&gone.node) {
            *count -= 1;
        }
        if let Some(idle) = self.idle.get_mut(&gone.node) {
            idle.retain(|other| *other != server);
        }
        Some(gone)
    }

    pub(super) fn find_servers(&self, wanted: impl Fn(&PooledServer) -> bool) -> Vec<ServerId> {
        let mut found: Vec<_> = self
            .servers
            .iter()
            .filter(|(_, server)| wanted(server))
            .map(|(id, _)| *id)
            .collect();
        found.sort_unstable();
        found
    }

    /// The number of servers on a node that are open or being opened.
    pub fn sessions_on_node(&self, node: NodeId) -> usize {
        self.count_on_node(node)
    }

    pub(super) fn count_on_node(&self, node: NodeId) -> usize {
        self.counts.get(&node).copied().unwrap_or(0)
    }

    pub(super) fn count_connecting(&self, node: NodeId) -> usize {
        let is = |server: &&PooledServer| server.node == node && server.state == ServerState::Connecting;
        self.servers.values().filter(is).count()
    }
}
