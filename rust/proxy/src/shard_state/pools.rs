//! Carries out the actions of a pool's state machine, and runs its timers.

use super::{
    CancelKey, ClientEvent, ClientId, DatabaseConfig, Duration, NodeId, PoolAction, ProxyEvent, Rc, SWEEP_S,
    ServerConn, ServerId, ServerInfo, ServerPool, ServerSlot, ShardState, inbox,
};
use crate::client_event::GrantedServer;
use crate::config::ReplayMode;
use crate::login_refusal::ConnectError;
use crate::recorder::Recorder;

impl ServerPool {
    /// Updates the credential, database and settings for new servers. Returns whether the database
    /// or settings have changed.
    pub fn update_identity(&self, database: &DatabaseConfig, shard: &ShardState) -> bool {
        let bytes = |text: &String| text.clone().into_bytes();
        let name = bytes(database.dbname.as_ref().unwrap_or(&self.key.database));
        let settings = database.settings.iter();
        let startup = settings.map(|(name, value)| (bytes(name), bytes(value))).collect();
        let listed = shard.configured_password(&self.key, database);
        if listed.is_some() || database.user.as_ref() == Some(&self.key.user) {
            self.set_credential(listed);
        }
        let mut identity = self.identity.borrow_mut();
        let before = (
            std::mem::replace(&mut identity.database, name),
            std::mem::replace(&mut identity.startup, startup),
        );
        before.0 != identity.database || before.1 != identity.startup
    }

    /// Handles a server of this pool that reports being in recovery.
    pub fn on_found_in_recovery(self: &Rc<Self>, shard: &Rc<ShardState>, id: ServerId) {
        let was_primary = self.machine.borrow_mut().on_found_in_recovery(id);
        if let (true, Some(node)) = (was_primary, self.node_of(id)) {
            shard.on_primary_in_recovery(node);
        }
    }

    /// Carries out the state machine's actions, and wakes the timer task.
    pub fn apply_actions(self: &Rc<Self>, shard: &Rc<ShardState>, acts: Vec<PoolAction>) {
        self.run_actions(shard, acts);
        self.tick.notify_one();
    }

    /// Replaces all servers. Busy ones finish their transactions first.
    pub fn renew_servers(self: &Rc<Self>, shard: &Rc<ShardState>) {
        self.login_settings.borrow_mut().clear();
        let acts = self.machine.borrow_mut().reconnect(shard.now_s());
        self.apply_actions(shard, acts);
    }

    /// Wakes the timer task if it would sleep past `due_s`.
    fn schedule_tick(&self, due_s: f64) {
        if due_s < self.wakes_at_s.get() {
            self.tick.notify_one();
        }
    }

    /// Carries out the actions. Closed servers come first, so that their clients know before any
    /// grant.
    fn run_actions(self: &Rc<Self>, shard: &Rc<ShardState>, acts: Vec<PoolAction>) {
        for act in &acts {
            match act {
                PoolAction::Close { server } => drop(self.servers.borrow_mut().remove(server)),
                PoolAction::Lost { client, server } => {
                    shard.send_event(*client, ClientEvent::Void(*server));
                }
                _ => (),
            }
        }
        for act in acts {
            match act {
                PoolAction::Close { .. } | PoolAction::Lost { .. } => (),
                PoolAction::Grant {
                    client,
                    server,
                    stale_s,
                } => self.grant_server(shard, client, server, stale_s),
                PoolAction::Connect { server, node } if !self.has_room(shard, server, node) => {
                    let acts = self.machine.borrow_mut().cancel_login(server, shard.now_s());
                    self.apply_actions(shard, acts);
                }
                PoolAction::Connect { server, node } => {
                    let opened = ServerSlot {
                        node,
                        since_s: shard.now_s(),
                        has_library: None,
                        idle: None,
                    };
                    self.servers.borrow_mut().insert(server, opened);
                    crate::task::spawn_local(open_server(Rc::clone(shard), Rc::clone(self), server, node));
                }
                PoolAction::Expired { client } => self.notify_waiter(client, ClientEvent::Expired),
                PoolAction::Notice { client, ahead } => {
                    if let Some(events) = self.waiting.borrow().get(&client) {
                        let _ = events.send(ClientEvent::Ahead(ahead));
                    }
                    shard.sink.send(ProxyEvent::PoolWait {
                        database: self.key.database.clone(),
                        user: self.key.user.clone(),
                        ahead,
                    });
                }
                PoolAction::Refuse { client } => self.notify_waiter(client, ClientEvent::Refused),
            }
        }
    }

