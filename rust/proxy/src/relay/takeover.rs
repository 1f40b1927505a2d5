//! Moves clients to a new proxy process, so that an upgrade disconnects none of them.
//!
//! Between two transactions, a client consists of a socket and its session state. Both go to the
//! new process (the *successor*) as a `PackedClient`. A busy client follows when its transaction
//! ends.
//!
//! Rules
//! - One process serves a client at a time. Once the packed client is sent, this process does not
//!   touch the client, unless the packed client comes back.
//! - A TLS session can't move. This process relays such a client's bytes to the successor
//!   (`relay_tls_client`), and lives until the client leaves.
//! - A client with state on its server (a pin, session pooling, replication) stays until it leaves.
//!   So does a client that listens, because notifications would be lost until the successor
//!   listens.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::mpsc::Sender;

use bytes::BytesMut;
use flightmode_pooler::prepared::StatementKey;
use flightmode_pooler::route::{RouteOptions, TargetRole};
use flightmode_pooler::session::{SavedSession, Session};
use flightmode_pooler::statement_description::Description;
use flightmode_pooler::topology::Lsn;
use flightmode_wire::client::{FromClient, Parse};
use flightmode_wire::scram::{Credential, KeyPair};
use flightmode_wire::startup::CancelKey;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpStream, UnixStream};
use zeroize::Zeroizing;

use super::startup::{create_relay, release_mode};
use super::{GapPolicy, Phase, Relay};
use crate::client_counts::CountKey;
use crate::client_event::ClientEvent;
use crate::login::{ClientKind, LoggedInClient, LoginAttempt};
use crate::net::stream::Stream;
use crate::prepared::ClientStatements;
use crate::shard_state::{PoolKey, ShardState, refuse_client};
use crate::takeover::PackedClient;

/// The version of the serialized state. Other releases must be able to read it, so new fields need
/// defaults.
const VERSION: u32 = 1;
/// A client with a larger state stays in this process.
const MOST_BYTES: usize = 8 << 20;

/// Keeps the process alive until it is dropped.
pub struct KeepAliveGuard(Rc<ShardState>);

impl KeepAliveGuard {
    pub fn new(shard: &Rc<ShardState>) -> Self {
        let bound = &shard.moving.bound;
        bound.set(bound.get() + 1);
        Self(Rc::clone(shard))
    }
}

impl Drop for KeepAliveGuard {
    fn drop(&mut self) {
        let bound = &self.0.moving.bound;
        bound.set(bound.get() - 1);
        self.0.left.notify_waiters();
    }
}

/// Keeps the process alive during a client's login.
pub struct LoginGuard(Rc<ShardState>);

impl LoginGuard {
    pub fn new(shard: &Rc<ShardState>) -> Self {
        let entering = &shard.moving.entering;
        entering.set(entering.get() + 1);
        Self(Rc::clone(shard))
    }
}

impl Drop for LoginGuard {
    fn drop(&mut self) {
        let entering = &self.0.moving.entering;
        entering.set(entering.get() - 1);
        self.0.left.notify_waiters();
    }
}

#[derive(Serialize, Deserialize)]
enum SavedCredential {
    Password(Vec<u8>),
    Keys(Vec<u8>),
}

#[derive(Serialize, Deserialize)]
struct SavedStatement {
    name: Vec<u8>,
    sql: Vec<u8>,
    types: Vec<u8>,
    /// See `prepared::ParseSettings`. `None` if the settings are unknown.
    #[serde(default)]
    under: Option<Vec<u8>>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct SavedClient {
    version: u32,
    id: u32,
    secret: Vec<u8>,
    user: String,
    database: String,
    proof: Option<SavedCredential>,
    settings: Vec<(Vec<u8>, Vec<u8>)>,
    /// The startup settings. Empty if the sending release did not record them.
    start: Vec<(Vec<u8>, Vec<u8>)>,
    told: Vec<(Vec<u8>, Vec<u8>)>,
    reported: Vec<(Vec<u8>, Vec<u8>)>,
    max_lag_s: Option<f64>,
    seen: u64,
    stale_ok: bool,
    /// Its cgroup may be gone by now, or its socket may have stayed with the old process.
    is_worker: bool,
    /// See `relay::GapPolicy`.
    warns_of_gaps: bool,
    named: Vec<SavedStatement>,
    unnamed: Option<Vec<u8>>,
    unread: Vec<u8>,
    unsent: Vec<u8>,
    address: String,
    port: u16,
    application: String,
    tls: Option<String>,
    age_s: f64,
}

impl Relay {
    /// Hands the client to the successor, if a takeover is in progress and the client is idle.
    /// Returns whether it has left.
    pub fn try_hand_over(&mut self) -> bool {
        let Some(successor) = self.shard.moving.successor.borrow().clone() else {
            return false;
        };
        let is_free = matches!(self.phase, Phase::Idle)
            && self.farewell.is_none()
            && !self.source.has_rerun()
            && !self.source.has_whole_message()
            && !self.source.is_mid_message();
        if !is_free || self.shard.moving.stay.borrow().contains(&self.id) {
            return false;
        }
        let Some(state) = self.serialize_state() else {
            return false;
        };
        match take_socket(&mut self.stream, &self.shard) {
            Ok(socket) => {
                // The receiver lives as long as the proxy.
                let _ = successor.send(PackedClient { socket, state });
            }
            Err(wrong) => tracing::error!("a client could not be handed over: {wrong}"),
        }
        true
    }

