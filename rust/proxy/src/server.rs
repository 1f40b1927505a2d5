//! A connection to Postgres: connect, log in and cancel.
//!
//! Rules: every wait has a deadline, and no message from a server makes the proxy buffer more than
//! the table in `wire::frame` allows.

pub mod library;
pub mod own_query;
mod random;

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use flightmode_pooler::guc::SettingValues;
use flightmode_pooler::pool::ClientId;
use flightmode_pooler::prepared::ServerStatements;
use flightmode_pooler::replay::effects::Effects;
use flightmode_pooler::replay::receipt::LibrarySession;
use flightmode_pooler::session::ReportedState;
use flightmode_wire::frame::{ConnectionStage, FrameRules, Peer};
use flightmode_wire::scram::{ChannelBinding, Credential, ScramClient as Scram};
use flightmode_wire::server::{Authentication, FromServer};
use flightmode_wire::startup::{CancelKey, StartupMessage, StartupPacket, V3_0};
use flightmode_wire::{client, error_fields::ErrorFields};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;

use crate::login_backoff::LoginTimeout;
use crate::login_refusal::ConnectError;
use crate::net::buffers::acquire_buffer;
use crate::net::stream::{Stream, read_now, write_now};
use crate::recorder::Recorder;
use crate::session_baseline::{self, Baseline};
pub use random::{fill_random, generate_nonce};

/// A node's address and TLS settings.
#[derive(Clone)]
pub struct Endpoint {
    /// A host name or address. With a leading `/`, the directory of a Unix socket.
    pub host: String,
    pub port: u16,
    pub tls: Option<Arc<rustls::ClientConfig>>,
    /// Continue without TLS if the server does not offer it.
    pub tls_optional: bool,
    pub patience: Arc<LoginTimeout>,
}

/// The user, database, credential and startup settings of a login.
#[derive(Clone)]
pub struct LoginIdentity {
    pub user: Vec<u8>,
    pub database: Vec<u8>,
    pub credential: Option<Credential>,
    pub startup: Vec<(Vec<u8>, Vec<u8>)>,
}

/// A connection that has logged in.
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct ServerConn {
    pub stream: Stream,
    /// Bytes that were received and not processed yet.
    pub unread: BytesMut,
    /// Bytes that are waiting to be sent.
    pub unsent: BytesMut,
    pub reported: Rc<SettingValues>,
    /// The last reported value of `in_hot_standby`.
    pub is_standby: bool,
    /// It has announced an immediate shutdown. Its socket may stay open for a moment.
    pub ends: bool,
    pub key: Option<Rc<CancelKey>>,
    /// The client settings that are in effect on it.
    pub settings: Rc<SettingValues>,
    /// A client's startup values that it got in its login (see `relay::plain_server`).
    pub login_values: Vec<(Vec<u8>, Vec<u8>)>,
    pub prepared: ServerStatements,
    /// The client that used it last.
    pub last_client: Option<ClientId>,
    /// Its library does not know yet that the client has changed.
    pub has_new_client: bool,
    /// The last message that it got was a Flush.
    pub was_flushed: bool,
    /// Its baseline at login (see `session_baseline`). `None` if it could not be asked.
    pub baseline: Option<Box<Baseline>>,
    /// The defaults of its role turn warnings off. A pool's server sends them all the same.
    pub is_muted_by_default: bool,
    /// Set if it has loaded the proxy's library.
    pub library: Option<LibrarySession>,
    pub state: ReportedState,
    /// What the library has reported of the current unit.
    pub effects: Effects,
    /// Set unless replay is off.
    pub recorder: Option<Box<Recorder>>,
}

/// Connects and logs in. `usual` is the timeout for connecting, and also for the login unless the
/// server is known to be slow.
pub async fn connect(
    target: &Endpoint,
    identity: &LoginIdentity,
    usual: Duration,
    most_prepared: usize,
) -> Result<ServerConn, ConnectError> {
    try_both_passwords(identity, async |identity| {
        let way = open_with_timeout(usual, target).await?;
        let login = start_session(way, target, identity, most_prepared);
        target.patience.run_login(usual, login).await
    })
    .await
}

