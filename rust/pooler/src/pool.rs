//! The servers and the wait queue of one user in one database.
//!
//! A pool is a state machine. Each method takes an event and its time, and returns actions for the
//! caller, which owns the sockets.
//!
//! Rules
//! - Clients that the same node can serve are served in strict FIFO order. A freed server goes to
//!   the first of them at once. Only a transaction that has lost its server jumps the queue.
//!   Background workers are in that order only among themselves (see `workers`).
//! - A server serves one client at a time, and no new client while a cancel request for it is in
//!   flight.
//! - A server that was opened to a primary is closed when that primary's term ends. A server that
//!   was opened to a standby survives its promotion, and is then the first to serve writers.
//! - After each event, no client waits that an idle server could serve. The exceptions are a
//!   client whose servers keep dying (see `login_backoff`), and workers at their limit.
//! - No client gets an error because an idle server died.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::id_map::IdMap;
use crate::route::{RouteOptions, choose_route};
use crate::topology::{NodeId, Topology, TopologyChange};
use login_backoff::BackoffClient;
use outage_time::OutageTime;
use workers::WorkerShare;

pub mod admin;
mod connect;
mod grant;
mod login_backoff;
mod outage_time;
mod servers;
mod unreachable_standbys;
mod workers;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ClientId(pub u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ServerId(pub u64);

/// The limits of a pool.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct PoolLimits {
    /// The maximum number of servers for each node, without the spare ones (see `workers`).
    pub size: usize,
    /// Servers for each node that stay open while the pool is in use, and for `idle_s` afterwards.
    pub warm: usize,
    /// Servers for each node that stay open even if the pool is unused.
    pub always: usize,
    /// The maximum number of concurrent logins to one node.
    pub logins: usize,
    /// The maximum length of the queue.
    pub waiting: usize,
    /// How long a login may take.
    pub login_s: f64,
    /// Seconds between a failed login and the next attempt. A topology update ends the pause at
    /// once.
    pub retry_s: f64,
    /// How long a client may wait while all servers of its node are busy. The client's own deadline
    /// applies only while there is no server at all.
    pub full_s: f64,
    /// A client that has waited this long gets one notice.
    pub notice_after_s: f64,
    /// An idle server beyond `warm` and `always` is closed after this many seconds.
    pub idle_s: f64,
}

impl Default for PoolLimits {
    fn default() -> Self {
        Self {
            size: 20,
            warm: 2,
            always: 0,
            logins: 4,
            waiting: 10_000,
            login_s: 0.0,
            retry_s: 0.1,
            full_s: f64::INFINITY,
            notice_after_s: 5.0,
            idle_s: 600.0,
        }
    }
}

/// The shortest interval at which a client that waits for a busy server is checked again.
const SHORTEST_HOLD_S: f64 = 0.5;
/// The pause before the next login to a standby that has refused the user or database.
const DENIED_RETRY_S: f64 = 1.0;

/// An action that the caller must carry out.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum PoolAction {
    /// Give the server to the client. `stale_s` is the lag, if the data are older than the client
    /// asked for.
    Grant {
        client: ClientId,
        server: ServerId,
        stale_s: Option<f64>,
    },
    /// Log in to the node, then call `on_connected` or `on_closed`.
    Connect { server: ServerId, node: NodeId },
    /// Close the socket at once.  The pool has forgotten the server.
    Close { server: ServerId },
    /// The client's server is gone. The table in `hold` says what follows.
    Lost { client: ClientId, server: ServerId },
    /// The client has reached its deadline, and has left the queue.
    Expired { client: ClientId },
    /// Tell the client that it is still waiting, and how many clients are ahead of it.
    Notice { client: ClientId, ahead: usize },
    /// Refuse the client, because the queue is full.
    Refuse { client: ClientId },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ServerState {
    Connecting,
    Idle,
    Busy(ClientId),
    /// Free, but reserved until a cancel request in flight has arrived.
    Shielded,
}

#[derive(Debug)]
struct PooledServer {
    node: NodeId,
    state: ServerState,
    /// The term in which the node was the primary for this server. `None` on a standby.
    primary_in: Option<u64>,
    cancels: u32,
    closing: bool,
    idle_since_s: f64,
    /// When its current client asked for a server.
    asked_s: f64,
}

#[derive(Debug)]
struct Waiter {
    client: ClientId,
    routing: RouteOptions,
    since_s: f64,
    /// How long the client may wait while no node serves it. `deadline_s` is the end of that time.
    hold_s: f64,
    deadline_s: f64,
    look_at_s: f64,
    noticed: bool,
}

