//! The proxy's I/O: sockets, TLS and timers around the `pooler` crate.
//!
//! A *shard* is one thread with its own clients and pools. The `pooler` crate defines the other
//! terms.
//!
//! # Layout, from the top down: a module uses only those below it
//!
//! - [`Proxy`]: starts, controls and stops the shards
//! - `listen_sockets`: opens the sockets; `shard`: serves a connection; `timeouts`, `liveness`:
//!   periodic checks
//! - `console`: the admin console; `replication`: replication clients
//! - `relay`: relays one client's messages; `client_reader`: buffers its input
//! - `recovery`: replaces a lost server within a transaction, with `recorder` and `replay_state`
//! - `cancel`: cancel requests; `prepared`: prepared statements; `stats_snapshot`: the current
//!   state
//! - `notify_connection`: the shared LISTEN connection of a pool; [`probe`]: a trial login
//! - `shard_state`: a shard's shared state; carries out the actions of `pooler::pool` and of
//!   operators
//! - its parts: `authenticator`, `auth_query`, `notify_subscribers`, `notify_queue`,
//!   `acceptor`, `takeover`, `memory`, `activity`, `server_parameters`; and for all shards
//!   [`commands`], `client_counts` and `pending_logins`
//! - `login`: authenticates a client; `loaded_config`: the configuration with its files
//! - `server`: a connection to Postgres; `login_backoff`: its login timeout; `net`, `tls`, `users`
//! - [`stats`], `error_counts`, [`events`]: what the proxy reports; [`config`]: its configuration

#![deny(unsafe_code)]

mod acceptor;
mod activity;
mod auth_query;
mod authenticator;
mod cancel;
mod client_counts;
mod client_event;
mod client_holds;
mod client_reader;
mod clock;
pub mod commands;
pub mod config;
mod console;
mod error_counts;
pub mod events;
mod inbox;
mod library_health;
mod listen_sockets;
mod liveness;
mod loaded_config;
mod login;
mod login_backoff;
mod login_refusal;
mod memory;
mod net;
mod notify_connection;
mod notify_queue;
mod notify_subscribers;
mod pending_logins;
mod prepared;
pub mod probe;
mod recorder;
mod recovery;
mod relay;
mod replay_state;
mod replication;
mod server;
mod server_parameters;
mod session_baseline;
mod set_queries;
mod shard;
mod shard_state;
mod start_error;
pub mod stats;
mod stats_periods;
mod stats_snapshot;
mod takeover;
mod task;
mod text_file;
mod timeouts;
mod tls;
mod users;

use std::collections::HashSet;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use flightmode_wire::startup::CancelKey;
use tokio::runtime::{LocalOptions, LocalRuntime};
use tokio::sync::mpsc;

use commands::{AdminCommand, CommandOutcome, ShardMessage, Shards};
use config::{Config, TopologyUpdate};
use events::{EventSender, ProxyEvent};
use listen_sockets::BoundSocket;
use loaded_config::LoadedConfig;
use probe::{Probe, ProbeLogin};
pub use relay::check_state as check_parcel;
use relay::unpack_client;
use shard_state::ShardState;
pub use start_error::StartError;
use stats::Stats;
pub use takeover::PackedClient;
use takeover::PackedClientQueue;

/// The time after the grace period, for clients to receive their error and for their statements to
/// be cancelled.
const FAREWELLS: Duration = Duration::from_secs(8);
/// How often `begin_drain` checks whether clients are left.
const LOOK: Duration = Duration::from_millis(20);

/// A running proxy.  It is stopped when it is dropped.
pub struct Proxy {
    shards: Shards<ShardState>,
    threads: Vec<JoinHandle<()>>,
    happened: events::EventReceiver,
    mock_key: [u8; 32],
    parcels: PackedClientQueue,
    next: AtomicUsize,
}