/// Like `connect`, and also asks for the server's baseline.
///
/// If the role's defaults turn warnings off and the library is missing, it logs in again with them (see
/// `pooler::keep_warnings`). Only a setting of the login outlasts RESET and DISCARD.
pub async fn connect_for_pool(
    target: &Endpoint,
    identity: &LoginIdentity,
    usual: Duration,
    most_prepared: usize,
) -> Result<ServerConn, ConnectError> {
    let server = connect_with_baseline(target, identity, usual, most_prepared).await?;
    if !server.is_muted_by_default {
        return Ok(server);
    }
    drop(server);
    let mut louder = identity.clone();
    (louder.startup).push((b"client_min_messages".to_vec(), b"warning".to_vec()));
    let mut server = connect_with_baseline(target, &louder, usual, most_prepared).await?;
    server.is_muted_by_default = true;
    Ok(server)
}

async fn connect_with_baseline(
    target: &Endpoint,
    identity: &LoginIdentity,
    usual: Duration,
    most_prepared: usize,
) -> Result<ServerConn, ConnectError> {
    try_both_passwords(identity, async |identity| {
        let way = open_with_timeout(usual, target).await?;
        let login = async {
            let mut server = start_session(way, target, identity, most_prepared).await?;
            server.baseline = server.query_baseline().await.map(Box::new);
            Ok(server)
        };
        target.patience.run_login(usual, login).await
    })
    .await
}

/// Logs in. Of two passwords it tries the first, the second, and the first again, because the role
/// may get the first one between two attempts.
async fn try_both_passwords(
    identity: &LoginIdentity,
    attempt: impl AsyncFn(&LoginIdentity) -> Result<ServerConn, ConnectError>,
) -> Result<ServerConn, ConnectError> {
    if let Some(Credential::Either(first, second)) = &identity.credential {
        for word in [first, second] {
            let mut with_one = identity.clone();
            with_one.credential = Some(Credential::Password(word.clone()));
            match attempt(&with_one).await {
                Err(wrong) if matches!(wrong.permanent_error(), Some(("28P01", _))) => (),
                outcome => return outcome,
            }
        }
    }
    attempt(identity).await
}

async fn open_with_timeout(usual: Duration, target: &Endpoint) -> Result<Stream, ConnectError> {
    let way = tokio::time::timeout(usual, open_socket(target)).await;
    way.unwrap_or(Err(ConnectError::Timeout))
}

async fn start_session(
    way: Stream,
    target: &Endpoint,
    identity: &LoginIdentity,
    most_prepared: usize,
) -> Result<ServerConn, ConnectError> {
    let mut stream = start_tls(way, target).await?;
    let binding = channel_binding(&stream);
    send_startup(&mut stream, identity).await?;
    log_in(stream, identity, binding, most_prepared).await
}

/// The timeout of a cancel request.
pub const CANCEL_WITHIN: Duration = Duration::from_secs(5);

/// Sends a cancel request. Returns when the server has closed that connection, so that the request
/// can have no further effect.
pub async fn send_cancel(target: &Endpoint, key: &CancelKey, within: Duration) -> Result<(), ConnectError> {
    let ask = async {
        let mut stream = open_stream(target).await?;
        let mut request = Vec::new();
        StartupPacket::Cancel(key.clone()).write(&mut request);
        stream.write_all(&request).await?;
        stream.flush().await?;
        let mut nothing = [0; 64];
        while stream.read(&mut nothing).await? > 0 {}
        Ok(())
    };
    let done = tokio::time::timeout(within, ask).await;
    done.unwrap_or(Err(ConnectError::Timeout))
}

