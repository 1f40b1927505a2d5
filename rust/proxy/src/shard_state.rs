//! The state that all clients of a shard share: the pools, the topology and the client table.
//!
//! The pools' state machines (`pooler::pool`) decide, and the shard carries out their actions. It
//! lives on one thread, and needs no locks.

mod admin;
mod crash_watch;
mod credentials;
mod invalidate;
mod outage_stats;
mod pools;
mod read_only_role;
mod server_library;
mod server_limits;
#[cfg(test)]
pub mod testing;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use flightmode_pooler::guc::SettingValues;
use flightmode_pooler::id_map::IdMap;
use flightmode_pooler::pool::admin::ServerInfo;
use flightmode_pooler::pool::{ClientId, Pool, PoolAction, PoolLimits, ServerId};
use flightmode_pooler::prepared::StatementRegistry;
use flightmode_pooler::replay::recording::SharedByteCount;
use flightmode_pooler::topology::{NodeId, Standby, Topology, TopologyChange};
use flightmode_pooler::transaction::RerunBudget;
use flightmode_wire::scram::Credential;
use flightmode_wire::startup::CancelKey;
use tokio::sync::{Mutex, Notify, watch};

use crate::acceptor::AcceptTask;
use crate::activity::ActivityTimer;
use crate::auth_query::AuthServer;
use crate::authenticator::Authenticator;
use crate::client_event::ClientEvent;
use crate::clock::Clock;
use crate::commands::Shards;
use crate::config::{Config, DatabaseConfig, PoolMode, TopologyUpdate};
use crate::events::{EventSender, ProxyEvent};
use crate::inbox;
use crate::loaded_config::LoadedConfig;
use crate::login_refusal::HbaRefusalTimer;
use crate::memory::MemoryBudget;
use crate::notify_subscribers::Subscribers;
use crate::replay_state::ReplayState;
use crate::server::{Endpoint, LoginIdentity, ServerConn};
use crate::server_parameters::ParameterSets;
use crate::stats::{HoldStats, LoginStats, PoolCounters};
use crate::stats_periods::Periods;
use crate::takeover::TakeoverState;
pub use outage_stats::refuse_client;

/// The bytes that may be kept for reruns: by one transaction, and by a whole shard.
const KEPT_BY_UNIT: usize = 1 << 20;
const KEPT_IN_ALL: usize = 64 << 20;
/// How often idle servers are checked for a closed connection, in seconds.
const SWEEP_S: f64 = 0.5;

/// Identifies a pool. Each pair of database and user has its own.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PoolKey {
    pub database: String,
    pub user: String,
}

/// A pool's server, from the start of its login.
struct ServerSlot {
    node: NodeId,
    since_s: f64,
    /// Set once it has logged in.
    has_library: Option<bool>,
    /// The connection, while no client has it.
    idle: Option<Box<ServerConn>>,
}

/// The pool of one user in one database: its state machine, servers and counters.
pub struct ServerPool {
    pub key: PoolKey,
    pub mode: Cell<PoolMode>,
    /// How long a client may wait while all servers are busy. Zero means `hold_for_s`.
    pub query_wait_s: Cell<f64>,
    pub machine: RefCell<Pool>,
    servers: RefCell<IdMap<ServerId, ServerSlot>>,
    pub waiting: RefCell<IdMap<ClientId, inbox::Sender<ClientEvent>>>,
    pub identity: RefCell<LoginIdentity>,
    /// Since when the primary has refused the credential from the clients' logins.
    pub outdated_since_s: Cell<Option<f64>>,
    pub barred: RefCell<HbaRefusalTimer>,
    /// The parameters that a server of this pool last reported at its login.
    pub reported: RefCell<Option<Rc<SettingValues>>>,
    /// The last answer of `is_read_only_role`, and when it was asked for.
    was_read_only_role: Mutex<bool>,
    read_only_asked_s: Cell<f64>,
    pub variants: ParameterSets,
    /// Shared copies of the clients' startup settings.
    pub starts: ParameterSets,
    /// How often a server has found the plan of a prepared statement stale.
    pub stale_plans: Cell<u64>,
    /// The settings in the baseline of the last login, by its node and whether it has the library.
    login_settings: RefCell<BTreeMap<(NodeId, bool), Vec<u8>>>,
    /// Its servers must log in with their clients' startup values (see `relay::plain_server`).
    pub needs_exact_logins: Cell<bool>,
    tick: Notify,
    /// When the timer task next calls the state machine.
    wakes_at_s: Cell<f64>,
    pub failure: RefCell<Option<String>>,
    pub in_reserve: Cell<bool>,
    pub counts: PoolCounters,
    pub periods: Periods,
    pub subscribers: Subscribers,
    pub replay: ReplayState,
}

