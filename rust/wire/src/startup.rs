//! The packets before the first typed message: startup, cancel, and requests for encryption.
//!
//! As in Postgres, such a packet has at most 10 000 bytes. Its length is checked before any byte of
//! its body is awaited.
//!
//! Source: Postgres manual, "Message Flow: Start-up", "Canceling Requests", "SSL Session
//! Encryption", "GSSAPI Session Encryption"; protocol 3.2 of Postgres 18.

use std::fmt;

use subtle::ConstantTimeEq;

use crate::cursor::{Cursor, Malformed, write_cstring, write_untyped};

/// Protocol 3.0.
pub const V3_0: u32 = 3 << 16;
/// Protocol 3.2: cancel keys of up to 256 bytes.
pub const V3_2: u32 = V3_0 + 2;
/// The greatest start-up packet, in bytes, with its length.
pub const LONGEST: usize = 10_000;
/// The first byte of a TLS handshake: a client that starts TLS at once (Postgres 17).
pub const TLS_FIRST_BYTE: u8 = 0x16;

const CANCEL: u32 = 80_877_102;
const SSL: u32 = 80_877_103;
const GSS: u32 = 80_877_104;
const SECRET_LENGTH: std::ops::RangeInclusive<usize> = 4..=256;

/// A cancel key: a number, and a secret of 4 bytes (3.0) or up to 256 bytes (3.2).
///
/// It compares secrets in constant time, and never prints them.
#[derive(Clone, zeroize::ZeroizeOnDrop)]
pub struct CancelKey {
    pid: u32,
    secret: Vec<u8>,
}

impl CancelKey {
    /// `None` if the secret is not of 4 to 256 bytes.
    pub fn new(pid: u32, secret: &[u8]) -> Option<Self> {
        SECRET_LENGTH.contains(&secret.len()).then(|| Self {
            pid,
            secret: secret.to_vec(),
        })
    }

    /// The number. In a server's key, it is the backend's pid.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// The secret, for passing a cancel request to another process. Never log it.
    pub fn secret(&self) -> &[u8] {
        &self.secret
    }

    pub(crate) fn read(body: &[u8]) -> Result<Self, Malformed> {
        let mut at = Cursor::new(body, "cancel key");
        let pid = at.read_u32()?;
        Self::new(pid, at.remaining()).ok_or(at.malformed_error())
    }

    pub(crate) fn write_fields(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.pid.to_be_bytes());
        out.extend_from_slice(&self.secret);
    }
}

impl PartialEq for CancelKey {
    fn eq(&self, other: &Self) -> bool {
        self.pid == other.pid && bool::from(self.secret.ct_eq(&other.secret))
    }
}

impl Eq for CancelKey {}

impl fmt::Debug for CancelKey {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "CancelKey {{ pid: {}, .. }}", self.pid)
    }
}

/// A setting's name and value.
pub type Setting = (Vec<u8>, Vec<u8>);

/// A packet before the login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartupPacket<'a> {
    /// `SSLRequest`.
    Ssl,
    /// `GSSENCRequest`.
    Gss,
    /// `CancelRequest`: cancel the statement of this key's session.
    Cancel(CancelKey),
    /// `StartupMessage`.
    Startup(StartupMessage<'a>),
}

/// The protocol version and parameters of a startup packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartupMessage<'a> {
    /// Major version in the upper sixteen bits, minor in the lower.
    pub version: u32,
    /// Names and values, in their order.
    pub parameters: Vec<(&'a [u8], &'a [u8])>,
}

/// Why a connection's first packet is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartupError {
    /// The length is impossible. HTTP, SSH and TLS fail here.
    #[error("invalid length of startup packet: {0}")]
    Length(u32),
    /// The protocol's major version is not supported.
    #[error("unsupported frontend protocol {}.{}", .0 >> 16, .0 & 0xffff)]
    Version(u32),
    /// The length was right and the content was not.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// The packet names no user.
    #[error("no PostgreSQL user name specified in startup packet")]
    NoUser,
}

impl<'a> StartupPacket<'a> {
    /// Reads the packet at the start of `bytes`, and returns it with its length. `None` while it is
    /// incomplete.
    pub fn read(bytes: &'a [u8]) -> Result<Option<(Self, usize)>, StartupError> {
        let Some(&[a, b, c, d]) = bytes.get(..4) else {
            return Ok(None);
        };
        let declared = u32::from_be_bytes([a, b, c, d]);
        let length = usize::try_from(declared)
            .ok()
            .filter(|length| (8..=LONGEST).contains(length))
            .ok_or(StartupError::Length(declared))?;
        let Some(body) = bytes.get(4..length) else {
            return Ok(None);
        };
        Self::read_body(body).map(|opening| Some((opening, length)))
    }