/// Whether the server accepts logins now. It does if it asks for authentication, or refuses for a
/// reason other than a startup or shutdown.
pub async fn accepts_logins(target: &Endpoint, within: Duration) -> bool {
    let ask = async {
        let mut stream = open_stream(target).await?;
        let nobody = LoginIdentity {
            user: b"flightmode".to_vec(),
            database: b"postgres".to_vec(),
            credential: None,
            startup: Vec::new(),
        };
        send_startup(&mut stream, &nobody).await?;
        let mut answer = BytesMut::with_capacity(512);
        let rules = FrameRules::new(Peer::Server, ConnectionStage::Login);
        loop {
            match rules.peek_header(&answer).map_err(|wrong| protocol_error(&wrong))? {
                Some(frame) if frame.tag != b'E' => return Ok(true),
                Some(frame) if answer.len() >= frame.len => {
                    let report = ErrorFields::read(&answer[5..frame.len]);
                    let report = report.map_err(|wrong| protocol_error(&wrong))?;
                    let code = report.sqlstate().unwrap_or("57");
                    return Ok(!code.starts_with("57"));
                }
                _ if stream.read_buf(&mut answer).await? == 0 => return Ok(false),
                _ => (),
            }
        }
    };
    let asked: Result<Result<bool, ConnectError>, _> = tokio::time::timeout(within, ask).await;
    matches!(asked, Ok(Ok(true)))
}

/// Opens a connection, with TLS if it is configured.
pub async fn open_stream(target: &Endpoint) -> Result<Stream, ConnectError> {
    start_tls(open_socket(target).await?, target).await
}

/// Opens the socket. The host's kernel accepts it, however busy the server is.
async fn open_socket(target: &Endpoint) -> Result<Stream, ConnectError> {
    if target.host.starts_with('/') {
        let path = format!("{}/.s.PGSQL.{}", target.host, target.port);
        return Ok(Stream::Unix(UnixStream::connect(path).await?));
    }
    let stream = TcpStream::connect((target.host.as_str(), target.port)).await?;
    set_keepalive(&stream)?;
    Ok(Stream::Tcp(stream))
}

/// Sets TCP keepalive, so that a vanished host is noticed in seconds instead of a quarter of an
/// hour. `liveness` covers connections with unacknowledged data.
///
/// With only two probes, 1 % of lost packets would end a quiet connection about once an hour.
pub fn set_keepalive(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = socket2::SockRef::from(stream);
    let keepalive = socket2::TcpKeepalive::new()
        .with_time(Duration::from_secs(1))
        .with_interval(Duration::from_secs(1))
        .with_retries(3);
    socket.set_tcp_keepalive(&keepalive)
}

/// Starts TLS, if it is configured.
async fn start_tls(way: Stream, target: &Endpoint) -> Result<Stream, ConnectError> {
    let (mut stream, tls) = match (way, &target.tls) {
        (Stream::Tcp(stream), Some(tls)) => (stream, Arc::clone(tls)),
        (other, _) => return Ok(other),
    };
    let mut request = Vec::new();
    StartupPacket::Ssl.write(&mut request);
    stream.write_all(&request).await?;
    match stream.read_u8().await? {
        b'S' => (),
        b'N' if target.tls_optional => return Ok(Stream::Tcp(stream)),
        b'N' => return Err(ConnectError::Protocol("the server does not support TLS".to_owned())),
        other => {
            let words = format!("unexpected reply 0x{other:02x} to the TLS request");
            return Err(ConnectError::Protocol(words));
        }
    }
    let name = ServerName::try_from(target.host.clone())
        .map_err(|_| ConnectError::Protocol(format!("{} is not a valid host name", target.host)))?;
    let secured = TlsConnector::from(tls).connect(name, stream).await?;
    Ok(Stream::Tls(Box::new(secured)))
}

fn channel_binding(stream: &Stream) -> ChannelBinding {
    let Stream::Tls(tls) = stream else {
        return ChannelBinding::Impossible;
    };
    let (_, connection) = tls.get_ref();
    let certificate = connection.peer_certificates().and_then(<[_]>::first);
    // Without a hash, do not claim to support channel binding. Postgres would suspect a downgrade
    // attack, and refuse.
    let hash = certificate.and_then(|found| crate::tls::channel_binding_hash(found));
    hash.map_or(ChannelBinding::Impossible, ChannelBinding::EndPoint)
}