/// The shared state of one shard.
pub struct ShardState {
    pub config: RefCell<Rc<Config>>,
    pub targets: RefCell<BTreeMap<NodeId, Endpoint>>,
    pub names: RefCell<Vec<String>>,
    pub topology: RefCell<Topology>,
    pub pools: RefCell<BTreeMap<PoolKey, Rc<ServerPool>>>,
    pub budget: RefCell<RerunBudget>,
    pub taped: SharedByteCount,
    pub catalog: RefCell<StatementRegistry>,
    /// Boxed, because a hash table can have twice as many slots as entries.
    pub clients: RefCell<IdMap<ClientId, Box<ClientEntry>>>,
    /// The console's connections. No limit counts them, and no command disconnects them.
    pub operators: RefCell<BTreeMap<ClientId, ConsoleClient>>,
    /// The current term, for replication clients, which have their own server.
    pub term: watch::Sender<u64>,
    /// The node that accepts new transactions, for tasks that wait outside the pools.
    pub serving: watch::Sender<Option<NodeId>>,
    pub auth: RefCell<Option<Rc<Authenticator>>>,
    /// The paused databases. `None` stands for all of them.
    pub paused: RefCell<BTreeSet<Option<String>>>,
    pub draining: Cell<bool>,
    /// The drain has finished: no client is left.
    pub drained: Cell<bool>,
    /// Signals that the last client has left.
    pub left: Notify,
    pub listeners: RefCell<Vec<AcceptTask>>,
    pub moving: TakeoverState,
    pub shards: Shards<ShardState>,
    pub sink: EventSender,
    pub memory: MemoryBudget,
    pub logins: RefCell<LoginStats>,
    pub holds: RefCell<HoldStats>,
    /// Signals that the timeouts have changed.
    pub timed: Notify,
    /// When the current outage began, and when the last one ended.
    pub no_primary_since_s: Cell<Option<f64>>,
    pub no_primary_until_s: Cell<f64>,
    pub told_in_recovery: Cell<Option<(u64, NodeId)>>,
    /// The nodes that have recently refused a login because they were full.
    full: RefCell<BTreeMap<NodeId, server_limits::LearnedLimit>>,
    watches: RefCell<crash_watch::CrashWatches>,
    next_client: Cell<u64>,
    pub clock: Clock,
}

/// A client's entry in the shard's table.
pub struct ClientEntry {
    pub secret: Vec<u8>,
    pub pool: Rc<ServerPool>,
    pub at: Rc<ClientStatus>,
    pub address: String,
    pub events: inbox::Sender<ClientEvent>,
    pub about: ClientDetails,
    /// This is a replication client. Its server belongs to no pool.
    pub replicates: bool,
}

/// A client's current activity and server.
#[derive(Default)]
pub struct ClientStatus {
    pub server: Cell<Option<ServerId>>,
    /// That server's cancel key.
    pub key: RefCell<Option<Rc<CancelKey>>>,
    pub activity: ActivityTimer,
    /// A cancel request has come for its current statement, which must not be replayed then.
    pub is_cancelled: Cell<bool>,
    /// It last asked for a server as a background worker.
    pub is_worker: Cell<bool>,
}

impl ClientStatus {
    pub fn new(now_s: f64) -> Rc<Self> {
        Rc::new(Self {
            activity: ActivityTimer::new(now_s),
            ..Self::default()
        })
    }

    /// Lets a cancel request reach this server.
    pub fn attach_server(&self, id: ServerId, server: &ServerConn) {
        self.server.set(Some(id));
        self.key.borrow_mut().clone_from(&server.key);
    }

    /// Notes that the client no longer has a server.
    pub fn detach_server(&self) {
        self.server.set(None);
        self.key.borrow_mut().take();
    }
}

/// A connection to the console.
pub struct ConsoleClient {
    pub database: String,
    pub address: String,
    pub about: ClientDetails,
}

/// The details of a client that the console shows.
#[derive(Clone, Debug, Default)]
pub struct ClientDetails {
    /// The authenticated user. The client's server may be logged in as another.
    pub user: String,
    pub port: u16,
    pub application: String,
    pub tls: Option<String>,
    pub since_s: f64,
}

/// The limits of this shard's pool. Each shard gets its share of the configured size.
pub fn pool_limits(database: &DatabaseConfig, user: &str, shard: &ShardState) -> PoolLimits {
    let (size, _) = shard.config().pool_size_for(database, user);
    let size = shard.shards.share_of_limit(size).max(1);
    PoolLimits {
        size,
        warm: 1,
        always: shard.shards.share_of_limit(database.min_pool_size).min(size),
        idle_s: shard.config.borrow().times.server_idle_s,
        full_s: full_pool_wait_s(&shard.config(), database, user),
        login_s: shard.config.borrow().times.connect_timeout().as_secs_f64(),
        ..PoolLimits::default()
    }
}

