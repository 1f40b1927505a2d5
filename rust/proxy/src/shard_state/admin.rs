//! Carries out an operator's commands on one shard: pause, resume, kill, drain and reload.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use flightmode_pooler::pool::ClientId;
use flightmode_pooler::topology::NodeId;

use super::{PoolKey, ServerPool, ShardState, pool_limits};
use crate::acceptor::is_shared_socket;
use crate::client_counts::CountKey;
use crate::client_event::ClientEvent;
use crate::commands::{AdminCommand, CommandOutcome, Shards};
use crate::events::ProxyEvent;
use crate::loaded_config::LoadedConfig;

/// How long a drain waits for the statements of disconnected clients to be cancelled.
const CANCELLED_WITHIN: Duration = Duration::from_secs(2);

impl Shards<ShardState> {
    /// Builds the job that each shard runs for a command.
    pub fn build_job(
        &self,
        command: &AdminCommand,
    ) -> impl Fn(&Rc<ShardState>) -> CommandOutcome + Clone + Send + use<> {
        if let AdminCommand::Drain { .. } = command {
            self.lock_sockets().retain(is_shared_socket);
        }
        let left = Arc::new(AtomicUsize::new(self.count()));
        let command = command.clone();
        move |shard: &Rc<ShardState>| shard.run_command(&command, &left)
    }
}

impl ShardState {
    /// Applies a new configuration. Nodes keep their numbers, and clients stay connected.
    pub fn reload(self: &Rc<Self>, fresh: &LoadedConfig) {
        let before = self.config();
        self.update_nodes(fresh);
        self.memory.set_cap(fresh.config.limits.memory_mb, self.shards.count());
        *self.config.borrow_mut() = Rc::new(fresh.config.clone());
        *self.auth.borrow_mut() = Some(self.build_authenticator(fresh));
        let moved = before.nodes != fresh.config.nodes || before.server_tls != fresh.config.server_tls;
        for pool in self.all_pools() {
            self.reload_pool(&pool, moved);
        }
        self.create_warm_pools();
        self.timed.notify_one();
    }

    /// Creates the pools that have a fixed user and a `min_pool_size`, before any client connects.
    pub fn create_warm_pools(self: &Rc<Self>) {
        for (name, database) in &self.config().databases {
            if let (Some(user), true) = (&database.user, database.min_pool_size > 0) {
                let key = PoolKey {
                    database: name.clone(),
                    user: user.clone(),
                };
                if name != "*" {
                    self.get_or_create_pool(&key, None);
                }
            }
        }
    }

    pub fn update_nodes(&self, fresh: &LoadedConfig) {
        let mut names = self.names.borrow_mut();
        for name in fresh.config.nodes.keys() {
            if !names.contains(name) {
                names.push(name.clone());
            }
        }
        let numbered = names.iter().enumerate();
        *self.targets.borrow_mut() = numbered
            .filter_map(|(number, name)| Some((NodeId(number as u32), fresh.node_endpoint(name)?)))
            .collect();
    }

    fn reload_pool(self: &Rc<Self>, pool: &Rc<ServerPool>, moved: bool) {
        let config = self.config();
        // A database that was removed from the configuration keeps its clients until they leave.
        let Some(database) = config.database(&pool.key.database) else {
            return;
        };
        let now_s = self.now_s();
        pool.mode.set(config.pool_mode_for(&database, &pool.key.user));
        let wait_s = config.query_wait_s_for(&database, &pool.key.user);
        pool.query_wait_s.set(wait_s);
        pool.in_reserve.set(false);
        let limits = pool_limits(&database, &pool.key.user, self);
        let acts = pool.machine.borrow_mut().set_limits(limits, now_s);
        pool.apply_actions(self, acts);
        let before = pool.identity.borrow().database.clone();
        let records_otherwise = pool.replay.configure(&config, &database, &pool.key.user);
        if pool.update_identity(&database, self) || moved || records_otherwise {
            let acts = pool.machine.borrow_mut().reconnect(now_s);
            pool.apply_actions(self, acts);
        }
        // A running listener must reconnect only if the database has changed, not for another node
        // or user.
        let is_another = pool.identity.borrow().database != before;
        pool.subscribers.wake_listener(is_another);
    }

    pub fn all_pools(&self) -> Vec<Rc<ServerPool>> {
        self.pools.borrow().values().cloned().collect()
    }

    fn pools_of(&self, database: Option<&str>) -> Vec<Rc<ServerPool>> {
        let mut pools = self.all_pools();
        pools.retain(|pool| database.is_none_or(|name| name == pool.key.database));
        pools
    }

    /// Runs a command on this shard. `left` counts the shards that are not drained yet.
    pub fn run_command(self: &Rc<Self>, command: &AdminCommand, left: &Arc<AtomicUsize>) -> CommandOutcome {
        let database = match command {
            AdminCommand::Pause { database }
            | AdminCommand::Resume { database }
            | AdminCommand::Reconnect { database }
            | AdminCommand::Kill { database } => database.as_deref(),
            AdminCommand::KillClient { id } => return self.kill_client(ClientId(*id)),
            AdminCommand::Drain { .. } => None,
        };
        if let Some(name) = database.filter(|name| self.config().database(name).is_none()) {
            let words = format!("database \"{name}\" is not served here");
            return CommandOutcome::from_error("3D000", words);
        }
        let of_all = self.paused.borrow().contains(&None);
        if let (AdminCommand::Resume { database: Some(_) }, true) = (command, of_all) {
            let words = "all databases are paused: use RESUME without a name";
            return CommandOutcome::from_error("55000", words.to_owned());
        }
        let pools = self.pools_of(database);
        let outcome = CommandOutcome {
            clients: self.clients_of(database).len(),
            servers: pools.iter().map(|pool| pool.machine.borrow().len()).sum(),
            wrong: None,
        };
        match command {
            AdminCommand::Pause { .. } => self.pause(database, &pools),
            AdminCommand::Resume { .. } => self.resume(database, &pools),
            AdminCommand::Reconnect { .. } => self.reconnect(&pools),
            AdminCommand::Kill { .. } => self.kill(database, &pools),
            AdminCommand::Drain { within_s } => self.drain(*within_s, left),
            AdminCommand::KillClient { .. } => (),
        }
        outcome
    }