async fn send_startup(stream: &mut Stream, identity: &LoginIdentity) -> io::Result<()> {
    let mut parameters: Vec<(&[u8], &[u8])> = vec![(b"user", &identity.user), (b"database", &identity.database)];
    parameters.extend(identity.startup.iter().map(|(name, value)| (&**name, &**value)));
    let startup = StartupMessage {
        version: V3_0,
        parameters,
    };
    let mut bytes = Vec::new();
    StartupPacket::Startup(startup).write(&mut bytes);
    stream.write_all(&bytes).await?;
    stream.flush().await
}

async fn log_in(
    mut stream: Stream,
    identity: &LoginIdentity,
    binding: ChannelBinding,
    most_prepared: usize,
) -> Result<ServerConn, ConnectError> {
    let mut unread = BytesMut::with_capacity(4096);
    let mut reported = Vec::new();
    let mut key = None;
    let mut exchange = None;
    let rules = FrameRules::new(Peer::Server, ConnectionStage::Login);
    loop {
        let frame = loop {
            match rules.peek_header(&unread).map_err(|wrong| protocol_error(&wrong))? {
                Some(frame) if unread.len() >= frame.len => break frame,
                _ => (),
            }
            if stream.read_buf(&mut unread).await? == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
        };
        let bytes = unread.split_to(frame.len);
        let body = &bytes[5..];
        match FromServer::read(frame.tag, body).map_err(|wrong| protocol_error(&wrong))? {
            FromServer::Authentication(request) => {
                let mut answer = Vec::new();
                authenticate(&request, identity, &binding, &mut exchange, &mut answer)?;
                stream.write_all(&answer).await?;
                stream.flush().await?;
            }
            FromServer::BackendKeyData(found) => key = Some(Rc::new(found)),
            FromServer::ParameterStatus { name, value } => {
                reported.push((name.to_vec(), value.to_vec()));
            }
            FromServer::ReadyForQuery(_) => break,
            FromServer::Error(report) => return Err(ConnectError::from_error_response(&report)),
            FromServer::Notice(_) | FromServer::NegotiateProtocolVersion { .. } => (),
            other => return Err(ConnectError::Protocol(format!("unexpected {other:?} during the login"))),
        }
    }
    let mut server = ServerConn {
        stream,
        unread,
        unsent: BytesMut::new(),
        is_standby: false,
        reported: Rc::default(),
        key,
        settings: Rc::default(),
        login_values: Vec::new(),
        prepared: ServerStatements::new(most_prepared),
        last_client: None,
        has_new_client: false,
        was_flushed: false,
        ends: false,
        baseline: None,
        is_muted_by_default: false,
        recorder: None,
        library: None,
        state: ReportedState::default(),
        effects: Effects::default(),
    };
    for (name, value) in reported {
        server.on_parameter_status(&name, &value);
    }
    Ok(server)
}

fn authenticate(
    request: &Authentication,
    identity: &LoginIdentity,
    binding: &ChannelBinding,
    exchange: &mut Option<Scram>,
    answer: &mut Vec<u8>,
) -> Result<(), ConnectError> {
    let lacking = || {
        let words = "the server requires a password, and the proxy has none for this user";
        ConnectError::from_sqlstate("28P01", words)
    };
    match request {
        Authentication::Ok => (),
        Authentication::Sasl(offer) => {
            let credential = identity.credential.clone().ok_or_else(lacking)?;
            let mechanism = Scram::choose_mechanism(offer, binding)
                .ok_or_else(|| ConnectError::Protocol("the server does not offer SCRAM-SHA-256".to_owned()))?;
            let started = Scram::new(mechanism, credential, binding.clone(), &generate_nonce())
                .map_err(|wrong| protocol_error(&wrong))?;
            let first = started.first_message();
            client::SaslInitialResponse {
                mechanism: mechanism.as_bytes(),
                data: Some(first.as_bytes()),
            }
            .write(answer);
            *exchange = Some(started);
        }
        Authentication::SaslContinue(challenge) => {
            let started = exchange.as_mut().ok_or_else(lacking)?;
            let last = started
                .answer_challenge(challenge)
                .map_err(|wrong| protocol_error(&wrong))?;
            client::write_sasl_response(answer, last.as_bytes());
        }
        Authentication::SaslFinal(proof) => {
            let started = exchange.as_mut().ok_or_else(lacking)?;
            started.verify_server(proof).map_err(|wrong| protocol_error(&wrong))?;
        }
        Authentication::CleartextPassword | Authentication::Md5Password(_) => {
            // Report it as a permanent error, because a retry would get the same request.
            let words = "the server asks for a password in a form that is not safe; use scram-sha-256";
            return Err(ConnectError::from_sqlstate("28P01", words));
        }
        Authentication::Other { number, .. } => {
            return Err(ConnectError::Protocol(format!(
                "unsupported authentication method {number}"
            )));
        }
    }
    Ok(())
}