fn full_pool_wait_s(config: &Config, database: &DatabaseConfig, user: &str) -> f64 {
    match config.query_wait_s_for(database, user) {
        own if own > 0.0 => own,
        _ => config.times.hold_for_s,
    }
}

impl ShardState {
    pub fn new(fresh: &LoadedConfig, shards: Shards<ShardState>, sink: EventSender) -> Rc<Self> {
        let shard = Self::empty(fresh.config.clone(), shards, sink);
        shard.update_nodes(fresh);
        *shard.auth.borrow_mut() = Some(shard.build_authenticator(fresh));
        shard
            .memory
            .set_cap(fresh.config.limits.memory_mb, shard.shards.count());
        shard
    }

    fn empty(config: Config, shards: Shards<ShardState>, sink: EventSender) -> Rc<Self> {
        let first = shards.index() as u64;
        Rc::new(Self {
            targets: RefCell::default(),
            names: RefCell::default(),
            config: RefCell::new(Rc::new(config)),
            topology: RefCell::default(),
            pools: RefCell::default(),
            budget: RefCell::new(RerunBudget::new(KEPT_BY_UNIT, KEPT_IN_ALL)),
            taped: SharedByteCount::default(),
            catalog: RefCell::default(),
            clients: RefCell::default(),
            operators: RefCell::default(),
            term: watch::Sender::new(0),
            serving: watch::Sender::new(None),
            auth: RefCell::default(),
            paused: RefCell::default(),
            draining: Cell::new(false),
            drained: Cell::new(false),
            left: Notify::new(),
            listeners: RefCell::default(),
            moving: TakeoverState::default(),
            shards,
            sink,
            memory: MemoryBudget::default(),
            logins: RefCell::default(),
            holds: RefCell::default(),
            timed: Notify::new(),
            no_primary_since_s: Cell::new(Some(0.0)),
            no_primary_until_s: Cell::new(0.0),
            told_in_recovery: Cell::new(None),
            full: RefCell::default(),
            watches: RefCell::default(),
            next_client: Cell::new(1 + first),
            clock: Clock::new(),
        })
    }

    pub fn now_s(&self) -> f64 {
        self.clock.now_s()
    }

    pub fn config(&self) -> Rc<Config> {
        Rc::clone(&self.config.borrow())
    }

    pub fn next_client_id(&self) -> ClientId {
        let id = self.next_client.get();
        self.next_client.set(id + self.shards.count() as u64);
        ClientId(id)
    }

    /// The memory used for clients, in bytes.
    pub fn memory_used(&self) -> usize {
        let clients = self.clients.borrow().len();
        let of_texts = self.catalog.borrow().memory_bytes();
        let of_units = self.budget.borrow().used_bytes() + self.taped.get();
        self.memory.used_bytes(clients, of_units + of_texts)
    }

    pub fn is_short_of_memory(&self) -> bool {
        self.memory.exceeds_cap(self.memory_used())
    }

    /// Sends an event to a client, if it is still connected.
    pub fn send_event(&self, client: ClientId, event: ClientEvent) {
        if let Some(entry) = self.clients.borrow().get(&client) {
            let _ = entry.events.send(event);
        }
    }

    /// Finds the pool of a user in a database, or creates it. A database with a fixed user has one
    /// pool for all its clients.
    pub fn get_or_create_pool(
        self: &Rc<Self>,
        key: &PoolKey,
        mut credential: Option<Credential>,
    ) -> Option<Rc<ServerPool>> {
        let config = self.config();
        let database = config.database(&key.database)?;
        let mut key = key.clone();
        if let Some(user) = &database.user {
            key.user.clone_from(user);
            // The client's credential is useless for the fixed user.
            credential = None;
        }
        if let Some(found) = self.pools.borrow().get(&key) {
            if credential.is_some() && self.configured_password(&key, &database).is_none() {
                found.set_credential(credential);
            }
            return Some(Rc::clone(found));
        }
        let mut machine = Pool::new(pool_limits(&database, &key.user, self), self.topology.borrow().clone());
        if self.is_paused(&key.database) {
            machine.pause();
        }
        let pool = Rc::new(ServerPool {
            key: key.clone(),
            mode: Cell::new(config.pool_mode_for(&database, &key.user)),
            query_wait_s: Cell::new(config.query_wait_s_for(&database, &key.user)),
            machine: RefCell::new(machine),
            servers: RefCell::default(),
            waiting: RefCell::default(),
            identity: RefCell::new(LoginIdentity {
                user: key.user.clone().into_bytes(),
                database: Vec::new(),
                credential,
                startup: Vec::new(),
            }),
            outdated_since_s: Cell::default(),
            barred: RefCell::default(),
            reported: RefCell::default(),
            was_read_only_role: Mutex::new(true),
            read_only_asked_s: Cell::new(f64::NEG_INFINITY),
            variants: ParameterSets::default(),
            starts: ParameterSets::default(),
            stale_plans: Cell::new(0),
            login_settings: RefCell::default(),
            needs_exact_logins: Cell::new(false),
            tick: Notify::new(),
            wakes_at_s: Cell::new(0.0),
            failure: RefCell::default(),
            in_reserve: Cell::new(false),
            counts: PoolCounters::default(),
            periods: Periods::new(self.now_s()),
            subscribers: Subscribers::default(),
            replay: ReplayState::default(),
        });
        pool.replay.configure(&config, &database, &key.user);
        pool.update_identity(&database, self);
        self.pools.borrow_mut().insert(key, Rc::clone(&pool));
        crate::task::spawn_local(pools::run_timers(Rc::clone(self), Rc::clone(&pool)));
        Some(pool)
    }

