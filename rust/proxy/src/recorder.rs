//! What a server remembers of its current unit, so that another server can take its place.

mod backend;

use std::rc::Rc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::BytesMut;
use flightmode_pooler::guc::SettingValues;
use flightmode_pooler::prepared::ServerStatements;
use flightmode_pooler::replay::commit::{CommitKind, CommitProgress, CommitToken, TrackedCommit};
use flightmode_pooler::replay::read_proof::{ProofPlace, ReadProof, RepliesAhead};
use flightmode_pooler::replay::recording::{Recording, SharedByteCount};
use flightmode_pooler::replay::replication_origin::OriginCheck;
use flightmode_pooler::replay::xid_horizon::XidHorizon;
use flightmode_pooler::statement::table_locks::{MARK_ALONE, MARK_INSIDE};
use tokio::task::JoinHandle;

use crate::config::ReplayMode;
pub use backend::{BackendInfo, DataIdentity};

/// A buffer up to this size serves the next request too.
const REUSED: usize = 4 << 10;

/// How a unit has sent its commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitSent {
    NotYet,
    WithToken,
    WithoutToken,
}

/// Where an exchange stands in its unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExchangePosition {
    /// The unit has run nothing.
    First,
    Later,
}

/// Whether the unit has had its mark for a table lock (see `statement::table_locks`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockMark {
    Needless,
    Owed,
    /// It was set before the unit. A block that stays open needs another, which bears its own ID.
    Early,
    Set,
}

/// Why another connection could not set that mark.
pub type MarkError = Box<dyn std::error::Error>;

/// The mark that a client's messages wait for.
pub enum MarkWait {
    /// It is not decided yet which connection sets it.
    Due,
    /// A check on the client's server sets it. These bytes of the check are still to be sent.
    Check(BytesMut),
    /// A task sets it on another connection.
    Aside(JoinHandle<Result<(), MarkError>>),
}

#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct Recorder {
    pub backend: BackendInfo,
    pub recording: Recording,
    pub commit: TrackedCommit,
    pub proof: ReadProof,
    /// The last request has ended with a proof that has run, so no function has deallocated all statements.
    has_proved: bool,
    /// That was so when this unit began.
    follows_proof: bool,
    /// The check whose answer comes first in the server's output.
    pub check: Option<OriginCheck>,
    /// The client's settings when the unit began.
    pub settings: Rc<SettingValues>,
    /// The bytes in the server's `unread` that `commit` or `proof` has released.
    pub released: usize,
    pub committed: CommitSent,
    /// The proxy would have seen a warning about the last request's commit, or it has only read.
    pub is_heard: bool,
    /// The previous unit has committed without a token, so this one may too.
    pub follows_unmarked: bool,
    /// Where the exchange in flight stands in its unit, while its server has got none of it.
    pub unsent: Option<ExchangePosition>,
    /// The unit has had a check.
    pub is_checked: bool,
    /// A check has run inside the unit's transaction.
    pub is_watched: bool,
    /// The ID of that transaction and what the check has seen, once it has answered.
    pub xid: Option<u64>,
    pub horizon: Option<XidHorizon>,
    pub mark: LockMark,
    /// The server gets nothing from its `unsent` during this wait.
    pub marking: Option<MarkWait>,
    /// The server had no unanswered statement or Sync when that wait began.
    pub holds_all_statements: bool,
    /// Its pool has `replay = "off"`, so it only sets marks and hears commits.
    pub only_marks: bool,
    scratch: Vec<u8>,
}

impl Recorder {
    pub fn new(used: SharedByteCount, mode: ReplayMode) -> Box<Self> {
        Box::new(Self {
            backend: BackendInfo::UNKNOWN,
            recording: Recording::new(used),
            commit: TrackedCommit::default(),
            proof: ReadProof::default(),
            has_proved: false,
            follows_proof: false,
            check: None,
            settings: Rc::default(),
            released: 0,
            committed: CommitSent::NotYet,
            is_heard: false,
            follows_unmarked: false,
            unsent: None,
            is_checked: false,
            is_watched: false,
            xid: None,
            horizon: None,
            mark: LockMark::Needless,
            marking: None,
            holds_all_statements: false,
            only_marks: mode == ReplayMode::Off,
            scratch: Vec::new(),
        })
    }

    pub fn on_sent(&mut self, bytes: &[u8], settings: &Rc<SettingValues>) {
        let has_proved = std::mem::take(&mut self.has_proved);
        if self.recording.is_empty() {
            if !Rc::ptr_eq(&self.settings, settings) {
                self.settings = Rc::clone(settings);
            }
            self.follows_proof = has_proved;
            self.follows_unmarked = self.committed == CommitSent::WithoutToken;
            (self.committed, self.is_checked, self.is_watched) = (CommitSent::NotYet, false, false);
            (self.xid, self.horizon, self.mark) = (None, None, LockMark::Needless);
        }
        if self.recording.has_only_sent(0) {
            self.unsent = Some(if self.recording.has_executed() {
                ExchangePosition::Later
            } else {
                ExchangePosition::First
            });
        }
        self.is_heard = false;
        self.recording.on_sent(bytes);
    }

    /// Whether a commit or a read is in flight with its proof.
    pub fn awaits_proof(&self) -> bool {
        self.commit.is_running() || self.proof.is_running()
    }

    /// Whether the client's messages wait for the answer to a check.
    pub fn awaits_check(&self) -> bool {
        matches!(self.marking, Some(MarkWait::Check(_)))
    }

