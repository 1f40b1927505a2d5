//! The shell around the pooler: sockets, TLS and timers.
//!
//! # Layout, from the top down: a module needs only those below it
//!
//! - [`Proxy`]: started, told news, asked, stopped; each shard is a thread of its own
//! - `listen`: sockets; `shard`: a connection from its first byte on; `times`: limits of time
//! - `console`: what operators type; `replication`: a client with a server of its own
//! - `relay`: one client at work, in parts: `exchange` (messages), `hearing` (notifications),
//!   `limits`, `refused`, `settling`, `parting`; `moving`: it goes to the process that takes this
//!   one's place; `source`: what it has said
//! - `cancel`, `names` (prepared statements), `overview` (how it is now)
//! - `listener`: the connection that listens for all clients of a pool
//! - `hub`: what the clients of a shard share: pools and who holds what; carries out what
//!   `pooler::pool` decides, and what an operator asks for
//! - what the hub holds: `authenticator` (with `auth_query`: who is let in), `audience` and
//!   `mail` (who listens to what), `port`, `transfer`, `memory`, `pace`, `variants`, and [`orders`]
//!   for all shards with `census` and `pending_logins`
//! - `login`: the proof of who a client is; `fresh`: settings with what their files say
//! - `server`: a session at a Postgres server; `reach`: whether its host is still there;
//!   `patience`: how long its login may take;
//!   `stream`: any connection; `tls`, `secrets`
//! - [`stats`], [`events`]: what it tells of itself; [`config`]: what it is told to be

#![deny(unsafe_code)]

mod acceptor;
mod activity;
mod auth_query;
mod authenticator;
mod bind;
mod cancel;
mod client_counts;
mod client_event;
mod client_reader;
mod clock;
pub mod commands;
pub mod config;
mod console;
pub mod events;
mod hub;
mod inbox;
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
mod relay;
mod replication;
mod server;
mod server_parameters;
mod session_baseline;
mod shard;
mod snapshot;
mod start_error;
pub mod stats;
mod stats_periods;
mod takeover;
mod text_file;
mod timeouts;
mod tls;
mod users;

use std::collections::HashSet;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use flightmode_wire::startup::CancelKey;
use tokio::runtime::{LocalOptions, LocalRuntime};
use tokio::sync::mpsc;

use bind::Opened;
use commands::{Command, Order, Outcome, Shards};
use config::{Config, News};
use events::{Happened, Sink};
use hub::Hub;
use loaded_config::Fresh;
pub use relay::check as check_parcel;
use relay::unpack;
pub use start_error::StartError;
use stats::Stats;
pub use takeover::Parcel;
use takeover::Parcels;

/// Those who are sent away may take so long to hear it, and the servers to end what they run.
const FAREWELLS: Duration = Duration::from_secs(8);
/// How often it is looked whether anybody is left.
const LOOK: Duration = Duration::from_millis(20);

/// A running proxy.  It is stopped when it is dropped.
pub struct Proxy {
    shards: Shards<Hub>,
    threads: Vec<JoinHandle<()>>,
    happened: events::Source,
    mock_key: [u8; 32],
    parcels: Parcels,
    next: AtomicUsize,
}

impl Proxy {
    /// Listen and serve.  `sockets` listen already (systemd, or a proxy that hands over); one
    /// that is in the settings is not opened again.  Raises when it can't listen, or its files
    /// are not as they must be.
    pub fn start(config: &Config, sockets: Vec<OwnedFd>) -> Result<Self, StartError> {
        let mut mock_key = [0; 32];
        server::fill(&mut mock_key);
        let fresh = Arc::new(Fresh::read(config, mock_key)?);
        let opened = bind::open_all(config, sockets)?;
        let (inboxes, outboxes): (Vec<_>, Vec<_>) =
            opened.iter().map(|_| mpsc::unbounded_channel()).unzip();
        let shards = Shards::new(inboxes);
        let mut known = HashSet::new();
        for socket in opened.iter().flatten() {
            // Shards may share one; an heir that got each copy would hand on a multiple of them.
            if socket.inode().is_some_and(|inode| !known.insert(inode)) {
                continue;
            }
            let copy = socket.hand_over();
            shards
                .sockets()
                .push(copy.map_err(|wrong| StartError::Listen {
                    what: "a copy of a socket".to_owned(),
                    wrong,
                })?);
        }
        if let Some(words) = shards.pending_logins.shortage(config) {
            tracing::warn!("{words}");
        }
        let (sink, happened) = events::channel();
        let mut proxy = Self {
            shards,
            threads: Vec::new(),
            happened,
            mock_key,
            parcels: Parcels::default(),
            next: AtomicUsize::new(0),
        };
        for (number, (inbox, opened)) in outboxes.into_iter().zip(opened).enumerate() {
            let shard = Shard {
                fresh: Arc::clone(&fresh),
                opened,
                inbox,
                shards: proxy.shards.of(number),
                sink: sink.clone(),
            };
            proxy.spawn(number, shard)?;
        }
        Ok(proxy)
    }