impl Proxy {
    /// Starts the proxy. `sockets` are already listening, inherited from systemd or from an old
    /// proxy; their addresses are not opened again. Fails if it can't listen, or if a configured
    /// file is invalid.
    pub fn start(config: &Config, sockets: Vec<OwnedFd>) -> Result<Self, StartError> {
        let mut mock_key = [0; 32];
        server::fill_random(&mut mock_key);
        let fresh = Arc::new(LoadedConfig::load(config, mock_key)?);
        let opened = listen_sockets::open_sockets(config, sockets)?;
        let (inboxes, outboxes): (Vec<_>, Vec<_>) = opened.iter().map(|_| mpsc::unbounded_channel()).unzip();
        let shards = Shards::new(inboxes);
        let mut known = HashSet::new();
        for socket in opened.iter().flatten() {
            // Keep one copy of a shared socket, or each takeover would multiply the copies.
            if socket.inode().is_some_and(|inode| !known.insert(inode)) {
                continue;
            }
            let copy = socket.duplicate_fd();
            shards.lock_sockets().push(copy.map_err(|wrong| StartError::Listen {
                what: "a copy of a socket".to_owned(),
                wrong,
            })?);
        }
        if let Some(words) = shards.pending_logins.descriptor_warning(config) {
            tracing::warn!("{words}");
        }
        let (sink, happened) = events::channel();
        let mut proxy = Self {
            shards,
            threads: Vec::new(),
            happened,
            mock_key,
            parcels: PackedClientQueue::default(),
            next: AtomicUsize::new(0),
        };
        for (number, (inbox, opened)) in outboxes.into_iter().zip(opened).enumerate() {
            let shard = ShardThread {
                fresh: Arc::clone(&fresh),
                opened,
                inbox,
                shards: proxy.shards.for_shard(number),
                sink: sink.clone(),
            };
            proxy.spawn_shard(number, shard)?;
        }
        Ok(proxy)
    }

    fn spawn_shard(&mut self, number: usize, shard: ShardThread) -> Result<(), StartError> {
        let (ready, is_ready) = std::sync::mpsc::channel();
        let thread = std::thread::Builder::new()
            .name(format!("proxy-{number}"))
            .spawn(move || shard.run(&ready))
            .map_err(|wrong| StartError::Thread(wrong.to_string()))?;
        self.threads.push(thread);
        let started = is_ready.recv();
        started.map_err(|wrong| StartError::Thread(wrong.to_string()))?
    }

    /// Sends a topology update to the shards. Returns at once.
    pub fn update_topology(&self, news: &TopologyUpdate) {
        self.shards.broadcast(|| ShardMessage::News(news.clone()));
    }

    /// Applies a new configuration: users, rules, limits, timeouts, databases, nodes and
    /// certificates. Connected clients get it too, where possible. The listening addresses and the
    /// number of shards stay. If a file is invalid, it fails and changes nothing.
    pub fn reload(&self, config: &Config) -> Result<(), StartError> {
        let fresh = Arc::new(LoadedConfig::load(config, self.mock_key)?);
        self.shards.run_on_each(move |shard| shard.reload(&fresh));
        Ok(())
    }

    /// Starts a command on all shards. `stats` and `events` show its progress.
    pub fn start_command(&self, command: &AdminCommand) -> CommandOutcome {
        CommandOutcome::sum(self.shards.collect_with_timeout(self.shards.build_job(command)))
    }

    /// Collects the statistics. Takes less than a second, even if a shard does not answer.
    pub fn stats(&self) -> Stats {
        Stats::sum(self.shards.collect_with_timeout(stats_snapshot::shard_stats))
    }

    /// Prepares a probe of the primary. Without a login, it only connects.
    pub fn prepare_probe(&self, login: Option<ProbeLogin>) -> Probe {
        Probe::choose_best(
            self.shards
                .collect_with_timeout(move |shard| Probe::prepare(shard, login.as_ref())),
        )
    }

    /// The events since the last call. Waits up to `within` if there are none.
    pub fn take_events(&self, within: Duration) -> Vec<ProxyEvent> {
        self.happened.take_all(within)
    }

    /// Duplicates the listening sockets, for a takeover. After a drain, only those remain that
    /// another process holds too.
    pub fn duplicate_sockets(&self) -> io::Result<Vec<OwnedFd>> {
        let sockets = self.shards.lock_sockets();
        sockets
            .iter()
            .map(|socket| socket.as_fd().try_clone_to_owned())
            .collect()
    }

    /// Whether an operator has paused a database, or all of them (PAUSE, KILL).
    pub fn is_paused(&self) -> bool {
        let each = self.shards.collect_blocking(|shard| !shard.paused.borrow().is_empty());
        each.contains(&true)
    }

    /// Begins a takeover. The proxy stops accepting clients, and packs each client between two
    /// transactions. Call `next_packed_client` until `is_takeover_done`.
    pub fn begin_takeover(&self) {
        let successor = self.parcels.sender();
        self.shards
            .run_on_each(move |shard| shard.begin_takeover(successor.clone()));
    }

    /// Whether all clients have been packed. Some parcels may still be waiting.
    pub fn is_takeover_done(&self) -> bool {
        let all = self.shards.collect_with_timeout(ShardState::is_takeover_done);
        all.len() == self.shards.count() && all.into_iter().all(|is_done| is_done)
    }

    /// Takes the next packed client. Waits up to `within`.
    pub fn next_packed_client(&self, within: Duration) -> Option<PackedClient> {
        self.parcels.take_next(within)
    }