    /// The pool's credential, unless the database has a fixed user.
    fn save_credential(&self) -> Option<Credential> {
        let config = self.shard.config();
        let database = config.database(&self.pool.key.database);
        let is_forced = database.is_some_and(|database| database.user.is_some());
        let identity = self.pool.identity.borrow();
        identity.credential.clone().filter(|_| !is_forced)
    }

    fn serialize_state(&self) -> Option<Vec<u8>> {
        let carried = self.session.save()?;
        let clients = self.shard.clients.borrow();
        let entry = clients.get(&self.id)?;
        let named = self.statements.export_named(&self.shard);
        let state = SavedClient {
            version: VERSION,
            id: self.id.0 as u32,
            secret: entry.secret.clone(),
            user: entry.about.user.clone(),
            database: self.pool.key.database.clone(),
            proof: self.save_credential().map(|known| match known {
                Credential::Password(word) | Credential::Either(word, _) => SavedCredential::Password(word.to_vec()),
                Credential::Keys(keys) => SavedCredential::Keys(keys.to_bytes().to_vec()),
            }),
            settings: carried.settings.into_iter().collect(),
            start: carried.start.into_iter().collect(),
            told: carried.told.into_iter().collect(),
            reported: carried.reported.into_iter().collect(),
            max_lag_s: match self.routing.target {
                TargetRole::Primary => None,
                TargetRole::Standby { max_lag_s } => Some(max_lag_s),
            },
            seen: self.routing.seen.0,
            stale_ok: self.routing.stale_ok,
            is_worker: self.routing.is_worker,
            warns_of_gaps: self.on_gap == GapPolicy::Warn,
            named: named.into_iter().map(save_statement).collect(),
            unnamed: self.statements.unnamed_parse().map(<[u8]>::to_vec),
            unread: self.source.unread.to_vec(),
            unsent: self.to_client.to_vec(),
            address: entry.address.clone(),
            port: entry.about.port,
            application: entry.about.application.clone(),
            tls: entry.about.tls.clone(),
            age_s: self.shard.now_s() - entry.about.since_s,
        };
        let bytes = serde_json::to_vec(&state).ok()?;
        (bytes.len() <= MOST_BYTES).then_some(bytes)
    }
}

fn save_statement((name, content): (Vec<u8>, StatementKey)) -> SavedStatement {
    SavedStatement {
        name,
        sql: content.sql,
        types: content.types,
        under: content.under.as_known().map(<[u8]>::to_vec),
    }
}

/// Takes the client's socket. For TLS, returns a Unix socket that this process relays to the
/// client.
fn take_socket(stream: &mut Stream, shard: &Rc<ShardState>) -> io::Result<OwnedFd> {
    match std::mem::replace(stream, Stream::Gone) {
        Stream::Tcp(plain) => Ok(plain.into_std()?.into()),
        Stream::Unix(plain) => Ok(plain.into_std()?.into()),
        secured @ (Stream::Tls(_) | Stream::ClientTls(_)) => {
            let (here, there) = UnixStream::pair()?;
            crate::task::spawn_local(relay_tls_client(secured, here, KeepAliveGuard::new(shard)));
            Ok(there.into_std()?.into())
        }
        Stream::Gone => Err(io::ErrorKind::NotConnected.into()),
    }
}

/// Relays between a TLS client and the successor, until one of them closes.
async fn relay_tls_client(mut client: Stream, mut successor: UnixStream, _bound: KeepAliveGuard) {
    let relayed = async {
        client.flush().await?;
        copy_bidirectional(&mut client, &mut successor).await
    };
    if let Err(wrong) = relayed.await {
        tracing::debug!("a TLS client that was handed over has left: {wrong}");
    }
}

/// A parsed packed client, on its way to a shard.
pub struct UnpackedClient {
    socket: OwnedFd,
    state: SavedClient,
    /// The successor has refused this client, so it is not handed over again.
    stays: bool,
}

/// Checks that this process can read a client's state. The error says why not.
pub fn check_state(state: &[u8]) -> Result<(), String> {
    parse_state(state).map(drop)
}

fn parse_state(state: &[u8]) -> Result<SavedClient, String> {
    let state: SavedClient = serde_json::from_slice(state).map_err(|wrong| format!("invalid client state: {wrong}"))?;
    if state.version != VERSION {
        return Err(format!("unsupported client state version {}", state.version));
    }
    if state.user.is_empty() || CancelKey::new(state.id, &state.secret).is_none() {
        return Err("invalid client state: no user name or no cancel key".to_owned());
    }
    Ok(state)
}

/// Parses a packed client. If that fails, the sender still has the client.
pub fn unpack_client(parcel: PackedClient, stays: bool) -> Result<UnpackedClient, String> {
    let state = parse_state(&parcel.state)?;
    let socket = parcel.socket;
    Ok(UnpackedClient { socket, state, stays })
}

impl UnpackedClient {
    fn address(&self) -> Option<SocketAddr> {
        let ip: IpAddr = self.state.address.parse().ok()?;
        Some(SocketAddr::new(ip, self.state.port))
    }