    pub fn notify_waiter(&self, client: ClientId, event: ClientEvent) {
        if let Some(events) = self.waiting.borrow_mut().remove(&client) {
            let _ = events.send(event);
        }
    }

    fn grant_server(self: &Rc<Self>, shard: &Rc<ShardState>, client: ClientId, id: ServerId, stale_s: Option<f64>) {
        let events = self.waiting.borrow_mut().remove(&client);
        let (Some(server), Some(events)) = (self.take_idle_server(id), events) else {
            tracing::error!(?client, ?id, "a grant without a server or without a client");
            return;
        };
        let event = ClientEvent::Granted(GrantedServer { id, server, stale_s });
        if let Err(ClientEvent::Granted(GrantedServer { id, server, .. })) = events.send(event) {
            // The client has just left, and has sent nothing to the server.
            self.checkin(shard, id, server);
        }
    }

    /// Takes an idle server's connection, for a grant.
    fn take_idle_server(&self, id: ServerId) -> Option<Box<ServerConn>> {
        self.servers.borrow_mut().get_mut(&id)?.idle.take()
    }

    /// Returns an idle server, or queues the client. A queued client gets the result through
    /// `events`.
    pub fn checkout(
        self: &Rc<Self>,
        shard: &Rc<ShardState>,
        client: ClientId,
        events: &inbox::Sender<ClientEvent>,
        routing: flightmode_pooler::route::RouteOptions,
        wait_s: f64,
    ) -> Option<GrantedServer> {
        let now_s = shard.now_s();
        let granted = self.machine.borrow_mut().grant_server(client, &routing, now_s);
        if let Some(PoolAction::Grant {
            server: id, stale_s, ..
        }) = granted
        {
            let Some(server) = self.take_idle_server(id) else {
                tracing::error!(?client, ?id, "a grant without a server");
                return None;
            };
            return Some(GrantedServer { id, server, stale_s });
        }
        let until_s = now_s + wait_s;
        self.waiting.borrow_mut().insert(client, events.clone());
        let acts = self
            .machine
            .borrow_mut()
            .enqueue_client(client, routing, now_s, until_s);
        self.run_actions(shard, acts);
        self.schedule_tick(until_s);
        None
    }

    /// Removes a client from the wait queue.
    pub fn dequeue_client(&self, client: ClientId) {
        self.waiting.borrow_mut().remove(&client);
        self.machine.borrow_mut().dequeue_client(client);
    }

    /// Takes a server back from a client.
    pub fn checkin(self: &Rc<Self>, shard: &Rc<ShardState>, id: ServerId, server: Box<ServerConn>) {
        // If the pool has closed the server meanwhile, it has no entry, and its socket is dropped
        // here.
        if let Some(opened) = self.servers.borrow_mut().get_mut(&id) {
            opened.idle = Some(server);
        }
        let now_s = shard.now_s();
        let acts = self.machine.borrow_mut().checkin(id, now_s);
        self.run_actions(shard, acts);
        self.schedule_tick(now_s + shard.config.borrow().times.server_idle_s);
    }

    /// Removes a server that is lost or unusable. Its client already knows.
    pub fn remove_lost(self: &Rc<Self>, shard: &Rc<ShardState>, id: ServerId) {
        let acts = self.machine.borrow_mut().on_closed(id, shard.now_s());
        self.on_server_removed(shard, id, acts);
    }