    /// Serves a client from another process, or takes back one that the new process has refused
    /// (`stays`). If the packed client is invalid, it fails, and the sender keeps the client.
    pub fn adopt_client(&self, parcel: PackedClient, stays: bool) -> Result<(), String> {
        let unpacked = unpack_client(parcel, stays)?;
        let turn = self.next.fetch_add(1, Ordering::Relaxed);
        self.shards.run_on_one(turn, move |shard| unpacked.start_serving(shard));
        Ok(())
    }

    /// Cancels the statement of the client with this key, like a cancel request.
    pub fn cancel_statement(&self, client: u32, secret: &[u8]) {
        if let Some(key) = CancelKey::new(client, secret) {
            self.shards.run_on_one(0, move |shard| {
                let shard = std::rc::Rc::clone(shard);
                crate::task::spawn_local(async move { cancel::cancel_by_key(&shard, &key).await });
            });
        }
    }

    /// Aborts a takeover, and listens again on the addresses of `config`.
    pub fn abort_takeover(&self, config: &Config) -> Result<(), StartError> {
        let sockets = self.duplicate_sockets().map_err(|wrong| StartError::Listen {
            what: "a copy of a socket".to_owned(),
            wrong,
        })?;
        for (number, opened) in listen_sockets::open_sockets(config, sockets)?.into_iter().enumerate() {
            self.shards.run_on_one(number, move |shard| {
                shard.abort_takeover();
                for socket in opened {
                    if let Err(wrong) = listen_sockets::start_accepting(socket, shard) {
                        tracing::error!("could not resume listening: {wrong}");
                    }
                }
            });
        }
        // Wait for the shards, so that the caller can take back a client that was just being
        // packed.
        self.shards.collect_blocking(|_| ());
        Ok(())
    }

    /// Stops accepting clients, and disconnects each between two transactions. After `grace`, it
    /// disconnects the rest and cancels their statements. Returns when no client is left.
    ///
    /// Topology updates still apply, so a held client may yet get a primary.
    pub fn begin_drain(&self, grace: Duration) {
        let until = Instant::now() + grace + FAREWELLS;
        let within_s = grace.as_secs_f64();
        self.shards.lock_sockets().clear();
        self.shards.run_on_each(|shard| shard.stop_accepting());
        self.start_command(&AdminCommand::Drain { within_s });
        while !self.is_drained() && Instant::now() < until {
            std::thread::sleep(LOOK);
        }
    }

    fn is_drained(&self) -> bool {
        let all = self.shards.collect_with_timeout(|shard| shard.drained.get());
        all.len() == self.shards.count() && all.into_iter().all(|is_drained| is_drained)
    }

    /// Stops all shards, and closes all connections.
    pub fn stop(&mut self) {
        self.shards.broadcast(|| ShardMessage::Stop);
        for thread in self.threads.drain(..) {
            // A thread that has panicked has ended too.
            let _ = thread.join();
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Builds a shard's runtime. Its tasks never leave the thread.
fn build_runtime() -> io::Result<LocalRuntime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build_local(LocalOptions::default())
}

/// The input of a shard's thread.
struct ShardThread {
    fresh: Arc<LoadedConfig>,
    opened: Vec<BoundSocket>,
    inbox: mpsc::UnboundedReceiver<ShardMessage<ShardState>>,
    shards: Shards<ShardState>,
    sink: EventSender,
}

impl ShardThread {
    fn run(self, ready: &std::sync::mpsc::Sender<Result<(), StartError>>) {
        match build_runtime() {
            Ok(runtime) => runtime.block_on(self.serve(ready)),
            Err(wrong) => {
                let _ = ready.send(Err(StartError::Thread(wrong.to_string())));
            }
        }
    }

    async fn serve(mut self, ready: &std::sync::mpsc::Sender<Result<(), StartError>>) {
        let shard = shard_state::ShardState::new(&self.fresh, self.shards, self.sink);
        crate::task::spawn_local(timeouts::run_scans(std::rc::Rc::clone(&shard)));
        crate::task::spawn_local(liveness::run_liveness_checks(std::rc::Rc::clone(&shard)));
        shard.create_warm_pools();
        for opened in self.opened {
            if let Err(wrong) = listen_sockets::start_accepting(opened, &shard) {
                let what = "a listening socket".to_owned();
                let _ = ready.send(Err(StartError::Listen { what, wrong }));
                return;
            }
        }
        let _ = ready.send(Ok(()));
        while let Some(order) = self.inbox.recv().await {
            match order {
                ShardMessage::News(news) => shard.on_topology_update(&news),
                ShardMessage::Do(job) => job(&shard),
                ShardMessage::Stop => break,
            }
        }
    }
}