    fn open_stream(&self) -> io::Result<Stream> {
        let socket = socket2::Socket::from(self.socket.try_clone()?);
        socket.set_nonblocking(true)?;
        let is_file = socket.local_addr()?.is_unix();
        Ok(if is_file {
            Stream::Unix(UnixStream::from_std(OwnedFd::from(socket).into())?)
        } else {
            Stream::Tcp(TcpStream::from_std(socket.into())?)
        })
    }

    /// Starts to serve the client on this shard.
    pub fn start_serving(mut self, shard: &Rc<ShardState>) {
        let (address, stream) = (self.address(), self.open_stream());
        let stream = match stream {
            Ok(stream) => stream,
            Err(wrong) => return tracing::error!("could not take over a client: {wrong}"),
        };
        let config = shard.config();
        let state = &mut self.state;
        let key = PoolKey {
            database: std::mem::take(&mut state.database),
            user: std::mem::take(&mut state.user),
        };
        let credential = state.proof.take().and_then(|proof| match proof {
            SavedCredential::Password(word) => Some(Credential::Password(Zeroizing::new(word))),
            SavedCredential::Keys(keys) => KeyPair::from_bytes(&Zeroizing::new(keys)).map(Credential::Keys),
        });
        let credential = credential.filter(|_| !shard.can_log_in(&key));
        let Some(pool) = shard.get_or_create_pool(&key, credential) else {
            let words = format!("database \"{}\" is no longer served here", key.database);
            let (shard, who) = (Rc::clone(shard), LoginAttempt::new(address, ClientKind::Application));
            crate::task::spawn_local(async move {
                refuse_client(stream, &shard, "57P01", &words, &who).await;
            });
            return;
        };
        let guest = LoggedInClient {
            stream,
            unread: BytesMut::from(&state.unread[..]),
            user: key.user,
            database: key.database,
            settings: Vec::new(),
            credential: None,
            negotiation: Vec::new(),
            secret_len: 0,
            replication: None,
        };
        let of_ip = address.map(|address| address.ip().to_string());
        shard.shards.census.add_client(CountKey {
            user: &guest.user,
            database: &guest.database,
            address: of_ip.as_deref().unwrap_or_default(),
        });
        let id = shard.moving.assign_client_id(state.id);
        let secret = std::mem::take(&mut state.secret);
        let mut relay = create_relay(guest, shard, &config, pool, address, (id, secret));
        if self.stays {
            shard.resume_pools();
            shard.moving.stay.borrow_mut().insert(id);
        }
        self.restore_session(&mut relay);
        crate::task::spawn_local(relay.run());
    }