    pub fn on_received(&mut self, bytes: &[u8]) {
        self.released = self.released.saturating_sub(bytes.len());
        self.recording.on_received(bytes);
    }

    /// Adds the `warning_cursor` to the request in `unsent`, and a token if it may have one and the
    /// server has an origin.
    pub fn track_commit(
        &mut self,
        kind: CommitKind,
        allows_token: bool,
        unsent: &mut BytesMut,
        prepared: &mut ServerStatements,
    ) {
        let origin = self.backend.origin.ok().filter(|_| allows_token);
        let token = origin.map(|origin| CommitToken {
            micros: next_token(),
            origin,
            // If its Parse fails, the server is given up.
            is_prepared: std::mem::replace(&mut prepared.own.has_token, true),
        });
        // The next proof says whether the server still has them.
        let has_cursor = std::mem::take(&mut prepared.own.has_cursor);
        // A proof that is parsed again does not show that older statements still exist.
        prepared.own.has_read_proof &= has_cursor;
        self.commit
            .write_request(kind, token, has_cursor, unsent, &mut self.scratch);
        self.replace_unsent(unsent);
        self.released = 0;
        self.committed = token.map_or(CommitSent::WithoutToken, |_| CommitSent::WithToken);
    }

    /// Adds a proof to a read, whose last message is `unsent[at..]`.
    pub fn prove_read(
        &mut self,
        at: usize,
        place: ProofPlace,
        ahead: RepliesAhead,
        unsent: &mut BytesMut,
        prepared: &mut ServerStatements,
    ) {
        let is_first = std::mem::take(&mut self.follows_proof) && ahead.requests == 0;
        let is_prepared = std::mem::take(&mut prepared.own.has_read_proof) && is_first;
        self.proof
            .write_end(&unsent[at..], place, ahead, is_prepared, &mut self.scratch);
        unsent.truncate(at);
        unsent.extend_from_slice(&self.scratch);
        self.scratch.clear();
        self.scratch.shrink_to(REUSED);
        self.released = 0;
    }

    /// Takes the proof's replies out of the server's output.
    pub fn filter_read(&mut self, unread: &mut BytesMut, prepared: &mut ServerStatements) {
        self.proof.filter_output(unread, self.released);
        self.released = unread.len();
        self.is_heard = self.proof.has_only_read();
        self.has_proved = self.proof.is_prepared();
        prepared.own.has_read_proof = self.has_proved;
    }

    /// Holds the answer to a commit back, and takes the proxy's own replies out of it.
    pub fn filter_commit(&mut self, unread: &mut BytesMut, prepared: &mut ServerStatements) -> CommitProgress {
        let progress = self.commit.filter_output(unread, self.released);
        self.released = unread.len();
        if progress == CommitProgress::Over {
            self.is_heard = self.commit.is_heard();
            (self.has_proved, prepared.own.has_cursor) = (self.is_heard, self.is_heard);
        }
        progress
    }

    /// Ends the exchange in flight, because no reply is outstanding.
    pub fn end_exchange(&mut self) {
        self.recording.end_exchange();
    }

    /// Puts a check before the messages in `unsent`. `marks` adds the mark for a table lock.
    pub fn prepend_check(
        &mut self,
        at: ExchangePosition,
        marks: bool,
        unsent: &mut BytesMut,
        prepared: &mut ServerStatements,
    ) {
        let is_inside = at == ExchangePosition::Later;
        let check = match self.backend.origin {
            Ok(_) => OriginCheck::Watch {
                micros: next_token(),
                is_inside,
                is_prepared: std::mem::replace(&mut prepared.own.has_watch, true),
            },
            Err(_) if marks => OriginCheck::Mark,
            Err(_) => OriginCheck::Take,
        };
        let mark = if is_inside { MARK_INSIDE } else { MARK_ALONE };
        check.write(marks.then_some(mark), &mut self.scratch);
        if let (true, Some(wait @ MarkWait::Due)) = (marks, &mut self.marking) {
            *wait = MarkWait::Check(self.scratch[..].into());
            self.scratch.clear();
        } else {
            self.scratch.extend_from_slice(unsent);
            self.replace_unsent(unsent);
        }
        (self.check, self.is_checked, self.is_watched) = (Some(check), true, is_inside);
        if marks {
            self.mark = if is_inside { LockMark::Set } else { LockMark::Early };
        }
    }

    fn replace_unsent(&mut self, unsent: &mut BytesMut) {
        unsent.clear();
        unsent.extend_from_slice(&self.scratch);
        self.scratch.clear();
        self.scratch.shrink_to(REUSED);
    }
}

/// The time in microseconds since the year 2000. It never repeats, even if the clock steps back.
fn next_token() -> i64 {
    static LAST: AtomicI64 = AtomicI64::new(0);
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = since.unwrap_or_default().as_micros() as i64 - 946_684_800_000_000;
    token_after(&LAST, now)
}

/// The next token is even, because the odd number after it has a meaning (see `replay::commit`).
fn token_after(last: &AtomicI64, now: i64) -> i64 {
    last.fetch_max((now & !1) - 2, Ordering::Relaxed);
    last.fetch_add(2, Ordering::Relaxed) + 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_even_and_never_repeats_when_the_clock_steps() {
        let last = AtomicI64::new(0);
        let tokens = [101, 101, 102, 7, 7, 5000].map(|now| token_after(&last, now));
        assert_eq!(tokens, [100, 102, 104, 106, 108, 5000]);
    }
}