impl Waiter {
    /// Updates the client's timers, and returns whether its wait has expired. `queues`: its node
    /// has servers, and they are busy.
    fn check_expired(&mut self, queues: bool, full_s: f64, workers: &WorkerShare, now_s: f64) -> bool {
        let full_at_s = workers.wait_counts_from_s(self.routing.is_worker, self.since_s) + full_s;
        if queues {
            self.deadline_s = now_s + self.hold_s.max(SHORTEST_HOLD_S);
            self.look_at_s = self.deadline_s.min(full_at_s);
            now_s >= full_at_s
        } else {
            self.look_at_s = self.deadline_s;
            now_s >= self.deadline_s
        }
    }
}

/// The pool's state machine.
#[derive(Debug)]
pub struct Pool {
    limits: PoolLimits,
    topology: Topology,
    servers: IdMap<ServerId, PooledServer>,
    /// The number of servers for each node. Cached, because it is needed for each client that
    /// waits.
    counts: BTreeMap<NodeId, usize>,
    /// Idle servers, used last in, first out: the most recent one has warm caches.
    idle: BTreeMap<NodeId, Vec<ServerId>>,
    queue: VecDeque<Waiter>,
    retry_at_s: BTreeMap<NodeId, f64>,
    /// Standbys where the last login failed (see `unreachable_standbys`).
    cut_off: BTreeSet<NodeId>,
    /// Nodes where this pool gave up a server for another pool (see `evict_server`).
    gave_way: BTreeSet<NodeId>,
    /// The primary refuses this pool's user or database (see `on_login_denied`).
    unwelcome: bool,
    absence: OutageTime,
    suspect: Option<BackoffClient>,
    workers: WorkerShare,
    /// False only if no worker is in the queue. It saves a search of the queue at each checkin.
    may_workers_wait: bool,
    paused: bool,
    /// When a client last had a server or waited for one. `None` for a new pool.
    used_at_s: Option<f64>,
    next_server: u64,
    turn: usize,
}

impl Pool {
    pub fn new(limits: PoolLimits, topology: Topology) -> Self {
        Self {
            limits,
            topology,
            servers: IdMap::default(),
            counts: BTreeMap::new(),
            idle: BTreeMap::new(),
            queue: VecDeque::new(),
            retry_at_s: BTreeMap::new(),
            cut_off: BTreeSet::new(),
            gave_way: BTreeSet::new(),
            unwelcome: false,
            absence: OutageTime::default(),
            suspect: None,
            workers: WorkerShare::default(),
            may_workers_wait: false,
            paused: false,
            used_at_s: None,
            next_server: 0,
            turn: 0,
        }
    }

    /// Grants the client a server, or queues it. It waits until `deadline_s` if no server exists,
    /// and for up to `full_pool_wait_s` if all are busy.
    pub fn checkout(
        &mut self,
        client: ClientId,
        routing: RouteOptions,
        now_s: f64,
        deadline_s: f64,
    ) -> Vec<PoolAction> {
        match self.grant_server(client, &routing, now_s) {
            Some(act) => vec![act],
            None => self.enqueue_client(client, routing, now_s, deadline_s),
        }
    }

    /// Queues a client for which `grant_server` has found no server.
    pub fn enqueue_client(
        &mut self,
        client: ClientId,
        routing: RouteOptions,
        now_s: f64,
        deadline_s: f64,
    ) -> Vec<PoolAction> {
        let mut acts = Vec::new();
        self.used_at_s = Some(now_s);
        self.gave_way.clear();
        if self.queue.len() >= self.limits.waiting {
            acts.push(PoolAction::Refuse { client });
            return acts;
        }
        let may_open = self.may_open_for(&routing);
        // Even a client with a hold time of zero waits for a login to finish.
        let is_known = self.choose_route(&routing, 0).node().is_some();
        let patience_s = if is_known { self.limits.login_s } else { 0.0 };
        self.may_workers_wait |= routing.is_worker;
        self.queue.push_back(Waiter {
            client,
            routing,
            since_s: now_s,
            hold_s: deadline_s - now_s,
            deadline_s: deadline_s.max(now_s + patience_s),
            look_at_s: deadline_s.min(now_s + self.limits.full_s),
            noticed: false,
        });
        // If the nodes are full, the clients ahead have already caused every possible login.
        if may_open {
            self.open_needed_servers(now_s, &mut acts);
        }
        acts
    }

    /// Removes a client from the queue.
    pub fn dequeue_client(&mut self, client: ClientId) {
        self.queue.retain(|waiter| waiter.client != client);
    }