    fn read_body(body: &'a [u8]) -> Result<Self, StartupError> {
        let mut at = Cursor::new(body, "startup packet");
        let opening = match at.read_u32()? {
            SSL => Self::Ssl,
            GSS => Self::Gss,
            CANCEL => return Ok(Self::Cancel(CancelKey::read(at.remaining())?)),
            version if version >> 16 == 3 => {
                return StartupMessage::read(version, at).map(Self::Startup);
            }
            version => return Err(StartupError::Version(version)),
        };
        at.expect_end()?;
        Ok(opening)
    }

    /// Append the packet.
    pub fn write(&self, out: &mut Vec<u8>) {
        write_untyped(out, |out| match self {
            Self::Ssl => out.extend_from_slice(&SSL.to_be_bytes()),
            Self::Gss => out.extend_from_slice(&GSS.to_be_bytes()),
            Self::Cancel(key) => {
                out.extend_from_slice(&CANCEL.to_be_bytes());
                key.write_fields(out);
            }
            Self::Startup(startup) => {
                out.extend_from_slice(&startup.version.to_be_bytes());
                for (name, value) in &startup.parameters {
                    write_cstring(out, name);
                    write_cstring(out, value);
                }
                out.push(0);
            }
        });
    }
}

impl<'a> StartupMessage<'a> {
    fn read(version: u32, mut at: Cursor<'a>) -> Result<Self, StartupError> {
        let mut parameters = Vec::new();
        loop {
            match at.read_cstring()? {
                b"" => break,
                name => parameters.push((name, at.read_cstring()?)),
            }
        }
        at.expect_end()?;
        let startup = Self { version, parameters };
        match startup.parameter(b"user") {
            None | Some(b"") => Err(StartupError::NoUser),
            Some(_) => Ok(startup),
        }
    }

    /// A parameter by its name; the last one, if it is there twice, as in Postgres.
    pub fn parameter(&self, name: &[u8]) -> Option<&'a [u8]> {
        self.parameters
            .iter()
            .rev()
            .find(|(found, _)| *found == name)
            .map(|(_, value)| *value)
    }

    /// The user's name.
    pub fn user(&self) -> &'a [u8] {
        self.parameter(b"user").unwrap_or_default()
    }

    /// The database's name. The default is the user's name.
    pub fn database(&self) -> &'a [u8] {
        self.parameter(b"database")
            .filter(|name| !name.is_empty())
            .unwrap_or(self.user())
    }

    /// Chooses the protocol version, and says whether the client must be told about it.
    pub fn negotiate_version(&self) -> NegotiatedVersion<'a> {
        let unknown: Vec<_> = self
            .parameters
            .iter()
            .map(|(name, _)| *name)
            .filter(|name| name.starts_with(b"_pq_."))
            .collect();
        NegotiatedVersion {
            version: self.version.min(V3_2),
            must_answer: self.version > V3_2 || !unknown.is_empty(),
            unknown,
        }
    }

    /// Parses the settings in `options`: `-c name=value`, `--name=value`, and the one-letter
    /// switches that a client may give (manual, "postgres").
    ///
    /// Treat the results as data. Never put them into SQL unquoted.
    pub fn parse_options(&self) -> Result<Vec<Setting>, Malformed> {
        read_options(self.parameter(b"options").unwrap_or_default())
    }
}

/// The outcome of [`StartupMessage::negotiate_version`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NegotiatedVersion<'a> {
    /// The version that both sides support.
    pub version: u32,
    /// Whether a `NegotiateProtocolVersion` with `version` and `unknown` is due, before anything
    /// else is sent.
    pub must_answer: bool,
    /// The `_pq_.` options that we don't know.
    pub unknown: Vec<&'a [u8]>,
}

impl NegotiatedVersion<'_> {
    /// The length of the cancel key's secret that this client can store, in bytes.
    pub fn secret_len(&self) -> usize {
        if self.version >= V3_2 { 32 } else { 4 }
    }
}