    fn spawn(&mut self, number: usize, shard: Shard) -> Result<(), StartError> {
        let (ready, is_ready) = std::sync::mpsc::channel();
        let thread = std::thread::Builder::new()
            .name(format!("proxy-{number}"))
            .spawn(move || shard.run(&ready))
            .map_err(|wrong| StartError::Thread(wrong.to_string()))?;
        self.threads.push(thread);
        let started = is_ready.recv();
        started.map_err(|wrong| StartError::Thread(wrong.to_string()))?
    }

    /// Who is who now.  Returns at once.
    pub fn topology(&self, news: &News) {
        self.shards.tell(|| Order::News(news.clone()));
    }

    /// From now on these settings, for those who are in too where that can be: users, rules,
    /// limits, times, databases, nodes and certificates.  Where it listens and its shards stay.
    /// Raises when a file is not as it must be; then nothing has changed.
    pub fn reload(&self, config: &Config) -> Result<(), StartError> {
        let fresh = Arc::new(Fresh::read(config, self.mock_key)?);
        self.shards.each(move |hub| hub.reload(&fresh));
        Ok(())
    }

    /// Do this.  It has begun when this returns; `stats` and `events` tell of the rest.
    pub fn command(&self, command: &Command) -> Outcome {
        Outcome::sum(self.shards.ask_now(self.shards.prepared(command)))
    }

    /// How it is.  Less than a second, also if a shard does not answer.
    pub fn stats(&self) -> Stats {
        Stats::sum(self.shards.ask_now(snapshot::of))
    }

    /// What has happened since the last call; waits up to `within` if nothing has.
    pub fn events(&self, within: Duration) -> Vec<Happened> {
        self.happened.take(within)
    }

    /// Copies of the listening sockets, for the one that takes over; after a drain only of those
    /// that somebody else holds too.
    pub fn sockets(&self) -> io::Result<Vec<OwnedFd>> {
        let sockets = self.shards.sockets();
        sockets
            .iter()
            .map(|socket| socket.as_fd().try_clone_to_owned())
            .collect()
    }

    /// Whether an operator has paused a database, or all of them (PAUSE, KILL).
    pub fn is_paused(&self) -> bool {
        let each = self.shards.ask_now(|hub| !hub.paused.borrow().is_empty());
        each.contains(&true)
    }

    /// Hand every client over: nobody comes in any more, and each is to be taken with `parcel`
    /// when it is between two transactions, until `is_given_away`.
    pub fn give_away(&self) {
        let heir = self.parcels.sender();
        self.shards.each(move |hub| hub.give_away(heir.clone()));
    }

    /// Whether nobody is left, beside the parcels that were not taken.
    pub fn is_given_away(&self) -> bool {
        let all = self.shards.ask_now(Hub::is_given_away);
        all.len() == self.shards.count() && all.into_iter().all(|is_done| is_done)
    }

    /// The next client to hand over; waits up to `within`.
    pub fn parcel(&self, within: Duration) -> Option<Parcel> {
        self.parcels.take(within)
    }