pub fn protocol_error(wrong: &dyn std::error::Error) -> ConnectError {
    ConnectError::Protocol(wrong.to_string())
}

/// Formats a client's address for the log.
pub fn format_peer(address: Option<SocketAddr>) -> String {
    address.map_or_else(|| "a local client".to_owned(), |address| address.to_string())
}

/// Servers report this parameter since version 14.
const STANDBY: &[u8] = b"in_hot_standby";

impl ServerConn {
    /// Asks a new server for its baseline. `None` if it can't say: then it is never checked.
    pub async fn query_baseline(&mut self) -> Option<Baseline> {
        let sql = session_baseline::build_query(&self.reported, self.library.is_some())?;
        let answer = self.query(sql).await.ok()?;
        let text = answer.rows().next()?.pop()??;
        self.is_muted_by_default = session_baseline::lacks_warnings(text);
        session_baseline::parse_text(text)
    }

    /// Records a `ParameterStatus`.
    pub fn on_parameter_status(&mut self, name: &[u8], value: &[u8]) {
        if self.take_report(name, value) {
            return;
        }
        Rc::make_mut(&mut self.reported).insert(name.to_vec(), value.to_vec());
        if name == STANDBY {
            self.is_standby = value == b"on";
        }
    }

    /// Whether all output has been written to the socket.
    pub fn is_flushed(&self) -> bool {
        self.unsent.is_empty() && !self.stream.has_buffered_tls()
    }

    /// Sends bytes, and queues in `unsent` what the socket does not take. `unsent` must be empty.
    pub fn send(&mut self, bytes: &[u8]) {
        self.announce_client();
        acquire_buffer(&mut self.unsent);
        self.unsent.extend_from_slice(bytes);
        let sent = write_now(&self.stream, &self.unsent);
        self.unsent.advance(sent);
    }

    /// Whether an idle server is still usable. Parameters and notices are consumed. Any other
    /// message, or a closed socket, makes it unusable.
    pub fn is_usable(&mut self) -> bool {
        loop {
            match read_now(&mut self.stream, &mut self.unread) {
                Ok(length) if length > 0 => (),
                Err(wrong) if wrong.kind() == io::ErrorKind::WouldBlock => {
                    return self.consume_idle_messages() && !self.ends;
                }
                _ => return false,
            }
        }
    }

    fn consume_idle_messages(&mut self) -> bool {
        let rules = FrameRules::new(Peer::Server, ConnectionStage::Session);
        while let Ok(Some(frame)) = rules.peek_header(&self.unread) {
            if self.unread.len() < frame.len {
                break;
            }
            let bytes = self.unread.split_to(frame.len);
            match FromServer::read(frame.tag, &bytes[5..]) {
                Ok(FromServer::ParameterStatus { name, value }) => {
                    self.on_parameter_status(name, value);
                }
                Ok(FromServer::Notice(report)) => self.ends |= report.is_immediate_shutdown(),
                _ => return false,
            }
        }
        true
    }
}
