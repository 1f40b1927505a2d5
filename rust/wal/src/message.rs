//! The messages between a database node and the witness: a tag, a length and a body.
//!
//! | the node sends | the witness answers |
//! |---|---|
//! | `Open` | the last `Piece` of that timeline, after its `Header` if that differs; or `End` |
//! | then `Start` | `Flushed` |
//! | then any number of `Piece` and `Keep` | `Flushed`, once for all that arrived together |
//! | `List` | `Logs` |
//! | `Fetch` | `Header`, each `Piece`, and `End` |
//! | `CutTail` | `End` |
//!
//! The witness may answer `Refused` at any time, and then closes the connection.

use std::io;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::piece::Piece;
use crate::{Lsn, invalid_data};

const HEAD_BYTES: usize = 5;
/// A header has a history file, with a line for each failover.
const MOST_BYTES: usize = 1 << 20;
const READ_BYTES: usize = 64 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    Piece(Piece),
    Control(Control),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Control {
    Open {
        header: String,
        keep_from: Lsn,
    },
    Start(Start),
    /// Earlier segments may go. It also asks for a sign of life.
    Keep(Lsn),
    List,
    Fetch {
        log: Option<u64>,
        from: Lsn,
    },
    /// This older log has only the start of a record from `fork` to `end`.
    CutTail {
        log: u64,
        fork: Lsn,
        end: Lsn,
    },
    Flushed(Progress),
    Logs(Vec<LogSummary>),
    Header(String),
    End,
    Refused(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Start {
    /// Append to the newest log.
    Resume,
    /// Begin a log at this position.
    Begin(Lsn),
    /// Begin a log, and keep the newest one: it has WAL that the primary lacks.
    Diverge(Lsn),
}

/// What the witness has on its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub begin: Lsn,
    pub end: Lsn,
    pub older_logs: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSummary {
    pub log: u64,
    pub system_identifier: String,
    pub term: u64,
    pub timeline: u32,
    pub begin: Lsn,
    pub end: Lsn,
    pub bytes: u64,
    /// Whether a later primary had other WAL at the same positions. An older witness does not say.
    pub diverged: Option<bool>,
}

impl From<Control> for Message {
    fn from(control: Control) -> Self {
        Self::Control(control)
    }
}

impl Message {
    pub fn encode(&self) -> Vec<u8> {
        let (tag, body) = match self {
            Self::Piece(piece) => (b'p', piece.encode()),
            Self::Control(control) => (b'c', serde_json::to_vec(control).expect("all keys are text")),
        };
        [&[tag][..], &(body.len() as u32).to_be_bytes(), &body].concat()
    }

    pub async fn send(&self, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        to.write_all(&self.encode()).await?;
        to.flush().await
    }

    /// The error for this message, if another one was due.
    pub fn into_error(self) -> io::Error {
        match self {
            Self::Control(Control::Refused(why)) => {
                // The text ends up on the operator's terminal, and the witness is not trusted.
                let why: String = why.chars().filter(|one| matches!(one, ' '..='~')).take(300).collect();
                io::Error::new(io::ErrorKind::ResourceBusy, why)
            }
            _ => invalid_data("an unexpected message has arrived"),
        }
    }
}

/// The bytes that have arrived, and are no whole message yet.
#[derive(Default)]
pub struct Inbox(Vec<u8>);

impl Inbox {
    pub fn add(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// Takes the first message. `None` while it is incomplete.
    pub fn take_message(&mut self) -> io::Result<Option<Message>> {
        let Some(([tag, length @ ..], rest)) = self.0.split_first_chunk::<HEAD_BYTES>() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(*length) as usize;
        if !matches!(tag, b'p' | b'c') || length > MOST_BYTES {
            return Err(invalid_data("the other side is no flightmode-wal"));
        }
        let Some(body) = rest.get(..length) else {
            return Ok(None);
        };
        let message = match tag {
            b'p' => Message::Piece(Piece::parse(body)?),
            // Its error would quote the other side's text.
            _ => Message::Control(serde_json::from_slice(body).map_err(|_| invalid_data("a message is malformed"))?),
        };
        self.0.drain(..HEAD_BYTES + length);
        Ok(Some(message))
    }

    pub async fn receive(&mut self, from: &mut (impl AsyncRead + Unpin)) -> io::Result<Message> {
        loop {
            if let Some(message) = self.take_message()? {
                return Ok(message);
            }
            self.0.reserve(READ_BYTES);
            if from.read_buf(&mut self.0).await? == 0 {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the connection has ended"));
            }
        }
    }
}
