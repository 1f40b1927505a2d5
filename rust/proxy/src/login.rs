//! Handles a client's login: TLS, the startup packet and authentication.
//!
//! Until it is authenticated, a client may use at most `preauth_bytes` of memory and `preauth_s` of
//! time.

use std::cell::Cell;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use flightmode_wire::client::SaslInitialResponse;
use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::frame::{ConnectionStage, FrameRules, Peer};
use flightmode_wire::handshake::{EncryptionOffer, Handshake, HandshakeStep};
use flightmode_wire::scram::{ChannelBinding, Credential, ScramServer as Scram, ScramVerifier};
use flightmode_wire::server::{Authentication, FromServer};
use flightmode_wire::startup::{CancelKey, NegotiatedVersion, StartupPacket};
use md5::{Digest, Md5};
use subtle::ConstantTimeEq;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::authenticator::Authenticator;
use crate::config::{AuthMethod, Config};
use crate::error_counts::is_interactive_tool;
use crate::net::prefixed::PrefixedStream;
use crate::net::stream::Stream;
use crate::server::{fill_random, format_peer, generate_nonce};
use crate::users::{UserSecret, find_auth_method};

/// The share of `preauth_s` that looking up the user may take. The rest is for the error or the
/// password.
const KNOWN_WITHIN: f64 = 0.9;

/// An authenticated client.
pub struct LoggedInClient {
    pub stream: Stream,
    pub unread: BytesMut,
    pub user: String,
    pub database: String,
    /// The startup parameters that are settings.
    pub settings: Vec<(Vec<u8>, Vec<u8>)>,
    pub credential: Option<Credential>,
    /// A `NegotiateProtocolVersion` message that must be sent before the login ends.
    pub negotiation: Vec<u8>,
    pub secret_len: usize,
    /// The `replication` parameter. Such a client needs a server of its own.
    pub replication: Option<Vec<u8>>,
}

impl LoggedInClient {
    pub fn kind(&self) -> ClientKind {
        let is_tool = |(name, value): &(Vec<u8>, Vec<u8>)| name == b"application_name" && is_interactive_tool(value);
        if self.settings.iter().any(is_tool) {
            ClientKind::Person
        } else {
            ClientKind::Application
        }
    }
}

/// The kind of client behind a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientKind {
    /// It has not asked to log in, or has broken the protocol: a port scanner or a health check.
    Stranger,
    /// An interactive tool, such as psql.
    Person,
    Application,
}

/// A connection that may be refused, for the log and the statistics.
pub struct LoginAttempt {
    pub address: String,
    pub kind: ClientKind,
}

impl LoginAttempt {
    pub fn new(address: Option<SocketAddr>, kind: ClientKind) -> Self {
        let address = format_peer(address);
        Self { address, kind }
    }
}

/// What a new connection turned out to be.
pub enum ConnectionKind {
    Guest(Box<LoggedInClient>),
    /// A cancel request. Its connection MUST stay open until the request can have no further
    /// effect. The sender takes the close as that signal, and then starts its next statement.
    Cancel(CancelKey, Stream),
}

/// Why a login failed.
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    #[error("the connection broke: {0}")]
    Broken(#[from] io::Error),
    #[error("{message}")]
    Told {
        sqlstate: &'static str,
        message: String,
        asker: ClientKind,
    },
}

fn login_error(sqlstate: &'static str, message: impl Into<String>) -> LoginError {
    LoginError::Told {
        sqlstate,
        message: message.into(),
        asker: ClientKind::Stranger,
    }
}

impl LoginError {
    /// Notes who has asked to log in. A health check may ask, and then send no password message.
    fn with_attempt(mut self, who: ClientKind) -> Self {
        if let Self::Told { sqlstate, asker, .. } = &mut self
            && *sqlstate != "08P01"
        {
            *asker = who;
        }
        self
    }
}

/// Runs the login of a new connection. The caller must apply a timeout. `asker` says who has asked
/// to log in, also if that timeout ends the login.
pub async fn run_login(
    mut stream: Stream,
    address: Option<IpAddr>,
    auth: &Rc<Authenticator>,
    config: &Config,
    asker: &Cell<ClientKind>,
) -> Result<ConnectionKind, LoginError> {
    let mut unread = BytesMut::with_capacity(1024);
    let within = Duration::from_secs_f64(config.limits.preauth_s.max(0.1) * KNOWN_WITHIN);
    let until = Instant::now() + within;
    let outcome = run_handshake(&mut stream, &mut unread, address, auth, config, until, asker).await;
    match outcome {
        Ok(FirstPacket::Cancel(key)) => Ok(ConnectionKind::Cancel(key, stream)),
        Ok(FirstPacket::Guest(mut guest)) => {
            guest.stream = stream;
            guest.unread = unread;
            Ok(ConnectionKind::Guest(guest))
        }
        Err(refused) => {
            if let LoginError::Told { sqlstate, message, .. } = &refused {
                let mut bytes = Vec::new();
                ErrorFields::new("FATAL", sqlstate, message).write_error(&mut bytes);
                // The client may already have disconnected.
                let _ = stream.write_all(&bytes).await;
                let _ = stream.shutdown().await;
            }
            Err(refused)
        }
    }
}