    /// Like `remove_lost`, for a server that has not received any of its client's messages.
    pub fn remove_lost_unused(self: &Rc<Self>, shard: &Rc<ShardState>, id: ServerId) {
        let acts = self.machine.borrow_mut().on_closed_unused(id, shard.now_s());
        self.on_server_removed(shard, id, acts);
    }

    fn on_server_removed(self: &Rc<Self>, shard: &Rc<ShardState>, id: ServerId, mut acts: Vec<PoolAction>) {
        self.servers.borrow_mut().remove(&id);
        acts.retain(|act| !matches!(act, PoolAction::Lost { .. }));
        self.apply_actions(shard, acts);
    }

    /// Removes a server whose login was refused because of the user or database.
    fn remove_denied(self: &Rc<Self>, shard: &Rc<ShardState>, id: ServerId) {
        self.servers.borrow_mut().remove(&id);
        let acts = self.machine.borrow_mut().on_login_denied(id, shard.now_s());
        self.apply_actions(shard, acts);
    }

    /// Records a server's parameters, which new clients get at their login. A primary's values have
    /// priority over a standby's. Servers with equal values share one copy.
    pub fn record_parameters(&self, server: &mut ServerConn) {
        let mut known = self.reported.borrow_mut();
        match &*known {
            Some(shared) if *shared == server.reported => server.reported = Rc::clone(shared),
            Some(_) if server.is_standby => {
                server.reported = self.variants.intern(&server.reported);
            }
            _ => *known = Some(Rc::clone(&server.reported)),
        }
    }

    /// The default `client_encoding` of the pool's servers.
    pub fn default_encoding(&self) -> Option<Vec<u8>> {
        let known = self.reported.borrow();
        known.as_ref()?.get(&b"client_encoding"[..]).cloned()
    }

    /// Forgets the prepared statements of idle servers, because a plan that is stale on one server
    /// is stale on all. A client that has a server keeps its statements there, and gets a new plan
    /// when it parses the SQL again.
    pub fn forget_prepared(&self) {
        self.stale_plans.set(self.stale_plans.get() + 1);
        for opened in self.servers.borrow_mut().values_mut() {
            if let Some(server) = &mut opened.idle {
                server.prepared.clear();
            }
        }
    }

    pub fn node_of(&self, server: ServerId) -> Option<NodeId> {
        Some(self.servers.borrow().get(&server)?.node)
    }

    pub fn connected_at_s(&self, server: ServerId) -> Option<f64> {
        Some(self.servers.borrow().get(&server)?.since_s)
    }

    /// The cancel key of an idle server.
    pub fn cancel_key_of(&self, server: ServerId) -> Option<Rc<CancelKey>> {
        let servers = self.servers.borrow();
        servers.get(&server)?.idle.as_ref()?.key.clone()
    }
}

