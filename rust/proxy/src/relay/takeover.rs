//! Moves clients to a new proxy process, so that an upgrade disconnects none of them.
//!
//! Between two transactions, a client consists of a socket and its session state. Both go to the
//! new process (the *heir*) as a `Parcel`. A busy client follows when its transaction ends.
//!
//! Rules
//! - One process serves a client at a time. Once the parcel is sent, this process does not touch
//!   the client, unless the parcel comes back.
//! - A TLS session can't move. This process relays such a client's bytes to the heir (`shovel`),
//!   and lives until the client leaves.
//! - A client with state on its server (a pin, session pooling, replication) stays until it leaves.
//!   So does a client that listens, because notifications would be lost until the heir listens.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::mpsc::Sender;

use bytes::BytesMut;
use flightmode_pooler::description::Description;
use flightmode_pooler::prepared::Content;
use flightmode_pooler::route::{Target, Wish};
use flightmode_pooler::session::{Carried, Session};
use flightmode_pooler::topology::Lsn;
use flightmode_wire::client::{FromClient, Parse};
use flightmode_wire::scram::{Credential, KeyPair};
use flightmode_wire::startup::CancelKey;
use serde::{Deserialize, Serialize};
use tokio::io::{copy_bidirectional, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use zeroize::Zeroizing;

use super::startup::{mode_of, relay_of};
use super::{OnGap, Phase, Relay};
use crate::client_counts::Who;
use crate::client_event::Event;
use crate::hub::{refuse, Hub, PoolKey};
use crate::login::{Asker, Caller, Guest};
use crate::net::stream::Stream;
use crate::prepared::Statements;
use crate::takeover::Parcel;

/// The version of the serialized state. Other releases must be able to read it, so new fields need
/// defaults.
const VERSION: u32 = 1;
/// A client with a larger state stays in this process.
const MOST_BYTES: usize = 8 << 20;

/// Keeps the process alive until it is dropped.
pub struct Bound(Rc<Hub>);

impl Bound {
    pub fn new(hub: &Rc<Hub>) -> Self {
        let bound = &hub.moving.bound;
        bound.set(bound.get() + 1);
        Self(Rc::clone(hub))
    }
}

impl Drop for Bound {
    fn drop(&mut self) {
        let bound = &self.0.moving.bound;
        bound.set(bound.get() - 1);
        self.0.left.notify_waiters();
    }
}

/// Keeps the process alive during a client's login.
pub struct Entering(Rc<Hub>);

impl Entering {
    pub fn new(hub: &Rc<Hub>) -> Self {
        let entering = &hub.moving.entering;
        entering.set(entering.get() + 1);
        Self(Rc::clone(hub))
    }
}

impl Drop for Entering {
    fn drop(&mut self) {
        let entering = &self.0.moving.entering;
        entering.set(entering.get() - 1);
        self.0.left.notify_waiters();
    }
}

#[derive(Serialize, Deserialize)]
enum Proof {
    Password(Vec<u8>),
    Keys(Vec<u8>),
}

#[derive(Serialize, Deserialize)]
struct Named {
    name: Vec<u8>,
    sql: Vec<u8>,
    types: Vec<u8>,
    /// See `prepared::Under`. `None` if the settings are unknown.
    #[serde(default)]
    under: Option<Vec<u8>>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct State {
    version: u32,
    id: u32,
    secret: Vec<u8>,
    user: String,
    database: String,
    proof: Option<Proof>,
    settings: Vec<(Vec<u8>, Vec<u8>)>,
    /// The startup settings. Empty if the sending release did not record them.
    start: Vec<(Vec<u8>, Vec<u8>)>,
    told: Vec<(Vec<u8>, Vec<u8>)>,
    reported: Vec<(Vec<u8>, Vec<u8>)>,
    max_lag_s: Option<f64>,
    seen: u64,
    stale_ok: bool,
    /// See `relay::OnGap`.
    warns_of_gaps: bool,
    named: Vec<Named>,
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
    /// Hands the client to the heir, if a takeover is in progress and the client is idle. Returns
    /// whether it has left.
    pub fn moves_to_new_process(&mut self) -> bool {
        let Some(heir) = self.hub.moving.heir.borrow().clone() else {
            return false;
        };
        let is_free = matches!(self.phase, Phase::Idle)
            && self.farewell.is_none()
            && !self.source.has_again()
            && !self.source.has_whole()
            && !self.source.is_inside();
        if !is_free || self.hub.moving.stay.borrow().contains(&self.id) {
            return false;
        }
        let Some(state) = self.state() else {
            return false;
        };
        match take_socket(&mut self.stream, &self.hub) {
            Ok(socket) => {
                // The receiver lives as long as the proxy.
                let _ = heir.send(Parcel { socket, state });
            }
            Err(wrong) => tracing::error!("a client could not be handed over: {wrong}"),
        }
        true
    }

    /// The pool's credential, unless the database has a fixed user.
    fn proof(&self) -> Option<Credential> {
        let config = self.hub.config();
        let database = config.database(&self.pool.key.database);
        let is_forced = database.is_some_and(|database| database.user.is_some());
        let identity = self.pool.identity.borrow();
        identity.credential.clone().filter(|_| !is_forced)
    }

    fn state(&self) -> Option<Vec<u8>> {
        let carried = self.session.carried()?;
        let clients = self.hub.clients.borrow();
        let entry = clients.get(&self.id)?;
        let named = self.statements.contents(&self.hub);
        let state = State {
            version: VERSION,
            id: self.id.0 as u32,
            secret: entry.secret.clone(),
            user: entry.about.user.clone(),
            database: self.pool.key.database.clone(),
            proof: self.proof().map(|known| match known {
                Credential::Password(word) | Credential::Either(word, _) => {
                    Proof::Password(word.to_vec())
                }
                Credential::Keys(keys) => Proof::Keys(keys.to_bytes().to_vec()),
            }),
            settings: carried.settings.into_iter().collect(),
            start: carried.start.into_iter().collect(),
            told: carried.told.into_iter().collect(),
            reported: carried.reported.into_iter().collect(),
            max_lag_s: match self.wish.target {
                Target::Primary => None,
                Target::Standby { max_lag_s } => Some(max_lag_s),
            },
            seen: self.wish.seen.0,
            stale_ok: self.wish.stale_ok,
            warns_of_gaps: self.on_gap == OnGap::Warn,
            named: named.into_iter().map(named_of).collect(),
            unnamed: self.statements.unnamed().map(<[u8]>::to_vec),
            unread: self.source.unread.to_vec(),
            unsent: self.to_client.to_vec(),
            address: entry.address.clone(),
            port: entry.about.port,
            application: entry.about.application.clone(),
            tls: entry.about.tls.clone(),
            age_s: self.hub.now_s() - entry.about.since_s,
        };
        let bytes = serde_json::to_vec(&state).ok()?;
        (bytes.len() <= MOST_BYTES).then_some(bytes)
    }
}

fn named_of((name, content): (Vec<u8>, Content)) -> Named {
    Named {
        name,
        sql: content.sql,
        types: content.types,
        under: content.under.known().map(<[u8]>::to_vec),
    }
}

/// Takes the client's socket. For TLS, returns a Unix socket that this process relays to the
/// client.
fn take_socket(stream: &mut Stream, hub: &Rc<Hub>) -> io::Result<OwnedFd> {
    match std::mem::replace(stream, Stream::Gone) {
        Stream::Tcp(plain) => Ok(plain.into_std()?.into()),
        Stream::Unix(plain) => Ok(plain.into_std()?.into()),
        secured @ (Stream::Tls(_) | Stream::ClientTls(_)) => {
            let (here, there) = UnixStream::pair()?;
            tokio::task::spawn_local(shovel(secured, here, Bound::new(hub)));
            Ok(there.into_std()?.into())
        }
        Stream::Gone => Err(io::ErrorKind::NotConnected.into()),
    }
}

/// Relays between a TLS client and the heir, until one of them closes.
async fn shovel(mut client: Stream, mut heir: UnixStream, _bound: Bound) {
    let relayed = async {
        client.flush().await?;
        copy_bidirectional(&mut client, &mut heir).await
    };
    if let Err(wrong) = relayed.await {
        tracing::debug!("a TLS client that was handed over has left: {wrong}");
    }
}

/// A parsed parcel, on its way to a shard.
pub struct Unpacked {
    socket: OwnedFd,
    state: State,
    /// The heir has refused this client, so it is not handed over again.
    stays: bool,
}

/// Checks that this process can read a client's state. The error says why not.
pub fn check(state: &[u8]) -> Result<(), String> {
    read(state).map(drop)
}

fn read(state: &[u8]) -> Result<State, String> {
    let state: State =
        serde_json::from_slice(state).map_err(|wrong| format!("invalid client state: {wrong}"))?;
    if state.version != VERSION {
        return Err(format!(
            "unsupported client state version {}",
            state.version
        ));
    }
    if state.user.is_empty() || CancelKey::new(state.id, &state.secret).is_none() {
        return Err("invalid client state: no user name or no cancel key".to_owned());
    }
    Ok(state)
}

/// Parses a parcel. If that fails, the sender still has the client.
pub fn unpack(parcel: Parcel, stays: bool) -> Result<Unpacked, String> {
    let state = read(&parcel.state)?;
    let socket = parcel.socket;
    Ok(Unpacked {
        socket,
        state,
        stays,
    })
}

impl Unpacked {
    fn address(&self) -> Option<SocketAddr> {
        let ip: IpAddr = self.state.address.parse().ok()?;
        Some(SocketAddr::new(ip, self.state.port))
    }

    fn stream(&self) -> io::Result<Stream> {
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
    pub fn welcome(mut self, hub: &Rc<Hub>) {
        let (address, stream) = (self.address(), self.stream());
        let stream = match stream {
            Ok(stream) => stream,
            Err(wrong) => return tracing::error!("could not take over a client: {wrong}"),
        };
        let config = hub.config();
        let state = &mut self.state;
        let key = PoolKey {
            database: std::mem::take(&mut state.database),
            user: std::mem::take(&mut state.user),
        };
        let credential = state.proof.take().and_then(|proof| match proof {
            Proof::Password(word) => Some(Credential::Password(Zeroizing::new(word))),
            Proof::Keys(keys) => KeyPair::from_bytes(&Zeroizing::new(keys)).map(Credential::Keys),
        });
        let credential = credential.filter(|_| !hub.can_log_in(&key));
        let Some(pool) = hub.pool(&key, credential) else {
            let words = format!("database \"{}\" is no longer served here", key.database);
            let (hub, who) = (Rc::clone(hub), Caller::new(address, Asker::Application));
            tokio::task::spawn_local(async move {
                refuse(stream, &hub, "57P01", &words, &who).await;
            });
            return;
        };
        let guest = Guest {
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
        hub.shards.census.enter_anyway(Who {
            user: &guest.user,
            database: &guest.database,
            address: of_ip.as_deref().unwrap_or_default(),
        });
        let id = hub.moving.number(state.id);
        let secret = std::mem::take(&mut state.secret);
        let mut relay = relay_of(guest, hub, &config, pool, address, (id, secret));
        if self.stays {
            hub.reopen();
            hub.moving.stay.borrow_mut().insert(id);
        }
        self.restore(&mut relay);
        tokio::task::spawn_local(relay.run());
    }

    fn restore(self, relay: &mut Relay) {
        let state = self.state;
        if let Some(entry) = relay.hub.clients.borrow_mut().get_mut(&relay.id) {
            entry.about.application = state.application;
            entry.about.tls = state.tls;
            entry.about.since_s = relay.hub.now_s() - state.age_s;
        }
        let unnamed = state.unnamed.unwrap_or_default();
        let named = state.named.iter().map(|named| Parse {
            name: &named.name,
            sql: &named.sql,
            types: &named.types,
        });
        let statements = named.chain(read_unnamed(&unnamed));
        let carried = Carried {
            settings: state.settings.into_iter().collect(),
            start: state.start.into_iter().collect(),
            told: state.told.into_iter().collect(),
            reported: state.reported.into_iter().collect(),
        };
        relay.session = Session::of_carried(mode_of(&relay.pool), carried, statements);
        let hub = Rc::clone(&relay.hub);
        let named = state.named.into_iter().map(|named| {
            let content = Content {
                sql: named.sql,
                types: named.types,
                under: hub.catalog.borrow_mut().under(named.under),
                stale_before: relay.pool.stale_plans.get(),
                description: Description::Unasked,
            };
            (named.name, content)
        });
        relay.statements = Statements::carried(named.collect(), unnamed, &relay.hub);
        relay.wish = Wish {
            target: state
                .max_lag_s
                .map_or(Target::Primary, |max_lag_s| Target::Standby { max_lag_s }),
            seen: Lsn(state.seen),
            stale_ok: state.stale_ok,
        };
        if state.warns_of_gaps {
            relay.on_gap = OnGap::Warn;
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

impl Hub {
    /// Stops accepting clients, and sends each client to `heir` as soon as possible.
    pub fn give_away(self: &Rc<Self>, heir: Sender<Parcel>) {
        self.close_port();
        for listener in self.moving.admin_listeners.take() {
            listener.close();
        }
        *self.moving.heir.borrow_mut() = Some(heir);
        for entry in self.clients.borrow().values() {
            let _ = entry.events.send(Event::Move);
        }
    }

    /// Whether this shard is no longer needed. Closes the servers after the last client has moved,
    /// because relaying for TLS clients needs none.
    pub fn is_given_away(self: &Rc<Self>) -> bool {
        if !self.clients.borrow().is_empty() || self.moving.has_entering() {
            return false;
        }
        for pool in self.all_pools() {
            if !pool.machine.borrow().is_empty() {
                pool.machine.borrow_mut().pause();
                let acts = pool.machine.borrow_mut().reconnect(self.now_s());
                pool.carry_out(self, acts);
            }
        }
        self.moving.bound.get() == 0
    }

    /// Resumes the pools that `is_given_away` has paused.
    fn reopen(self: &Rc<Self>) {
        for pool in self.all_pools() {
            if !self.is_paused(&pool.key.database) {
                let acts = pool.machine.borrow_mut().resume(self.now_s());
                pool.carry_out(self, acts);
            }
        }
    }

    /// Aborts the takeover. The remaining clients stay.
    pub fn keep(self: &Rc<Self>) {
        self.moving.heir.borrow_mut().take();
        self.reopen();
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::config::Config;
    use crate::hub::testing::{key, logs_in_with, password, shard};
    use crate::loaded_config::Fresh;

    /// Hands over a client that has logged in to another process with this password.
    fn hand_over(hub: &Rc<Hub>, word: &str) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("its address");
        let _client = std::net::TcpStream::connect(address).expect("it listens");
        let (socket, _) = listener.accept().expect("a client");
        let state = State {
            version: VERSION,
            secret: vec![0; 4],
            user: key().user,
            database: key().database,
            proof: Some(Proof::Password(word.as_bytes().to_vec())),
            ..State::default()
        };
        let parcel = Parcel {
            socket: socket.into(),
            state: serde_json::to_vec(&state).expect("a text"),
        };
        unpack(parcel, false).expect("a client").welcome(hub);
    }

    #[test]
    fn a_client_that_is_handed_over_brings_no_old_password_back() {
        let runtime = crate::runtime().expect("a runtime");
        runtime.block_on(async {
            let config = r#"{"listen":[],"nodes":{}}"#;
            let config: Config = serde_json::from_str(config).expect("settings");
            let hub = shard(&Fresh::read(&config, [0; 32]).expect("no files"));
            hand_over(&hub, "first");
            assert!(logs_in_with(&hub, "first"), "there was none");
            let pool = hub.pool(&key(), Some(password("new"))).expect("a pool");
            hand_over(&hub, "old");
            assert!(logs_in_with(&hub, "new"));
            pool.outdated_since_s.set(Some(0.0));
            hand_over(&hub, "newer");
            assert!(logs_in_with(&hub, "newer"), "no server took the other");
        });
    }
}