enum FirstPacket {
    Guest(Box<LoggedInClient>),
    Cancel(CancelKey),
}

async fn run_handshake(
    stream: &mut Stream,
    unread: &mut BytesMut,
    address: Option<IpAddr>,
    auth: &Rc<Authenticator>,
    config: &Config,
    until: Instant,
    asker: &Cell<ClientKind>,
) -> Result<FirstPacket, LoginError> {
    let mut greeting = Handshake::new(EncryptionOffer {
        tls: auth.acceptor.is_some() && matches!(stream, Stream::Tcp(_)),
        tls_only: auth.tls_only && matches!(stream, Stream::Tcp(_)),
    });
    loop {
        read_at_least(stream, unread, 1, config).await?;
        if greeting
            .is_direct_tls(unread[0])
            .map_err(|wrong| login_error("08P01", wrong.to_string()))?
        {
            accept_tls(stream, unread, auth).await?;
            let alpn = negotiated_alpn(stream);
            greeting
                .on_direct_tls_done(alpn.as_deref())
                .map_err(|wrong| login_error("08P01", wrong.to_string()))?;
            continue;
        }
        let read = StartupPacket::read(unread).map_err(|wrong| login_error("08P01", wrong.to_string()))?;
        let Some((_, length)) = read else {
            let have = unread.len();
            read_at_least(stream, unread, have + 1, config).await?;
            continue;
        };
        let packet = unread.split_to(length);
        let Ok(Some((opening, _))) = StartupPacket::read(&packet) else {
            return Err(login_error("08P01", "the startup packet changed while it was read"));
        };
        let step = greeting
            .on_packet(opening, unread.len())
            .map_err(|wrong| login_error("08P01", wrong.to_string()))?;
        match step {
            HandshakeStep::Refuse => stream.write_all(b"N").await?,
            HandshakeStep::AcceptTls => {
                stream.write_all(b"S").await?;
                accept_tls(stream, unread, auth).await?;
                greeting.on_tls_done();
            }
            HandshakeStep::Cancel(key) => return Ok(FirstPacket::Cancel(key)),
            HandshakeStep::Login(startup) => {
                let negotiated = startup.negotiate_version();
                let guest = parse_startup(&startup, &negotiated, config);
                let guest = guest.map_err(|refused| refused.with_attempt(ClientKind::Application))?;
                asker.set(guest.kind());
                let guest = authenticate(stream, unread, address, auth, config, guest, until).await;
                let guest = guest.map_err(|refused| refused.with_attempt(asker.get()))?;
                return Ok(FirstPacket::Guest(Box::new(guest)));
            }
        }
    }
}

/// Reads until `unread` has `wanted` bytes.
async fn read_at_least(
    stream: &mut Stream,
    unread: &mut BytesMut,
    wanted: usize,
    config: &Config,
) -> Result<(), LoginError> {
    while unread.len() < wanted {
        if unread.len() >= config.limits.preauth_bytes {
            return Err(login_error("08P01", "too much data was sent before the login"));
        }
        if stream.read_buf(unread).await? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
    }
    Ok(())
}

async fn accept_tls(stream: &mut Stream, unread: &mut BytesMut, auth: &Rc<Authenticator>) -> Result<(), LoginError> {
    let (Some(acceptor), Stream::Tcp(_)) = (&auth.acceptor, &*stream) else {
        return Err(login_error("08P01", "TLS is not available here"));
    };
    let plain = std::mem::replace(stream, Stream::Gone);
    let Stream::Tcp(tcp) = plain else {
        return Err(login_error("08P01", "TLS is not available here"));
    };
    let first = PrefixedStream {
        front: unread.split().freeze(),
        stream: tcp,
    };
    let secured = acceptor.accept(first).await?;
    *stream = Stream::ClientTls(Box::new(secured));
    Ok(())
}

fn negotiated_alpn(stream: &Stream) -> Option<Vec<u8>> {
    match stream {
        Stream::ClientTls(tls) => tls.get_ref().1.alpn_protocol().map(<[u8]>::to_vec),
        _ => None,
    }
}