    /// Takes a server back. It must have no outstanding reply, no open transaction and no pin.
    pub fn checkin(&mut self, server: ServerId, now_s: f64) -> Vec<PoolAction> {
        let mut acts = Vec::new();
        let Some(found) = self.servers.get_mut(&server) else {
            return acts;
        };
        if !matches!(found.state, ServerState::Busy(_)) {
            return acts;
        }
        found.state = ServerState::Shielded;
        self.used_at_s = Some(now_s);
        self.gave_way.clear();
        let was_workers = self.workers.on_released(server);
        if !was_workers {
            self.workers.on_page_done(found.asked_s, now_s, self.limits.size);
        }
        self.make_idle(server, now_s, &mut acts);
        // The room for workers may have changed, and with it the number of spare servers.
        if !self.queue.is_empty() && (was_workers || self.workers.holds_servers()) {
            self.serve_waiters(now_s, &mut acts);
            self.open_needed_servers(now_s, &mut acts);
        }
        acts
    }

    /// Handles a successful login.
    pub fn on_connected(&mut self, server: ServerId, now_s: f64) -> Vec<PoolAction> {
        let mut acts = Vec::new();
        let Some(found) = self.servers.get(&server) else {
            return acts;
        };
        if found.state != ServerState::Connecting {
            return acts;
        }
        self.unwelcome = false;
        self.cut_off.remove(&found.node);
        self.make_idle(server, now_s, &mut acts);
        self.open_needed_servers(now_s, &mut acts);
        acts
    }

    /// Handles a failed login, or a socket that the server or the network has closed.
    pub fn on_closed(&mut self, server: ServerId, now_s: f64) -> Vec<PoolAction> {
        let mut acts = Vec::new();
        let Some(gone) = self.remove_server(server) else {
            return acts;
        };
        match gone.state {
            ServerState::Busy(client) => {
                acts.push(PoolAction::Lost { client, server });
                self.serve_waiters(now_s, &mut acts);
            }
            ServerState::Connecting => self.on_login_failed(gone.node, now_s, &mut acts),
            ServerState::Idle | ServerState::Shielded => (),
        }
        self.open_needed_servers(now_s, &mut acts);
        acts
    }

    /// Handles a login that will fail again, because the server does not know the user or database.
    ///
    /// From then on, the pool logs in to the primary only for a waiting client, and keeps no server
    /// warm. Each failure costs Postgres a process and a log line. A standby may merely lag behind
    /// the primary, so it is tried again, at a low rate.
    pub fn on_login_denied(&mut self, server: ServerId, now_s: f64) -> Vec<PoolAction> {
        let Some(node) = self.servers.get(&server).map(|found| found.node) else {
            return Vec::new();
        };
        let is_primarys = self.topology.writable_node() == Some(node);
        self.unwelcome |= is_primarys;
        let acts = self.on_closed(server, now_s);
        if !is_primarys {
            self.retry_at_s.insert(node, now_s + DENIED_RETRY_S);
        }
        acts
    }

    /// Whether the primary has denied the last login.
    pub fn is_login_denied(&self) -> bool {
        self.unwelcome
    }

    /// Whether a client's wait is hopeless: it needs the primary, the primary refuses its user, and
    /// the pool has no older server there.
    pub fn is_wait_hopeless(&self, client: ClientId) -> bool {
        let is_it = |waiter: &&Waiter| waiter.client == client;
        let waiter = self.queue.iter().find(is_it);
        let needs_primary = waiter.is_some_and(|waiter| !waiter.routing.may_use_standby());
        let primary = self.topology.writable_node();
        let serves = |server: &PooledServer| {
            Some(server.node) == primary && server.state != ServerState::Connecting && !server.closing
        };
        self.unwelcome && needs_primary && !self.servers.values().any(serves)
    }

    /// Applies a topology update. The caller MUST carry out the `Close` actions first, because a
    /// server of an old term may still answer.
    pub fn on_topology(&mut self, news: Topology, now_s: f64) -> (TopologyChange, Vec<PoolAction>) {
        let change = self.topology.apply_update(news);
        let mut acts = Vec::new();
        if change != TopologyChange::Ignored {
            self.retry_at_s.clear();
            self.suspect = None;
            // Another primary may know the user and the database.
            self.unwelcome &= change != TopologyChange::NewTerm;
            self.cut_off.retain(|node| self.topology.is_standby(*node));
            self.close_wrong_role(&mut acts);
            self.serve_waiters(now_s, &mut acts);
            self.open_needed_servers(now_s, &mut acts);
        }
        (change, acts)
    }

    /// Handles a server that turned out to be in recovery, by `in_hot_standby` or
    /// `pg_is_in_recovery()`. A refused write (25006) alone is no proof: a client's own read-only
    /// transaction gets the same error.
    ///
    /// If the server was opened to the supposed primary, clients are held until the next topology
    /// update, and the server is closed at its checkin.
    pub fn on_found_in_recovery(&mut self, server: ServerId) -> bool {
        match self.servers.get_mut(&server) {
            Some(PooledServer {
                primary_in: Some(term),
                closing,
                ..
            }) => {
                *closing = true;
                self.topology.mark_primary_unusable(*term)
            }
            _ => false,
        }
    }