    fn clients_of(&self, database: Option<&str>) -> Vec<crate::inbox::Sender<ClientEvent>> {
        let clients = self.clients.borrow();
        let of = clients
            .values()
            .filter(|entry| database.is_none_or(|name| name == entry.pool.key.database));
        of.map(|entry| entry.events.clone()).collect()
    }

    fn pause(self: &Rc<Self>, database: Option<&str>, pools: &[Rc<ServerPool>]) {
        self.paused.borrow_mut().insert(database.map(str::to_owned));
        for pool in pools {
            pool.machine.borrow_mut().pause();
            pool.subscribers.wake_listener(false);
        }
        // Close idle servers now, and busy ones at their checkin, so that Postgres can be
        // restarted.
        self.reconnect(pools);
    }

    fn resume(self: &Rc<Self>, database: Option<&str>, pools: &[Rc<ServerPool>]) {
        match database {
            Some(name) => drop(self.paused.borrow_mut().remove(&Some(name.to_owned()))),
            None => self.paused.borrow_mut().clear(),
        }
        for pool in pools {
            if !self.is_paused(&pool.key.database) {
                let acts = pool.machine.borrow_mut().resume(self.now_s());
                pool.apply_actions(self, acts);
                pool.subscribers.wake_listener(false);
            }
        }
    }

    pub fn is_paused(&self, database: &str) -> bool {
        let paused = self.paused.borrow();
        paused.contains(&None) || paused.contains(&Some(database.to_owned()))
    }

    fn reconnect(self: &Rc<Self>, pools: &[Rc<ServerPool>]) {
        for pool in pools {
            pool.renew_servers(self);
        }
    }

    fn kill(self: &Rc<Self>, database: Option<&str>, pools: &[Rc<ServerPool>]) {
        self.disconnect_clients(database, "terminated by an administrator", true);
        self.pause(database, pools);
        for pool in pools {
            let acts = pool.machine.borrow_mut().kill_servers(self.now_s());
            pool.apply_actions(self, acts);
        }
    }

    fn kill_client(&self, id: ClientId) -> CommandOutcome {
        let clients = self.clients.borrow();
        let found = clients.get(&id);
        if let Some(entry) = found {
            let _ = entry.events.send(ClientEvent::Leave {
                sqlstate: "57P01",
                words: "terminated by an administrator",
                at_once: true,
            });
        }
        CommandOutcome {
            clients: usize::from(found.is_some()),
            ..CommandOutcome::default()
        }
    }

    fn disconnect_clients(&self, database: Option<&str>, words: &'static str, at_once: bool) {
        for events in self.clients_of(database) {
            let _ = events.send(ClientEvent::Leave {
                sqlstate: "57P01",
                words,
                at_once,
            });
        }
    }

    /// Stops accepting clients. If another process holds the socket, new clients wait there for the
    /// next proxy.
    pub fn stop_accepting(&self) {
        for listener in self.listeners.take() {
            listener.close();
        }
    }

    /// Refuses new clients, and disconnects the others. On a socket that another process holds, new
    /// clients get an error.
    fn drain(self: &Rc<Self>, within_s: f64, left: &Arc<AtomicUsize>) {
        self.draining.set(true);
        self.drained.set(false);
        self.listeners.borrow_mut().retain(|listener| {
            if !listener.held_elsewhere {
                listener.close();
            }
            listener.held_elsewhere
        });
        self.disconnect_clients(None, "the proxy is shutting down", false);
        let within = Duration::from_secs_f64(within_s.clamp(0.0, 86_400.0));
        let (shard, left) = (Rc::clone(self), Arc::clone(left));
        crate::task::spawn_local(async move {
            if tokio::time::timeout(within, shard.wait_until_drained()).await.is_err() {
                shard.disconnect_clients(None, "the proxy is shutting down", true);
                // Replication clients disconnect when the term's channel signals.
                shard.term.send_modify(|_| ());
                shard.wait_for_no_clients().await;
                // Wait for the cancel requests, but not for ever: relaying to another process may
                // never end.
                let _ = tokio::time::timeout(CANCELLED_WITHIN, shard.wait_until_drained()).await;
            }
            shard.drained.set(true);
            if left.fetch_sub(1, Ordering::AcqRel) == 1 {
                shard.sink.send(ProxyEvent::Drained);
            }
        });
    }

    /// Waits until no client is left, no login is in progress, and no connection is relayed to a
    /// new process.
    async fn wait_until_drained(&self) {
        let is_needed = || self.moving.has_pending_logins() || self.moving.bound.get() > 0;
        while !self.clients.borrow().is_empty() || is_needed() {
            self.left.notified().await;
        }
    }

    async fn wait_for_no_clients(&self) {
        while !self.clients.borrow().is_empty() {
            self.left.notified().await;
        }
    }

    /// Removes a client that has disconnected.
    pub fn on_client_left(&self, id: ClientId) {
        let gone = self.clients.borrow_mut().remove(&id);
        if let Some(gone) = gone {
            self.shards.census.remove_client(CountKey {
                user: &gone.about.user,
                database: &gone.pool.key.database,
                address: &gone.address,
            });
        }
        self.moving.on_client_left(id);
        if self.clients.borrow().is_empty() {
            self.left.notify_waiters();
        }
    }
}