    /// Removes an unused pool whose user or database the primary refuses, so that guessed names
    /// can't fill the memory. Other pools stay: their servers are useful, and logins need their
    /// parameters during an outage.
    fn remove_denied_pool(&self, pool: &Rc<ServerPool>) -> bool {
        // Only the table and `run_timers` hold a reference, so no client can still use the pool.
        let is_alone = Rc::strong_count(pool) == 2;
        let machine = pool.machine.borrow();
        let goes = is_alone && machine.is_login_denied() && machine.is_empty();
        if goes {
            self.pools.borrow_mut().remove(&pool.key);
        }
        goes
    }

    /// Applies a topology update to the shard and every pool.
    pub fn on_topology_update(self: &Rc<Self>, news: &TopologyUpdate) {
        let topology = self.build_topology(news);
        let change = self.topology.borrow_mut().apply_update(topology.clone());
        if change == TopologyChange::Ignored {
            return;
        }
        // Signal only a new term or a lost primary, or each change of lag would disconnect
        // replication clients.
        self.term.send_if_modified(|term| {
            std::mem::replace(term, news.term) != news.term || change == TopologyChange::PrimaryGone
        });
        if change == TopologyChange::NewTerm {
            // If the old primary's agent died with it, no update has said that it was gone.
            self.no_primary_until_s.set(self.now_s());
        }
        self.on_primary_changed();
        for pool in self.all_pools() {
            let (_, acts) = pool.machine.borrow_mut().on_topology(topology.clone(), self.now_s());
            pool.apply_actions(self, acts);
        }
    }

    /// The node's address. `None` if it was removed from the configuration.
    pub fn node_endpoint(&self, node: NodeId) -> Option<Endpoint> {
        self.targets.borrow().get(&node).cloned()
    }

    pub fn node_name(&self, node: NodeId) -> String {
        let names = self.names.borrow();
        names.get(node.0 as usize).cloned().unwrap_or_default()
    }

    fn build_authenticator(self: &Rc<Self>, fresh: &LoadedConfig) -> Rc<Authenticator> {
        let shard = Rc::downgrade(self);
        let place = AuthServer {
            now: Box::new(move || shard.upgrade()?.auth_query_server()),
            news: self.serving.subscribe(),
        };
        Rc::new(fresh.build_authenticator(place, self.authenticator().as_deref()))
    }

    /// The node for `auth_query`: the primary, or else a standby, which has the same users.
    fn auth_query_server(&self) -> Option<(NodeId, Endpoint)> {
        let topology = self.topology.borrow();
        let standby = topology.standbys.first().map(|standby| standby.node);
        let node = topology.writable_node().or(standby)?;
        Some((node, self.node_endpoint(node)?))
    }

    pub fn authenticator(&self) -> Option<Rc<Authenticator>> {
        self.auth.borrow().clone()
    }

    fn build_topology(&self, news: &TopologyUpdate) -> Topology {
        let names = self.names.borrow();
        let number = |name: &str| {
            let found = names.iter().position(|known| known == name);
            found.map(|number| NodeId(number as u32))
        };
        Topology {
            life: news.life,
            term: news.term,
            revision: news.revision,
            primary: news.primary.as_deref().and_then(number),
            fenced: news.fenced,
            parting: news.parting,
            standbys: news
                .standbys
                .iter()
                .filter_map(|standby| {
                    Some(Standby {
                        node: number(&standby.node)?,
                        lag_s: standby.lag_s,
                        replayed: standby.lsn(),
                    })
                })
                .collect(),
        }
    }
}