fn parse_startup(
    startup: &flightmode_wire::startup::StartupMessage,
    negotiated: &NegotiatedVersion,
    config: &Config,
) -> Result<LoggedInClient, LoginError> {
    let text = |bytes: &[u8], what: &str| {
        String::from_utf8(bytes.to_vec())
            .map_err(|_| login_error("22021", format!("the name of the {what} is not UTF-8")))
    };
    let user = text(startup.user(), "user")?;
    let database = text(startup.database(), "database")?;
    let mut settings = Vec::new();
    let options = startup
        .parse_options()
        .map_err(|wrong| login_error("22023", wrong.to_string()))?;
    let own = startup
        .parameters
        .iter()
        .map(|(name, value)| (name.to_vec(), value.to_vec()));
    for (name, value) in options.into_iter().chain(own) {
        let lower = name.to_ascii_lowercase();
        let is_ours = matches!(lower.as_slice(), b"user" | b"database" | b"options" | b"replication");
        let is_ignored = config.ignore_startup.iter().any(|word| word.as_bytes() == lower);
        let says_nothing = lower.starts_with(b"_pq_.") || is_ignorable_setting(&lower, &value);
        if !is_ours && !is_ignored && !says_nothing {
            settings.push((lower, value));
        }
    }
    let mut negotiation = Vec::new();
    if negotiated.must_answer {
        FromServer::NegotiateProtocolVersion {
            version: negotiated.version,
            unknown: negotiated.unknown.clone(),
        }
        .write(&mut negotiation);
    }
    let replication = startup.parameter(b"replication").filter(|word| {
        !matches!(
            word.to_ascii_lowercase().as_slice(),
            b"" | b"0" | b"off" | b"false" | b"no"
        )
    });
    Ok(LoggedInClient {
        stream: Stream::Gone,
        unread: BytesMut::new(),
        user,
        database,
        settings,
        credential: None,
        negotiation,
        secret_len: negotiated.secret_len(),
        replication: replication.map(<[u8]>::to_vec),
    })
}

/// Whether a startup setting can be ignored. JDBC sets `extra_float_digits`, but since Postgres 12
/// every value above 0 means full precision, like the default. Applying it would cost a query at
/// each change of client.
fn is_ignorable_setting(name: &[u8], value: &[u8]) -> bool {
    name == b"extra_float_digits" && matches!(value, [b'1'..=b'3'])
}

async fn authenticate(
    stream: &mut Stream,
    unread: &mut BytesMut,
    address: Option<IpAddr>,
    auth: &Rc<Authenticator>,
    config: &Config,
    mut guest: LoggedInClient,
    until: Instant,
) -> Result<LoggedInClient, LoginError> {
    let in_tls = stream.is_tls();
    let method = find_auth_method(&config.auth.rules, address, in_tls, &guest.database, &guest.user);
    let known = auth.look_up_secret(&guest.user, method, until).await;
    let known = known.map_err(|wrong| {
        tracing::warn!(user = guest.user, "auth_query: {wrong}");
        login_error("57P03", "could not look up this user's secret in the database")
    })?;
    let mut early = std::mem::take(&mut guest.negotiation);
    if !early.is_empty() {
        stream.write_all(&early).await?;
        stream.flush().await?;
        early.clear();
    }
    guest.credential = known.as_ref().and_then(UserSecret::credential);
    match method {
        AuthMethod::Trust => (),
        AuthMethod::Scram | AuthMethod::Md5 if auth.requires_scram(method, known.as_ref()) => {
            let proven = authenticate_scram(stream, unread, &guest.user, known.as_ref(), auth, config)
                .await
                .inspect_err(|_| auth.expire_secret_soon(&guest.user))?;
            guest.credential.get_or_insert(Credential::Keys(proven));
        }
        AuthMethod::Scram | AuthMethod::Md5 => {
            authenticate_md5(stream, unread, &guest.user, known.as_ref(), config)
                .await
                .inspect_err(|_| auth.expire_secret_soon(&guest.user))?;
        }
        AuthMethod::Cert => {
            let name = common_name(stream);
            if name.as_deref() != Some(guest.user.as_str()) {
                let words = format!("certificate authentication failed for user \"{}\"", guest.user);
                return Err(login_error("28000", words));
            }
        }
        AuthMethod::Reject => {
            let words = format!(
                "no rule of [proxy] admits user \"{}\" to database \"{}\"{}",
                guest.user,
                guest.database,
                if in_tls { "" } else { " without TLS" }
            );
            return Err(login_error("28000", words));
        }
    }
    Ok(guest)
}

