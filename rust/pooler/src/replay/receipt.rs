//! Reads what the server's library reports, and builds the question about a commit's receipt.
//!
//! The library is in `flightmode/postgres/proxy_library/`. contributing/server-library.md has the protocol.

use std::str::from_utf8;

use super::forbids_replay;

/// The library's reports are `ParameterStatus` messages with this prefix. No client gets them.
pub const PREFIX: &[u8] = b"flightmode.";
pub const SESSION: &[u8] = b"flightmode.session";
pub const WAL: &[u8] = b"flightmode.wal";

/// Where a session's next receipt will be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalReport {
    /// How many receipts the session has written.
    pub receipts: u64,
    /// The server has flushed its WAL up to here. 0 if it writes no receipts, as on a standby.
    pub flushed: u64,
}

impl WalReport {
    /// The length of the whole message.
    pub const LENGTH: usize = 53;

    pub fn parse(value: &[u8]) -> Option<Self> {
        let (receipts, flushed) = from_utf8(value).ok()?.split_at_checked(16)?;
        Some(Self {
            receipts: u64::from_str_radix(receipts, 16).ok()?,
            flushed: u64::from_str_radix(flushed, 16).ok()?,
        })
    }

    /// The report before the last six bytes, where an answer has its `ReadyForQuery`. The caller
    /// must check that a message begins there.
    pub fn find_before_ready(output: &[u8]) -> Option<Self> {
        let message = output.last_chunk::<{ Self::LENGTH + 6 }>()?;
        Self::parse(&message.strip_prefix(b"S\0\0\0\x34flightmode.wal\0")?[..32])
    }
}

/// What the library says about its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LibrarySession {
    id: u128,
    pub pid: u32,
    /// When the backend and its postmaster started, in microseconds since the year 2000.
    pub started: i64,
    pub postmaster: i64,
    /// The OID of its database, and the system identifier.
    pub database: (u32, u64),
    /// Its defaults at the login. Only a sample relies on them.
    pub keeps_snapshots: bool,
    pub opts_out: bool,
    pub wal: WalReport,
}

impl LibrarySession {
    /// `None` also for the library of an older release, which reports too little for a safe replay.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let value = String::from_utf8_lossy(value);
        let mut all = value.strip_suffix(" reports_effects")?.split(' ');
        Some(Self {
            id: u128::from_str_radix(all.next()?, 16).ok()?,
            pid: all.next()?.parse().ok()?,
            started: all.next()?.parse().ok()?,
            postmaster: all.next()?.parse().ok()?,
            database: (all.next()?.parse().ok()?, all.next()?.parse().ok()?),
            keeps_snapshots: all.next()? == "1",
            opts_out: forbids_replay(all.next()?.as_bytes()),
            wal: WalReport::default(),
        })
    }

    /// The SQL that asks whether this session has committed after the report `since`.
    pub fn build_question(&self, since: WalReport) -> String {
        format!(
            "SET LOCAL flightmode.question = '{:032x}{:016x}{:016x}'; SELECT current_setting('flightmode.outcome')",
            self.id, since.receipts, since.flushed
        )
    }
}

/// The newest position that a pool's sessions have reported. A session that was idle for long
/// borrows it, so that the search for its next receipt needs no old WAL.
#[derive(Clone, Copy, Debug, Default)]
pub struct SharedPosition {
    postmaster: i64,
    flushed: u64,
}

impl SharedPosition {
    /// Gives both sides the newer position. Another postmaster's could be too high, and hide a receipt.
    pub fn exchange(&mut self, session: &mut LibrarySession) {
        if session.wal.flushed == 0 {
            return;
        }
        if self.postmaster == session.postmaster {
            session.wal.flushed = session.wal.flushed.max(self.flushed);
        }
        (self.postmaster, self.flushed) = (session.postmaster, session.wal.flushed);
    }
}

/// What a receipt says about the answer of its request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// How many rows, descriptions and further tags the server has sent before the commit.
    pub messages: usize,
    /// The tag of its statement. `None` if a rule has replaced a simple query's statement.
    pub tag: Option<String>,
    /// A function or a trigger has changed the session's state, and the report of that is lost.
    pub has_lost_state: bool,
}

/// The library's answer to the question.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommitVerdict {
    Committed(Receipt),
    Absent,
    /// It has not committed, but it has acted outside the database.
    ActedOutside,
}

impl CommitVerdict {
    /// `None` if the server can't tell.
    pub fn parse(text: &str) -> Option<Self> {
        let (verdict, answer) = text.split_once(' ').unwrap_or((text, ""));
        let has_lost_state = match verdict {
            "absent" => return Some(Self::Absent),
            "acted_outside" => return Some(Self::ActedOutside),
            "committed" => false,
            "committed_with_state" => true,
            _ => return None,
        };
        let (messages, tag) = answer.split_once(' ')?;
        Some(Self::Committed(Receipt {
            messages: messages.parse().ok()?,
            tag: (!tag.is_empty()).then(|| tag.to_owned()),
            has_lost_state,
        }))
    }
}