/// Logs in to a server, and reports the result to the state machine.
async fn open_server(shard: Rc<ShardState>, pool: Rc<ServerPool>, id: ServerId, node: NodeId) {
    let target = shard.node_endpoint(node);
    let Some(target) = target else {
        // The node was removed from the configuration. Report that, or the login would count as
        // pending for ever.
        return pool.remove_lost(&shard, id);
    };
    let identity = pool.identity.borrow().clone();
    let login = async {
        let (mode, life) = (pool.replay.mode.get(), shard.topology.borrow().life);
        let mut server = pool.log_in(&shard, node, &target, &identity).await?;
        server.recorder = (mode != ReplayMode::Off).then(|| Recorder::new(Rc::clone(&shard.taped), life));
        Ok::<_, ConnectError>(server)
    };
    match login.await {
        Ok(mut server) => {
            pool.record_parameters(&mut server);
            pool.compare_baseline(&shard, node, &server);
            *pool.failure.borrow_mut() = None;
            pool.outdated_since_s.set(None);
            let mut servers = pool.servers.borrow_mut();
            if let Some(opened) = servers.get_mut(&id) {
                opened.has_library = Some(server.library.is_some());
                // A server that is still in recovery is checked again before a writer's first
                // statement.
                opened.idle = Some(Box::new(server));
                drop(servers);
                let acts = pool.machine.borrow_mut().on_connected(id, shard.now_s());
                pool.apply_actions(&shard, acts);
            }
        }
        // The credential has changed meanwhile, so this failure says nothing about the new one.
        Err(_) if pool.identity.borrow().credential != identity.credential => {
            pool.remove_lost(&shard, id);
        }
        Err(failure) => {
            let words = failure.to_string();
            let passes = pool.barred.borrow_mut().may_be_temporary(&failure, shard.now_s());
            let lasts = failure.permanent_error().is_some() && !passes;
            if lasts {
                pool.deny_logins(&shard, node, &failure);
            }
            pool.on_login_refused(&shard, node, &failure);
            shard.on_too_many_connections(node, &pool, &failure);
            // The credential may come from an outdated `auth_query` answer.
            if matches!(failure.permanent_error(), Some((code, _)) if code.starts_with("28"))
                && let Some(auth) = shard.authenticator()
            {
                auth.forget_secret(&pool.key.user);
            }
            if pool.failure.borrow().as_ref() != Some(&words) {
                let name = shard.node_name(node);
                tracing::warn!(
                    node = name,
                    user = pool.key.user,
                    database = pool.key.database,
                    "could not connect to the server: {words}"
                );
                shard.sink.send(ProxyEvent::ServerRefused {
                    node: name,
                    database: pool.key.database.clone(),
                    user: pool.key.user.clone(),
                    reason: words.clone(),
                });
            }
            *pool.failure.borrow_mut() = Some(words);
            if lasts {
                pool.remove_denied(&shard, id);
            } else {
                pool.remove_lost(&shard, id);
            }
        }
    }
}

/// Runs a pool's timers, and checks its idle servers.
pub(super) async fn run_timers(shard: Rc<ShardState>, pool: Rc<ServerPool>) {
    let mut sweep_s = shard.now_s() + SWEEP_S;
    loop {
        let next_s = pool.machine.borrow().next_tick_s();
        let next_s = next_s.map_or(sweep_s, |next_s| next_s.min(sweep_s));
        pool.wakes_at_s.set(next_s);
        let wait = Duration::from_secs_f64((next_s - shard.now_s()).max(0.001));
        tokio::select! {
            () = tokio::time::sleep(wait) => (),
            () = pool.tick.notified() => (),
        }
        // Compare with the deadline, so that frequent wake-ups can't postpone the work.
        if shard.now_s() < next_s {
            continue;
        }
        let acts = pool.machine.borrow_mut().tick(shard.now_s());
        if !acts.is_empty() {
            pool.apply_actions(&shard, acts);
        }
        if shard.now_s() >= sweep_s {
            pool.remove_dead_idle(&shard);
            pool.retire_oldest(&shard);
            pool.retire_mismatched_servers(&shard);
            pool.retry_library(&shard);
            pool.watch_nodes(&shard);
            pool.adjust_reserve(&shard);
            let totals = || pool.counts.snapshot().totals();
            pool.periods.rotate(shard.now_s(), totals);
            sweep_s = shard.now_s() + SWEEP_S;
            if shard.remove_denied_pool(&pool) {
                return;
            }
        }
    }
}

impl ServerPool {
    /// Retires the oldest server if it has exceeded its lifetime. One at a time, so that a pool
    /// does not reconnect all at once.
    fn retire_oldest(self: &Rc<Self>, shard: &Rc<ShardState>) {
        let lifetime_s = shard.config.borrow().times.server_lifetime_s;
        let born = |seen: &ServerInfo| self.connected_at_s(seen.server).unwrap_or(f64::INFINITY);
        let seen = self.machine.borrow().list_servers();
        let oldest = seen
            .iter()
            .filter(|seen| !seen.closing && !seen.connecting)
            .min_by(|left, right| born(left).total_cmp(&born(right)));
        let (Some(oldest), true) = (oldest, lifetime_s > 0.0) else {
            return;
        };
        if shard.now_s() - born(oldest) >= lifetime_s {
            let acts = self.machine.borrow_mut().retire_server(oldest.server, shard.now_s());
            self.apply_actions(shard, acts);
        }
    }