async fn read_password_message(
    stream: &mut Stream,
    unread: &mut BytesMut,
    config: &Config,
) -> Result<BytesMut, LoginError> {
    let rules = FrameRules::new(Peer::Client, ConnectionStage::Login);
    loop {
        let frame = rules
            .peek_header(unread)
            .map_err(|wrong| login_error("08P01", wrong.to_string()))?;
        match frame {
            Some(frame) if unread.len() >= frame.len => {
                let mut message = unread.split_to(frame.len);
                return Ok(message.split_off(5));
            }
            _ => {
                let have = unread.len();
                read_at_least(stream, unread, have + 1, config).await?;
            }
        }
    }
}

async fn send_auth_request(stream: &mut Stream, request: Authentication<'_>) -> Result<(), LoginError> {
    let mut bytes = Vec::new();
    FromServer::Authentication(request).write(&mut bytes);
    stream.write_all(&bytes).await?;
    Ok(stream.flush().await?)
}

async fn authenticate_scram(
    stream: &mut Stream,
    unread: &mut BytesMut,
    user: &str,
    known: Option<&UserSecret>,
    auth: &Rc<Authenticator>,
    config: &Config,
) -> Result<flightmode_wire::scram::KeyPair, LoginError> {
    let failed = || login_error("28P01", format!("password authentication failed for user \"{user}\""));
    let secret = match known {
        Some(UserSecret::Scram(secret)) => secret.clone(),
        Some(UserSecret::Password { scram, .. }) => scram.clone(),
        // A mock secret fails as slowly as a wrong password.
        Some(UserSecret::Md5(_)) | None => ScramVerifier::mock(user.as_bytes(), &auth.mock_key),
    };
    let binding = match &auth.end_point {
        Some(hash) if stream.is_tls() => ChannelBinding::EndPoint(hash.clone()),
        _ => ChannelBinding::Impossible,
    };
    let offer = Scram::mechanisms(&binding).iter().map(|name| name.as_bytes()).collect();
    send_auth_request(stream, Authentication::Sasl(offer)).await?;
    let mut exchange = Scram::new(secret, binding, &generate_nonce()).map_err(|_| failed())?;
    let first = read_password_message(stream, unread, config).await?;
    let first = SaslInitialResponse::read(&first).map_err(|wrong| login_error("08P01", wrong.to_string()))?;
    let challenge = exchange
        .build_challenge(first.mechanism, first.data.unwrap_or_default())
        .map_err(|wrong| login_error("08P01", wrong.to_string()))?;
    send_auth_request(stream, Authentication::SaslContinue(challenge.as_bytes())).await?;
    let last = read_password_message(stream, unread, config).await?;
    let proven = exchange.verify_proof(&last).map_err(|_| failed())?;
    send_auth_request(stream, Authentication::SaslFinal(proven.last.as_bytes())).await?;
    Ok(proven.keys)
}

async fn authenticate_md5(
    stream: &mut Stream,
    unread: &mut BytesMut,
    user: &str,
    known: Option<&UserSecret>,
    config: &Config,
) -> Result<(), LoginError> {
    let mut salt = [0; 4];
    fill_random(&mut salt);
    send_auth_request(stream, Authentication::Md5Password(salt)).await?;
    let answer = read_password_message(stream, unread, config).await?;
    let digest_of = |word| encode_hex(&Md5::new().chain_update(word).chain_update(user).finalize());
    let inners = match known {
        Some(UserSecret::Md5(digest)) => vec![digest[3..].to_owned()],
        Some(UserSecret::Password { word, also, .. }) => [word].into_iter().chain(also).map(digest_of).collect(),
        Some(UserSecret::Scram(_)) | None => Vec::new(),
    };
    let given = answer.strip_suffix(&[0]).unwrap_or(&answer);
    let is_right = inners.iter().any(|inner| {
        let outer = encode_hex(&Md5::new().chain_update(inner).chain_update(salt).finalize());
        bool::from(format!("md5{outer}").as_bytes().ct_eq(given))
    });
    if is_right {
        Ok(())
    } else {
        Err(login_error(
            "28P01",
            format!("password authentication failed for user \"{user}\""),
        ))
    }
}

fn encode_hex(bytes: &[u8]) -> String {
    use std::fmt::Write as _;
    bytes.iter().fold(String::new(), |mut text, byte| {
        // Writing to a String does not fail.
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// The common name of the client's certificate. rustls has already verified it against the
/// configured CA.
fn common_name(stream: &Stream) -> Option<String> {
    let Stream::ClientTls(tls) = stream else {
        return None;
    };
    let certificate = tls.get_ref().1.peer_certificates()?.first()?;
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let name = parsed.subject().iter_common_name().next()?;
    name.as_str().ok().map(str::to_owned)
}
