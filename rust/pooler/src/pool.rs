//! Who serves and who waits: the servers and the queue of one user of one database.
//!
//! Intuition: a pool is a small table of servers and a queue of clients.  Everything that happens
//! to it is an event with a time; the answer is a list of acts for somebody who owns sockets.
//!
//! Rules
//! - strict FIFO among the clients that the same node can serve; the freed server is handed to
//!   the first of them at once;
//! - a server serves one client, and nobody while a cancel for it is under way;
//! - a server that was opened to a primary dies with that primary's term; one that was opened to
//!   a standby lives through its promotion, and is then the first to serve writers;
//! - after each event no client waits that an idle server could serve, but one that servers die of;
//! - nobody is told anything because a server died while nobody used it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::id_map::ByNumber;
use crate::route::{route, Route, Wish};
use crate::topology::{Change, NodeId, Topology};
use early_deaths::Suspect;
use outage_time::Absence;

pub mod admin;
mod connect;
mod early_deaths;
mod outage_time;
mod servers;
mod unreachable_standbys;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ClientId(pub u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ServerId(pub u64);

/// What a pool may do.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Limits {
    /// Servers of one node, at most.
    pub size: usize,
    /// Servers of each node that are kept open while the pool is used, and for `idle_s` after that.
    pub warm: usize,
    /// Those that are kept open, used or not.
    pub always: usize,
    /// Logins to one node at a time.
    pub logins: usize,
    /// Clients that may wait.
    pub waiting: usize,
    /// How long a login may take.
    pub login_s: f64,
    /// Between a failed login and the next, in seconds.  News of the node end it at once.
    pub retry_s: f64,
    /// Who waits while all servers of its node serve others does so for so long at most; its own
    /// deadline is for the time without a server.
    pub full_s: f64,
    /// A client that has waited this long is told so, once.
    pub notice_after_s: f64,
    /// An idle server that is not to be kept open is closed after this long.
    pub idle_s: f64,
}

impl Default for Limits {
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

/// Who queues for a busy server is looked at again after this at the earliest.
const SHORTEST_HOLD_S: f64 = 0.5;
/// Between a standby's refusal of a user or database and the next login there.
const DENIED_RETRY_S: f64 = 1.0;

/// What has to be done.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Act {
    /// The client has the server now; `lag_s` if the data are older than it asked for.
    Grant {
        client: ClientId,
        server: ServerId,
        stale_s: Option<f64>,
    },
    /// Log in to the node; report by `connected` or `closed`.
    Connect { server: ServerId, node: NodeId },
    /// Close the socket at once.  The pool has forgotten the server.
    Close { server: ServerId },
    /// The client's server is gone: see its unit and the table in `hold`.
    Lost { client: ClientId, server: ServerId },
    /// The client has waited to its deadline and left the queue.
    Expired { client: ClientId },
    /// Tell the client that it waits behind this many, who hold all servers.
    Notice { client: ClientId, ahead: usize },
    /// The queue is full.
    Refuse { client: ClientId },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Connecting,
    Idle,
    Busy(ClientId),
    /// Free, and a cancel may still strike.
    Shielded,
}

#[derive(Debug)]
struct Server {
    node: NodeId,
    state: State,
    /// The term in which the node was primary for this session; `None` for a standby's.
    primary_in: Option<u64>,
    cancels: u32,
    closing: bool,
    idle_since_s: f64,
}

#[derive(Debug)]
struct Waiter {
    client: ClientId,
    wish: Wish,
    since_s: f64,
    /// So long it may be without a node that serves, and until when that is.
    hold_s: f64,
    deadline_s: f64,
    look_at_s: f64,
    noticed: bool,
}