    /// Removes the idle servers that have sent something or closed their connection.
    fn remove_dead_idle(self: &Rc<Self>, shard: &Rc<ShardState>) {
        let is_gone = |opened: &mut ServerSlot| {
            let idle = opened.idle.as_mut();
            idle.is_some_and(|server| !server.is_usable())
        };
        let mut servers = self.servers.borrow_mut();
        let gone: Vec<ServerId> = servers
            .iter_mut()
            .filter_map(|(id, opened)| is_gone(opened).then_some(*id))
            .collect();
        drop(servers);
        for id in gone {
            if self
                .take_idle_server(id)
                .is_some_and(|server| server.may_have_crashed())
            {
                self.suspect_crash(shard);
            }
            self.remove_lost(shard, id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::Shards;
    use crate::config::{Config, TopologyUpdate};
    use crate::loaded_config::LoadedConfig;
    use crate::shard_state::PoolKey;
    use flightmode_pooler::route::{RouteOptions, TargetRole as Where};
    use flightmode_pooler::topology::Lsn;

    const WRITER: RouteOptions = RouteOptions {
        target: Where::Primary,
        seen: Lsn(0),
        stale_ok: false,
        is_worker: false,
    };

    /// A shard without listening sockets, and one of its pools.
    fn shard() -> (Rc<ShardState>, Rc<ServerPool>) {
        let text = r#"{"listen":[],"nodes":{"ams":{"host":"127.0.0.1","port":1}}}"#;
        let config: Config = serde_json::from_str(text).expect("settings");
        let fresh = LoadedConfig::load(&config, [0; 32]).expect("no files");
        let (inbox, _) = tokio::sync::mpsc::unbounded_channel();
        let (sink, _) = crate::events::channel();
        let shard = ShardState::new(&fresh, Shards::new(vec![inbox]), sink);
        let key = PoolKey {
            database: "app".to_owned(),
            user: "ada".to_owned(),
        };
        let pool = shard.get_or_create_pool(&key, None).expect("every database is served");
        (shard, pool)
    }

    fn on_a_shard(test: impl std::future::Future<Output = ()>) {
        crate::build_runtime().expect("a runtime").block_on(test);
    }

    #[test]
    fn who_waits_is_told_in_time_however_often_the_pool_is_woken() {
        on_a_shard(async {
            let (shard, pool) = shard();
            let (events_in, mut events) = inbox::channel();
            pool.checkout(&shard, ClientId(1), &events_in, WRITER, 0.05);
            tokio::task::yield_now().await;
            // Overdue work must run at the first wake-up, and not after a restarted timer.
            std::thread::sleep(Duration::from_millis(60));
            pool.tick.notify_one();
            let mut turns = 3;
            std::future::poll_fn(|cx| {
                turns -= 1;
                cx.waker().wake_by_ref();
                if turns > 0 {
                    std::task::Poll::Pending
                } else {
                    std::task::Poll::Ready(())
                }
            })
            .await;
            let heard = tokio::time::timeout(Duration::ZERO, events.recv()).await;
            assert!(matches!(heard, Ok(Some(ClientEvent::Expired))));
        });
    }

    #[test]
    fn a_node_that_was_taken_out_of_the_settings_leaves_no_login_behind() {
        on_a_shard(async {
            let (shard, pool) = shard();
            shard.targets.borrow_mut().clear();
            shard.on_topology_update(&TopologyUpdate {
                life: 0,
                term: 1,
                revision: 1,
                primary: Some("ams".to_owned()),
                fenced: false,
                parting: false,
                standbys: Vec::new(),
            });
            assert_eq!(pool.machine.borrow().count_servers().connecting, 1);
            tokio::task::yield_now().await;
            assert_eq!(pool.machine.borrow().count_servers().connecting, 0);
        });
    }
}