    /// Serve a client that another process had, or (`stays`) one that nobody else wanted.  Raises
    /// what is wrong with it; whoever had it has it still.
    pub fn adopt(&self, parcel: Parcel, stays: bool) -> Result<(), String> {
        let unpacked = unpack(parcel, stays)?;
        let turn = self.next.fetch_add(1, Ordering::Relaxed);
        self.shards.one(turn, move |hub| unpacked.welcome(hub));
        Ok(())
    }

    /// Cancel what the client with this key runs, as its own request would.
    pub fn cancel(&self, client: u32, secret: &[u8]) {
        if let Some(key) = CancelKey::new(client, secret) {
            self.shards.one(0, move |hub| {
                let hub = std::rc::Rc::clone(hub);
                tokio::task::spawn_local(async move { cancel::cancel(&hub, &key).await });
            });
        }
    }

    /// It is not handed over after all: listen again.  `config`: where, as at the start.
    pub fn keep(&self, config: &Config) -> Result<(), StartError> {
        let sockets = self.sockets().map_err(|wrong| StartError::Listen {
            what: "a copy of a socket".to_owned(),
            wrong,
        })?;
        for (number, opened) in bind::open_all(config, sockets)?.into_iter().enumerate() {
            self.shards.one(number, move |hub| {
                hub.keep();
                for socket in opened {
                    if let Err(wrong) = bind::begin(socket, hub) {
                        tracing::error!("could not resume listening: {wrong}");
                    }
                }
            });
        }
        // A client that was about to leave has left by then, and the caller can take it back.
        self.shards.ask_now(|_| ());
        Ok(())
    }

    /// Nobody comes in any more, and clients leave between two transactions.  Who has not after
    /// `grace` is sent away, and what it runs is cancelled.  Returns when nobody is left.
    ///
    /// News count meanwhile: whoever waits for a primary may get one yet.
    pub fn wind_down(&self, grace: Duration) {
        let until = Instant::now() + grace + FAREWELLS;
        let within_s = grace.as_secs_f64();
        self.shards.sockets().clear();
        self.shards.each(|hub| hub.close_port());
        self.command(&Command::Drain { within_s });
        while !self.is_drained() && Instant::now() < until {
            std::thread::sleep(LOOK);
        }
    }

    fn is_drained(&self) -> bool {
        let all = self.shards.ask_now(|hub| hub.drained.get());
        all.len() == self.shards.count() && all.into_iter().all(|is_drained| is_drained)
    }

    /// Close everything.
    pub fn stop(&mut self) {
        self.shards.tell(|| Order::Stop);
        for thread in self.threads.drain(..) {
            // One that panicked has ended too.
            let _ = thread.join();
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.stop();
    }
}

/// What a shard's thread runs on: all of its tasks stay where they are.
fn runtime() -> io::Result<LocalRuntime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build_local(LocalOptions::default())
}

/// What a shard's thread begins with.
struct Shard {
    fresh: Arc<Fresh>,
    opened: Vec<Opened>,
    inbox: mpsc::UnboundedReceiver<Order<Hub>>,
    shards: Shards<Hub>,
    sink: Sink,
}

impl Shard {
    fn run(self, ready: &std::sync::mpsc::Sender<Result<(), StartError>>) {
        match runtime() {
            Ok(runtime) => runtime.block_on(self.serve(ready)),
            Err(wrong) => {
                let _ = ready.send(Err(StartError::Thread(wrong.to_string())));
            }
        }
    }

    async fn serve(mut self, ready: &std::sync::mpsc::Sender<Result<(), StartError>>) {
        let hub = hub::Hub::new(&self.fresh, self.shards, self.sink);
        tokio::task::spawn_local(timeouts::keep(std::rc::Rc::clone(&hub)));
        tokio::task::spawn_local(liveness::keep(std::rc::Rc::clone(&hub)));
        hub.open_ahead();
        for opened in self.opened {
            if let Err(wrong) = bind::begin(opened, &hub) {
                let what = "a listening socket".to_owned();
                let _ = ready.send(Err(StartError::Listen { what, wrong }));
                return;
            }
        }
        let _ = ready.send(Ok(()));
        while let Some(order) = self.inbox.recv().await {
            match order {
                Order::News(news) => hub.on_news(&news),
                Order::Do(job) => job(&hub),
                Order::Stop => break,
            }
        }
    }
}