fn read_options(options: &[u8]) -> Result<Vec<Setting>, Malformed> {
    const BAD: Malformed = Malformed {
        what: "options in startup packet",
    };
    let mut settings = Vec::new();
    let mut words = split_words(options).into_iter();
    while let Some(word) = words.next() {
        if let Some(setting) = word.strip_prefix(b"--") {
            settings.push(parse_long_option(setting).ok_or(BAD)?);
            continue;
        }
        let mut letters = word.strip_prefix(b"-").ok_or(BAD)?;
        while let Some((letter, rest)) = letters.split_first() {
            letters = rest;
            let mut argument = || match std::mem::take(&mut letters) {
                // The argument is the rest of this word, or else the next word.
                [] => words.next().ok_or(BAD),
                rest => Ok(rest.to_vec()),
            };
            settings.push(match letter {
                b'c' => parse_long_option(&argument()?).ok_or(BAD)?,
                b'B' | b'S' | b'W' => (setting_for_switch(*letter).to_vec(), argument()?),
                b'd' => debug_log_level(&argument()?),
                b'f' | b't' => parse_plan_or_stats_switch(*letter, &argument()?).ok_or(BAD)?,
                b'e' => (b"datestyle".to_vec(), b"euro".to_vec()),
                b'F' => (b"fsync".to_vec(), b"false".to_vec()),
                b'O' | b'P' | b's' => (setting_for_switch(*letter).to_vec(), b"true".to_vec()),
                _ => return Err(BAD),
            });
        }
    }
    Ok(settings)
}

/// Parses `name=value`.
fn parse_long_option(setting: &[u8]) -> Option<Setting> {
    let equals = setting.iter().position(|byte| *byte == b'=')?;
    // Postgres reads `-` in a name as `_` (guc.c, ParseLongOption).
    let name: Vec<u8> = setting[..equals]
        .iter()
        .map(|byte| if *byte == b'-' { b'_' } else { *byte })
        .collect();
    (!name.is_empty()).then(|| (name, setting[equals + 1..].to_vec()))
}

/// The setting that a switch stands for (`process_postgres_switches`).
fn setting_for_switch(letter: u8) -> &'static [u8] {
    match letter {
        b'B' => b"shared_buffers",
        b'S' => b"work_mem",
        b'W' => b"post_auth_delay",
        b'O' => b"allow_system_table_mods",
        b'P' => b"ignore_system_indexes",
        _ => b"log_statement_stats",
    }
}

/// Converts `-d 2` to a level of `log_min_messages`.
fn debug_log_level(level: &[u8]) -> Setting {
    let value = match level {
        b"0" => b"notice".to_vec(),
        level => [b"debug", level].concat(),
    };
    (b"log_min_messages".to_vec(), value)
}

/// Converts `-fs`, which disables a kind of plan, or `-tpa`, which logs statistics.
fn parse_plan_or_stats_switch(letter: u8, what: &[u8]) -> Option<Setting> {
    let (name, value): (&[u8], &[u8]) = match (letter, what) {
        (b'f', b"s") => (b"enable_seqscan", b"false"),
        (b'f', b"i") => (b"enable_indexscan", b"false"),
        (b'f', b"o") => (b"enable_indexonlyscan", b"false"),
        (b'f', b"b") => (b"enable_bitmapscan", b"false"),
        (b'f', b"t") => (b"enable_tidscan", b"false"),
        (b'f', b"n") => (b"enable_nestloop", b"false"),
        (b'f', b"m") => (b"enable_mergejoin", b"false"),
        (b'f', b"h") => (b"enable_hashjoin", b"false"),
        (b't', b"pa" | b"parser") => (b"log_parser_stats", b"true"),
        (b't', b"pl" | b"planner") => (b"log_planner_stats", b"true"),
        (b't', b"e" | b"ex" | b"executor") => (b"log_executor_stats", b"true"),
        _ => return None,
    };
    Some((name.to_vec(), value.to_vec()))
}

/// Splits at white space. A backslash escapes the next byte (`pg_split_opts`).
fn split_words(options: &[u8]) -> Vec<Vec<u8>> {
    let mut words = Vec::new();
    let mut word: Option<Vec<u8>> = None;
    let mut bytes = options.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => word.get_or_insert_with(Vec::new).extend(bytes.next()),
            b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c => words.extend(word.take()),
            byte => word.get_or_insert_with(Vec::new).push(*byte),
        }
    }
    words.extend(word);
    words
}