impl Waiter {
    /// Whether it has waited enough.  `queues`: for one of the servers that serve others.
    fn is_over(&mut self, queues: bool, full_s: f64, now_s: f64) -> bool {
        let full_at_s = self.since_s + full_s;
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

/// See the module.
#[derive(Debug)]
pub struct Pool {
    limits: Limits,
    topology: Topology,
    servers: ByNumber<ServerId, Server>,
    /// How many of them each node has; asked for each client that has to wait.
    counts: BTreeMap<NodeId, usize>,
    /// The last one back is the first to go: its caches are warm.
    idle: BTreeMap<NodeId, Vec<ServerId>>,
    queue: VecDeque<Waiter>,
    retry_at_s: BTreeMap<NodeId, f64>,
    /// Standbys that take no more logins, or none: see `reached`.
    cut_off: BTreeSet<NodeId>,
    /// Nodes where another pool needed a server's place: see `give_up`.
    gave_way: BTreeSet<NodeId>,
    /// The primary will have none of our user or database: see `denied`.
    unwelcome: bool,
    absence: Absence,
    suspect: Option<Suspect>,
    paused: bool,
    /// When a client last had a server or waited for one; `None`: the pool is new.
    used_at_s: Option<f64>,
    next_server: u64,
    turn: usize,
}

impl Pool {
    pub fn new(limits: Limits, topology: Topology) -> Self {
        Self {
            limits,
            topology,
            servers: ByNumber::default(),
            counts: BTreeMap::new(),
            idle: BTreeMap::new(),
            queue: VecDeque::new(),
            retry_at_s: BTreeMap::new(),
            cut_off: BTreeSet::new(),
            gave_way: BTreeSet::new(),
            unwelcome: false,
            absence: Absence::default(),
            suspect: None,
            paused: false,
            used_at_s: None,
            next_server: 0,
            turn: 0,
        }
    }

    /// A client wants a server and waits for it: until `deadline_s` if there is none to wait for,
    /// as long as `full_s` if they serve others.
    pub fn checkout(
        &mut self,
        client: ClientId,
        wish: Wish,
        now_s: f64,
        deadline_s: f64,
    ) -> Vec<Act> {
        match self.grant(client, &wish) {
            Some(act) => vec![act],
            None => self.wait(client, wish, now_s, deadline_s),
        }
    }

    /// A client to which nothing could be granted: see `checkout`.
    pub fn wait(&mut self, client: ClientId, wish: Wish, now_s: f64, deadline_s: f64) -> Vec<Act> {
        let mut acts = Vec::new();
        self.used_at_s = Some(now_s);
        self.gave_way.clear();
        if self.queue.len() >= self.limits.waiting {
            acts.push(Act::Refuse { client });
            return acts;
        }
        let may_open = self.may_open_for(&wish);
        // Who is not to be held at all waits for a login like everybody else.
        let is_known = self.route(&wish, 0).node().is_some();
        let patience_s = if is_known { self.limits.login_s } else { 0.0 };
        self.queue.push_back(Waiter {
            client,
            wish,
            since_s: now_s,
            hold_s: deadline_s - now_s,
            deadline_s: deadline_s.max(now_s + patience_s),
            look_at_s: deadline_s.min(now_s + self.limits.full_s),
            noticed: false,
        });
        // Those before it have what can be opened for them, or will when it may be.
        if may_open {
            self.open(now_s, &mut acts);
        }
        acts
    }

    /// A client that waits has gone.
    pub fn leave(&mut self, client: ClientId) {
        self.queue.retain(|waiter| waiter.client != client);
    }

    /// A client gives its server back: no reply is owed, no transaction open, nothing pinned.
    pub fn checkin(&mut self, server: ServerId, now_s: f64) -> Vec<Act> {
        let mut acts = Vec::new();
        let Some(found) = self.servers.get_mut(&server) else {
            return acts;
        };
        if !matches!(found.state, State::Busy(_)) {
            return acts;
        }
        found.state = State::Shielded;
        self.used_at_s = Some(now_s);
        self.gave_way.clear();
        self.rest(server, now_s, &mut acts);
        acts
    }

    /// A login is done.
    pub fn connected(&mut self, server: ServerId, now_s: f64) -> Vec<Act> {
        let mut acts = Vec::new();
        let Some(found) = self.servers.get(&server) else {
            return acts;
        };
        if found.state != State::Connecting {
            return acts;
        }
        self.unwelcome = false;
        self.cut_off.remove(&found.node);
        self.rest(server, now_s, &mut acts);
        self.open(now_s, &mut acts);
        acts
    }

    /// A login failed, or a socket was closed by its server or by the network.
    pub fn closed(&mut self, server: ServerId, now_s: f64) -> Vec<Act> {
        let mut acts = Vec::new();
        let Some(gone) = self.forget(server) else {
            return acts;
        };
        match gone.state {
            State::Busy(client) => acts.push(Act::Lost { client, server }),
            State::Connecting => self.on_login_failed(gone.node, now_s, &mut acts),
            State::Idle | State::Shielded => (),
        }
        self.open(now_s, &mut acts);
        acts
    }

    /// A login failed, and will fail again: the server knows no such user or database.
    ///
    /// From then on the primary is asked only for somebody who waits: nothing is kept warm that
    /// may never be, and each failure costs the server a process and a line in its log.  A
    /// standby may not have heard yet of what the primary knows, so it is asked again, seldom.
    pub fn denied(&mut self, server: ServerId, now_s: f64) -> Vec<Act> {
        let Some(node) = self.servers.get(&server).map(|found| found.node) else {
            return Vec::new();
        };
        let is_primarys = self.topology.writable() == Some(node);
        self.unwelcome |= is_primarys;
        let acts = self.closed(server, now_s);
        if !is_primarys {
            self.retry_at_s.insert(node, now_s + DENIED_RETRY_S);
        }
        acts
    }

    /// Whether `denied` was the last that the primary said.
    pub fn is_unwelcome(&self) -> bool {
        self.unwelcome
    }

    /// Whether a client waits in vain: only the primary could serve it, which lets its user in no
    /// more, and none of the sessions from before is left there.
    pub fn waits_in_vain(&self, client: ClientId) -> bool {
        let is_it = |waiter: &&Waiter| waiter.client == client;
        let waiter = self.queue.iter().find(is_it);
        let needs_primary = waiter.is_some_and(|waiter| !waiter.wish.may_read_elsewhere());
        let primary = self.topology.writable();
        let serves = |server: &Server| {
            Some(server.node) == primary && server.state != State::Connecting && !server.closing
        };
        self.unwelcome && needs_primary && !self.servers.values().any(serves)
    }

    /// News of the cluster.  BEFORE anything else is done with the acts, the `Close` among them
    /// must be: a session of an old term may still answer.
    pub fn on_topology(&mut self, news: Topology, now_s: f64) -> (Change, Vec<Act>) {
        let change = self.topology.accept(news);
        let mut acts = Vec::new();
        if change != Change::Ignored {
            self.retry_at_s.clear();
            self.suspect = None;
            // Another primary may know the user and the database.
            self.unwelcome &= change != Change::NewTerm;
            self.cut_off.retain(|node| self.topology.is_standby(*node));
            self.close_void(&mut acts);
            self.serve(&mut acts);
            self.open(now_s, &mut acts);
        }
        (change, acts)
    }

    /// A session turned out to be in recovery: its `in_hot_standby` says so, or
    /// `pg_is_in_recovery()` does.  A refused write (25006) alone is no proof, for a read-only
    /// transaction of a client's own gets the same.
    ///
    /// If it was opened to the supposed primary, everybody is held until there are news, and it
    /// is closed when it is given back.
    pub fn on_found_in_recovery(&mut self, server: ServerId) -> bool {
        match self.servers.get_mut(&server) {
            Some(Server {
                primary_in: Some(term),
                closing,
                ..
            }) => {
                *closing = true;
                self.topology.doubt(*term)
            }
            _ => false,
        }
    }

    /// A cancel for this server's client is about to be sent.  The server to send it to is still
    /// that client's: `false` means that it no longer is, and that nothing may be sent.
    pub fn cancel_begins(&mut self, server: ServerId, of: ClientId) -> bool {
        match self.servers.get_mut(&server) {
            Some(found) if found.state == State::Busy(of) => {
                found.cancels += 1;
                true
            }
            _ => false,
        }
    }

    /// The server closed the connection that the cancel came by: it has struck, or never will.
    pub fn cancel_ends(&mut self, server: ServerId, now_s: f64) -> Vec<Act> {
        let mut acts = Vec::new();
        let Some(found) = self.servers.get_mut(&server) else {
            return acts;
        };
        found.cancels = found.cancels.saturating_sub(1);
        if found.state == State::Shielded {
            self.rest(server, now_s, &mut acts);
            self.open(now_s, &mut acts);
        }
        acts
    }

    /// The server serves its client and nobody else: a cancel may strike it yet (to be called
    /// before `cancel_ends`), or it has statements that nobody can use any more.
    pub fn close_after(&mut self, server: ServerId) {
        if let Some(found) = self.servers.get_mut(&server) {
            found.closing = true;
        }
    }

    /// Grant nothing more; what is granted runs to its end.
    pub fn pause(&mut self) {
        self.paused = true;
    }

    pub fn resume(&mut self, now_s: f64) -> Vec<Act> {
        self.paused = false;
        let mut acts = Vec::new();
        self.serve(&mut acts);
        self.open(now_s, &mut acts);
        acts
    }

    /// Close every server: the idle at once, the others when they are given back.
    pub fn reconnect(&mut self, now_s: f64) -> Vec<Act> {
        let mut acts = Vec::new();
        for server in self.sorted(|found| !matches!(found.state, State::Busy(_))) {
            self.drop_server(server, &mut acts);
        }
        self.servers
            .values_mut()
            .for_each(|found| found.closing = true);
        self.open(now_s, &mut acts);
        acts
    }

    /// Time has passed.
    pub fn tick(&mut self, now_s: f64) -> Vec<Act> {
        let mut acts = Vec::new();
        let (topology, cut_off) = (&self.topology, &self.cut_off);
        let (turn, full_s) = (self.turn, self.limits.full_s);
        let open: BTreeSet<NodeId> = self
            .servers
            .values()
            .filter(|server| server.state != State::Connecting)
            .map(|server| server.node)
            .collect();
        self.queue.retain_mut(|waiter| {
            let node = route(topology, &waiter.wish, cut_off, turn).node();
            let queues = node.is_some_and(|node| open.contains(&node));
            let is_over = waiter.is_over(queues, full_s, now_s);
            if is_over {
                acts.push(Act::Expired {
                    client: waiter.client,
                });
            }
            !is_over
        });
        for (ahead, waiter) in self.queue.iter_mut().enumerate() {
            if !waiter.noticed && now_s >= waiter.since_s + self.limits.notice_after_s {
                waiter.noticed = true;
                acts.push(Act::Notice {
                    client: waiter.client,
                    ahead,
                });
            }
        }
        self.end_rest(now_s, &mut acts);
        self.close_unused(now_s, &mut acts);
        self.open(now_s, &mut acts);
        acts
    }

    /// When `tick` has something to do again; `None`: only an event can change anything.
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
        let unused = self.idle.keys().filter_map(|node| self.unused_at_s(*node));
        waits
            .chain(self.retry_at_s.values().copied())
            .chain(unused)
            .chain(self.rests_until_s())
            .reduce(f64::min)
    }

    pub fn topology(&self) -> &Topology {
        &self.topology
    }

    /// Clients that wait.
    pub fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// The server is free of its client: to the idle ones, and to the first who waits for it.
    fn rest(&mut self, server: ServerId, now_s: f64, acts: &mut Vec<Act>) {
        let Some(found) = self.servers.get_mut(&server) else {
            return;
        };
        found.idle_since_s = now_s;
        if found.cancels > 0 {
            found.state = State::Shielded;
            return;
        }
        if found.closing {
            self.drop_server(server, acts);
            self.open(now_s, acts);
            return;
        }
        found.state = State::Idle;
        self.idle.entry(found.node).or_default().push(server);
        // Nobody who waits could be served by the others.
        self.serve_some(1, acts);
    }

    /// Hand idle servers to those who wait, in their order.
    fn serve(&mut self, acts: &mut Vec<Act>) {
        self.serve_some(usize::MAX, acts);
    }

    /// At most so many.  Held clients are thousands, and an idle standby is of no use to them: who
    /// stays in the queue is only looked at.
    fn serve_some(&mut self, mut most: usize, acts: &mut Vec<Act>) {
        let mut at = 0;
        while at < self.queue.len() && most > 0 && self.idle.values().any(|idle| !idle.is_empty()) {
            let (client, wish) = (self.queue[at].client, self.queue[at].wish);
            if let Some(act) = self.grant(client, &wish) {
                self.queue.remove(at);
                acts.push(act);
                most -= 1;
            } else {
                at += 1;
            }
        }
    }

    /// A server that is free now.  Nobody who waits could be served by it, so there is nobody whom
    /// the client could overtake.
    pub fn grant(&mut self, client: ClientId, wish: &Wish) -> Option<Act> {
        if self.paused || self.rests(client) {
            return None;
        }
        // A reader takes the next standby that has a server free, not only the next standby.
        let turns = self.topology.standbys.len().max(1);
        let mut idle_at = |chosen: Route| {
            let server = self.idle.get_mut(&chosen.node()?)?.pop()?;
            Some((chosen, server))
        };
        // Sessions that are open at a standby are good, whether or not more can be opened there.
        let ways = [&BTreeSet::new(), &self.cut_off];
        let (chosen, server) = ways.into_iter().find_map(|cut_off| {
            (0..turns).find_map(|step| {
                let turn = self.turn.wrapping_add(step);
                idle_at(route(&self.topology, wish, cut_off, turn))
            })
        })?;
        self.turn = self.turn.wrapping_add(1);
        self.servers.get_mut(&server)?.state = State::Busy(client);
        let stale_s = match chosen {
            Route::ServeStale { lag_s, .. } => Some(lag_s),
            Route::Serve(_) | Route::Hold => None,
        };
        Some(Act::Grant {
            client,
            server,
            stale_s,
        })
    }
}
