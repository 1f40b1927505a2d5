//! Finds the boundaries of messages without parsing their bodies.
//!
//! On the hot path, the proxy needs only each message's five header bytes. A short table says which
//! headers are valid: each type has a minimum and a maximum length, and most types are not allowed
//! during the login.
//!
//! The length is checked before any byte of the body is awaited, so neither side can make the proxy
//! buffer more than the table allows. Long messages are forwarded in parts.
//!
//! Source: Postgres manual, "Message Formats"; the limits of `libpq-be.h`
//! (`PQ_SMALL_MESSAGE_LIMIT`, `PQ_LARGE_MESSAGE_LIMIT`), and libpq's own check of short messages
//! (30000 bytes).

/// The size of a header: one byte for the type, and four for the length.
pub const HEADER: usize = 5;

/// The greatest body that Postgres itself can hold, in bytes (`MaxAllocSize`).
pub const LARGEST: usize = 0x3fff_fffe;

const SMALL_FROM_CLIENT: usize = 10_000 - 4;
const PASSWORD: usize = 8_192;
const SMALL_FROM_SERVER: usize = 30_000;
/// The limit for messages that are buffered completely: an error, or the description of up to 1664
/// columns.
const WHOLE_FROM_SERVER: usize = 1 << 20;
const CANCEL_KEY: std::ops::RangeInclusive<usize> = 8..=4 + 256;

/// The side that sends a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    /// What a client sends.
    Client,
    /// What a server sends.
    Server,
}

/// The phase of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionStage {
    /// From the start-up packet to the first `ReadyForQuery`.
    Login,
    /// After the login.
    Session,
}

/// The allowed types and lengths of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameRules {
    /// The sending side.
    pub talker: Peer,
    /// The connection's phase.
    pub stage: ConnectionStage,
    /// The longest body of a type that may be long, in bytes. Capped at [`LARGEST`].
    pub longest: usize,
}

/// A message's type and length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The first byte.
    pub tag: u8,
    /// Bytes of the whole message with its header.
    pub len: usize,
}

impl Frame {
    /// The body of the message at the start of `bytes`. `None` if it is incomplete.
    pub fn body<'a>(&self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        bytes.get(HEADER..self.len)
    }
}

/// A violation of the protocol. The connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// This side may not send this type in this phase.
    #[error("unexpected message type 0x{tag:02x}")]
    Unexpected {
        /// The first byte.
        tag: u8,
    },
    /// A length that this type can't have.
    #[error("message type 0x{tag:02x} has {len} bytes, but must have {least} to {most}")]
    Length {
        /// The first byte.
        tag: u8,
        /// The length as it was sent, which includes its own four bytes.
        len: u32,
        /// The least that is allowed.
        least: usize,
        /// The most that is allowed.
        most: usize,
    },
}

impl FrameRules {
    /// The rules for one side at one stage, with Postgres' own limit for long messages.
    pub fn new(talker: Peer, stage: ConnectionStage) -> Self {
        Self {
            talker,
            stage,
            longest: LARGEST,
        }
    }

    /// Reads the header at the start of `bytes`. `None` while it is incomplete.
    ///
    /// An invalid type is reported as soon as its byte is there.
    #[inline]
    pub fn peek_header(&self, bytes: &[u8]) -> Result<Option<Frame>, FrameError> {
        let Some(&tag) = bytes.first() else {
            return Ok(None);
        };
        let (least, most) = self.body_range(tag).ok_or(FrameError::Unexpected { tag })?;
        let Some(&[a, b, c, d]) = bytes.get(1..HEADER) else {
            return Ok(None);
        };
        let len = u32::from_be_bytes([a, b, c, d]);
        let (least, most) = (least + 4, most + 4);
        match usize::try_from(len) {
            Ok(size) if (least..=most).contains(&size) => Ok(Some(Frame { tag, len: size + 1 })),
            _ => Err(FrameError::Length { tag, len, least, most }),
        }
    }

    /// The minimum and maximum body length of a type. `None` if it is not allowed.
    fn body_range(&self, tag: u8) -> Option<(usize, usize)> {
        let longest = self.longest.min(LARGEST);
        match (self.talker, self.stage) {
            (Peer::Client, ConnectionStage::Login) => (tag == b'p').then_some((1, PASSWORD)),
            (Peer::Client, ConnectionStage::Session) => client_body_range(tag, longest),
            (Peer::Server, ConnectionStage::Login) => login_body_range(tag),
            (Peer::Server, ConnectionStage::Session) => server_body_range(tag, longest),
        }
    }
}

fn client_body_range(tag: u8, longest: usize) -> Option<(usize, usize)> {
    Some(match tag {
        b'S' | b'H' | b'X' | b'c' => (0, 0),
        b'D' | b'C' => (2, SMALL_FROM_CLIENT),
        b'E' => (5, SMALL_FROM_CLIENT),
        b'f' => (1, SMALL_FROM_CLIENT),
        b'Q' => (1, longest),
        b'P' => (4, longest),
        b'B' => (8, longest),
        b'F' => (10, longest),
        b'd' => (0, longest),
        _ => return None,
    })
}

fn login_body_range(tag: u8) -> Option<(usize, usize)> {
    Some(match tag {
        b'R' => (4, SMALL_FROM_SERVER),
        b'K' => (*CANCEL_KEY.start(), *CANCEL_KEY.end()),
        b'S' => (2, SMALL_FROM_SERVER),
        b'v' => (8, SMALL_FROM_SERVER),
        b'E' | b'N' => (1, SMALL_FROM_SERVER),
        b'Z' => (1, 1),
        _ => return None,
    })
}

fn server_body_range(tag: u8, longest: usize) -> Option<(usize, usize)> {
    Some(match tag {
        b'1' | b'2' | b'3' | b'n' | b'I' | b's' | b'c' => (0, 0),
        b'Z' => (1, 1),
        b'C' => (1, SMALL_FROM_SERVER),
        b'S' => (2, WHOLE_FROM_SERVER),
        b't' => (2, 2 + 4 * 65_535),
        b'G' | b'H' | b'W' => (3, 3 + 2 * 65_535),
        b'T' => (2, longest.min(WHOLE_FROM_SERVER)),
        b'D' => (2, longest),
        b'd' => (0, longest),
        b'V' => (4, longest),
        b'N' => (1, longest),
        b'E' => (1, longest.min(WHOLE_FROM_SERVER)),
        b'A' => (6, SMALL_FROM_SERVER),
        _ => return None,
    })
}

/// Iterates over the complete messages at the start of `bytes`.
pub fn split_messages(talker: Peer, mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let rules = FrameRules::new(talker, ConnectionStage::Session);
    std::iter::from_fn(move || {
        let frame = rules.peek_header(bytes).ok()??;
        let (message, rest) = bytes.split_at_checked(frame.len)?;
        bytes = rest;
        Some(message)
    })
}