    fn restore_session(self, relay: &mut Relay) {
        let state = self.state;
        if let Some(entry) = relay.shard.clients.borrow_mut().get_mut(&relay.id) {
            entry.about.application = state.application;
            entry.about.tls = state.tls;
            entry.about.since_s = relay.shard.now_s() - state.age_s;
        }
        let unnamed = state.unnamed.unwrap_or_default();
        let named = state.named.iter().map(|named| Parse {
            name: &named.name,
            sql: &named.sql,
            types: &named.types,
        });
        let statements = named.chain(read_unnamed(&unnamed));
        let carried = SavedSession {
            settings: state.settings.into_iter().collect(),
            start: state.start.into_iter().collect(),
            told: state.told.into_iter().collect(),
            reported: state.reported.into_iter().collect(),
        };
        relay.session = Session::from_saved(release_mode(&relay.pool), carried, statements);
        let shard = Rc::clone(&relay.shard);
        let named = state.named.into_iter().map(|named| {
            let content = StatementKey {
                sql: named.sql,
                types: named.types,
                under: shard.catalog.borrow_mut().intern_settings(named.under),
                stale_before: relay.pool.stale_plans.get(),
                description: Description::Unasked,
            };
            (named.name, content)
        });
        relay.statements = ClientStatements::from_takeover(named.collect(), unnamed, &relay.shard);
        relay.routing = RouteOptions {
            target: state
                .max_lag_s
                .map_or(TargetRole::Primary, |max_lag_s| TargetRole::Standby { max_lag_s }),
            seen: Lsn(state.seen),
            stale_ok: state.stale_ok,
            is_worker: state.is_worker || relay.routing.is_worker,
        };
        if state.warns_of_gaps {
            relay.on_gap = GapPolicy::Warn;
        }
        relay.to_client.extend_from_slice(&state.unsent);
    }
}

/// Reads a whole Parse message as the unnamed statement.
fn read_unnamed(parse: &[u8]) -> Option<Parse<'_>> {
    let body = parse.get(5..)?;
    match FromClient::read(b'P', body).ok()? {
        FromClient::Parse(parse) => Some(Parse { name: b"", ..parse }),
        _ => None,
    }
}

impl ShardState {
    /// Stops accepting clients, and sends each client to `successor` as soon as possible.
    pub fn begin_takeover(self: &Rc<Self>, successor: Sender<PackedClient>) {
        self.stop_accepting();
        for listener in self.moving.admin_listeners.take() {
            listener.close();
        }
        *self.moving.successor.borrow_mut() = Some(successor);
        for entry in self.clients.borrow().values() {
            let _ = entry.events.send(ClientEvent::Move);
        }
    }

    /// Whether this shard is no longer needed. Closes the servers after the last client has moved,
    /// because relaying for TLS clients needs none.
    pub fn is_takeover_done(self: &Rc<Self>) -> bool {
        if !self.clients.borrow().is_empty() || self.moving.has_pending_logins() {
            return false;
        }
        for pool in self.all_pools() {
            if !pool.machine.borrow().is_empty() {
                pool.machine.borrow_mut().pause();
                pool.renew_servers(self);
            }
        }
        self.moving.bound.get() == 0
    }

    /// Resumes the pools that `is_takeover_done` has paused.
    fn resume_pools(self: &Rc<Self>) {
        for pool in self.all_pools() {
            if !self.is_paused(&pool.key.database) {
                let acts = pool.machine.borrow_mut().resume(self.now_s());
                pool.apply_actions(self, acts);
            }
        }
    }

    /// Aborts the takeover. The remaining clients stay.
    pub fn abort_takeover(self: &Rc<Self>) {
        self.moving.successor.borrow_mut().take();
        self.resume_pools();
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::config::Config;
    use crate::loaded_config::LoadedConfig;
    use crate::shard_state::testing::{logs_in_with, test_password, test_pool_key, test_shard};

    /// Hands over a client that has logged in to another process with this password.
    fn hand_over(shard: &Rc<ShardState>, word: &str) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("its address");
        let _client = std::net::TcpStream::connect(address).expect("it listens");
        let (socket, _) = listener.accept().expect("a client");
        let state = SavedClient {
            version: VERSION,
            secret: vec![0; 4],
            user: test_pool_key().user,
            database: test_pool_key().database,
            proof: Some(SavedCredential::Password(word.as_bytes().to_vec())),
            ..SavedClient::default()
        };
        let parcel = PackedClient {
            socket: socket.into(),
            state: serde_json::to_vec(&state).expect("a text"),
        };
        unpack_client(parcel, false).expect("a client").start_serving(shard);
    }

    #[test]
    fn a_client_that_is_handed_over_brings_no_old_password_back() {
        let runtime = crate::build_runtime().expect("a runtime");
        runtime.block_on(async {
            let config = r#"{"listen":[],"nodes":{}}"#;
            let config: Config = serde_json::from_str(config).expect("settings");
            let shard = test_shard(&LoadedConfig::load(&config, [0; 32]).expect("no files"));
            hand_over(&shard, "first");
            assert!(logs_in_with(&shard, "first"), "there was none");
            let pool = shard
                .get_or_create_pool(&test_pool_key(), Some(test_password("new")))
                .expect("a pool");
            hand_over(&shard, "old");
            assert!(logs_in_with(&shard, "new"));
            pool.outdated_since_s.set(Some(0.0));
            hand_over(&shard, "newer");
            assert!(logs_in_with(&shard, "newer"), "no server took the other");
        });
    }
}