    /// Notes that a cancel request for this server is about to be sent. Returns `false` if the
    /// server no longer belongs to that client: then the request must not be sent.
    pub fn on_cancel_begin(&mut self, server: ServerId, of: ClientId) -> bool {
        match self.servers.get_mut(&server) {
            Some(found) if found.state == ServerState::Busy(of) => {
                found.cancels += 1;
                true
            }
            _ => false,
        }
    }

    /// Notes that Postgres has closed the cancel request's connection. The request can have no
    /// further effect.
    pub fn on_cancel_end(&mut self, server: ServerId, now_s: f64) -> Vec<PoolAction> {
        let mut acts = Vec::new();
        let Some(found) = self.servers.get_mut(&server) else {
            return acts;
        };
        found.cancels = found.cancels.saturating_sub(1);
        if found.state == ServerState::Shielded {
            self.make_idle(server, now_s, &mut acts);
            self.open_needed_servers(now_s, &mut acts);
        }
        acts
    }

    /// Closes the server at its checkin instead of reusing it. Use it if a cancel request may still
    /// arrive (call it before `on_cancel_end`), or if the server has leaked prepared statements.
    pub fn close_at_checkin(&mut self, server: ServerId) {
        if let Some(found) = self.servers.get_mut(&server) {
            found.closing = true;
        }
    }

    /// Stops granting servers. Clients keep the servers that they have.
    pub fn pause(&mut self) {
        self.paused = true;
    }

    pub fn resume(&mut self, now_s: f64) -> Vec<PoolAction> {
        self.paused = false;
        let mut acts = Vec::new();
        self.serve_waiters(now_s, &mut acts);
        self.open_needed_servers(now_s, &mut acts);
        acts
    }

    /// Closes every server: idle ones at once, and busy ones at their checkin.
    pub fn reconnect(&mut self, now_s: f64) -> Vec<PoolAction> {
        let mut acts = Vec::new();
        for server in self.find_servers(|found| !matches!(found.state, ServerState::Busy(_))) {
            self.drop_server(server, &mut acts);
        }
        self.servers.values_mut().for_each(|found| found.closing = true);
        self.open_needed_servers(now_s, &mut acts);
        acts
    }

    /// Handles the timers: expired waits, notices, unused servers and login retries.
    pub fn tick(&mut self, now_s: f64) -> Vec<PoolAction> {
        let mut acts = Vec::new();
        self.workers.tick(now_s, self.limits.size);
        self.may_workers_wait = self.queue.iter().any(|waiter| waiter.routing.is_worker);
        self.serve_waiters(now_s, &mut acts);
        let (topology, cut_off) = (&self.topology, &self.cut_off);
        let (turn, full_s) = (self.turn, self.limits.full_s);
        let open: BTreeSet<NodeId> = self
            .servers
            .values()
            .filter(|server| server.state != ServerState::Connecting)
            .map(|server| server.node)
            .collect();
        self.queue.retain_mut(|waiter| {
            let node = choose_route(topology, &waiter.routing, cut_off, turn).node();
            let queues = node.is_some_and(|node| open.contains(&node));
            let is_over = waiter.check_expired(queues, full_s, &self.workers, now_s);
            if is_over {
                acts.push(PoolAction::Expired { client: waiter.client });
            }
            !is_over
        });
        for (ahead, waiter) in self.queue.iter_mut().enumerate() {
            if !waiter.noticed && now_s >= waiter.since_s + self.limits.notice_after_s {
                waiter.noticed = true;
                acts.push(PoolAction::Notice {
                    client: waiter.client,
                    ahead,
                });
            }
        }
        self.end_backoff(now_s, &mut acts);
        self.close_unused(now_s, &mut acts);
        self.open_needed_servers(now_s, &mut acts);
        acts
    }

    /// When to call `tick` next. `None`: no timer is running.
    pub fn next_tick_s(&self) -> Option<f64> {
        let notice_after_s = self.limits.notice_after_s;
        let waits = self.queue.iter().map(|waiter| {
            let notice_s = waiter.since_s + notice_after_s;
            if waiter.noticed {
                waiter.look_at_s
            } else {
                waiter.look_at_s.min(notice_s)
            }
        });
        let unused = self.idle.keys().filter_map(|node| self.idle_timeout_at_s(*node));
        waits
            .chain(self.retry_at_s.values().copied())
            .chain(unused)
            .chain(self.backoff_until_s())
            .chain(self.workers.next_tick_s())
            .reduce(f64::min)
    }

    pub fn topology(&self) -> &Topology {
        &self.topology
    }

    /// The number of waiting clients.
    pub fn waiting_count(&self) -> usize {
        self.queue.len()
    }
}
