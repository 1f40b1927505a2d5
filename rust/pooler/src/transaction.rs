//! Tracks what a client would lose with its server.
//!
//! A *unit* is one transaction, or one query or group outside a transaction. When a server is lost,
//! two things matter: what the unit may have changed, and how much of the answer the client has
//! seen. Both are recorded as the messages pass.
//!
//! The client's messages are copied for a rerun, within one limit for the unit and one for the
//! shard. Beyond either limit the unit can't be rerun; nothing else changes for the client. Sharing
//! the receive buffers would cost more than copying: most messages are tiny, and each would keep a
//! whole buffer alive.

use bytes::Bytes;
use flightmode_wire::frame::{self, Rules, Talker};

use crate::hold::Moment;

/// What a statement can do to the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Effect {
    /// Nothing. The server enforces that (a standby, a read-only transaction).
    ReadOnly,
    /// Nothing, judging by the SQL: it reads tables, and calls only known harmless functions. But a
    /// view, an operator, a cast or a user's function with a known name may write. So a rerun is
    /// read-only.
    LooksRead,
    /// It may change anything.
    MayWrite,
}

/// The unit's transaction state: no transaction, open, COMMIT sent, or ROLLBACK sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Alone,
    Open,
    Ending,
    Leaving,
}

/// Whether a query in flight opens a transaction before it writes, and does not end it.
///
/// Such a query can't have committed, even though no reply has come yet. This holds only for a
/// single query: an error skips the rest of it, but not a pipelined query after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Begun {
    No,
    Sending,
    Yes,
    Never,
}

/// The usual size in bytes of Parse, Bind, Describe, Execute and Sync together.
const USUAL: usize = 256;

/// Counts the bytes that all units of a shard keep for reruns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ledger {
    used: usize,
    per_unit: usize,
    in_all: usize,
}

impl Ledger {
    /// Both limits are in bytes.
    pub fn new(per_unit: usize, in_all: usize) -> Self {
        Self {
            used: 0,
            per_unit,
            in_all,
        }
    }

    pub fn used(&self) -> usize {
        self.used
    }

    fn allows(&self, unit: usize, more: usize) -> bool {
        unit + more <= self.per_unit && self.used + more <= self.in_all
    }
}

/// Why a unit can't run again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NotKept {
    /// The unit's limit or the shard's limit was reached.
    TooLarge,
}

/// What is known about a unit when its server is lost. `sent` has all the client's messages, in
/// order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    pub moment: Moment,
    pub sent: Result<Vec<Bytes>, NotKept>,
}

/// One transaction, or one query or group outside a transaction.
#[derive(Debug)]
pub struct Unit {
    stage: Stage,
    effect: Effect,
    /// The client's complete messages, concatenated.
    sent: Vec<u8>,
    too_large: bool,
    seen: bool,
    begun: Begun,
    was_sent_ahead: bool,
}

impl Unit {
    /// Begins an empty unit outside a transaction.
    pub fn new() -> Self {
        Self {
            stage: Stage::Alone,
            effect: Effect::ReadOnly,
            sent: Vec::new(),
            too_large: false,
            seen: false,
            begun: Begun::No,
            was_sent_ahead: false,
        }
    }

    /// Begins the unit of pipelined messages. They were recorded with the previous unit, so this
    /// one can't be rerun.
    pub fn sent_ahead(effect: Effect) -> Self {
        Self {
            effect,
            too_large: true,
            was_sent_ahead: true,
            ..Self::new()
        }
    }

    /// Whether the client sent it without waiting for the previous answer.
    pub fn was_sent_ahead(&self) -> bool {
        self.was_sent_ahead
    }

    /// Whether nothing was sent or answered in this unit yet.
    pub fn is_untouched(&self) -> bool {
        self.sent.is_empty() && !self.too_large && !self.seen && self.stage == Stage::Alone
    }

    /// The most that any of its statements can do.
    pub fn effect(&self) -> Effect {
        self.effect
    }

    /// Notes a statement after a ROLLBACK in flight. It runs outside the transaction, so it may
    /// commit.
    pub fn on_behind(&mut self, effect: Effect) {
        if self.stage == Stage::Leaving && effect != Effect::ReadOnly {
            self.stage = Stage::Ending;
        }
    }

    /// Records a client's message that goes to the server.
    pub fn on_sent(&mut self, message: &[u8], effect: Effect, ledger: &mut Ledger) {
        self.begun = match self.begun {
            Begun::Sending => Begun::Yes,
            Begun::Yes if effect != Effect::ReadOnly => Begun::Never,
            before => before,
        };
        self.effect = self.effect.max(effect);
        self.on_behind(effect);
        if self.too_large {
            return;
        }
        if !ledger.allows(self.sent.len(), message.len()) {
            self.forget(ledger);
            self.too_large = true;
            return;
        }
        ledger.used += message.len();
        if self.sent.capacity() == 0 {
            self.sent.reserve(message.len().max(USUAL));
        }
        self.sent.extend_from_slice(message);
    }

    /// Notes that the next query opens a transaction before it writes.
    ///
    /// This does not count after an apparent read in the same unit, which may have committed a
    /// write.
    pub fn on_begin_sent(&mut self) {
        let is_first = self.stage == Stage::Alone && self.effect == Effect::ReadOnly;
        self.begun = match self.begun {
            Begun::No if is_first && !self.too_large => Begun::Sending,
            Begun::Sending => Begun::Sending,
            _ => Begun::Never,
        };
    }

    /// Notes that COMMIT was sent. The outcome is unknown until it is answered.
    pub fn on_commit_sent(&mut self) {
        self.stage = Stage::Ending;
    }

    /// Notes that ROLLBACK was sent. Nothing of this unit can commit now.
    pub fn on_rollback_sent(&mut self) {
        self.begun = Begun::Never;
        if self.stage == Stage::Open {
            self.stage = Stage::Leaving;
        }
    }

    /// Notes that the server reports an open transaction. The caller MUST then report the
    /// statements in flight again.
    pub fn on_open(&mut self) {
        self.stage = Stage::Open;
    }

    /// Notes that the client has received part of the answer.
    pub fn on_seen(&mut self) {
        self.seen = true;
    }

    /// Ends the unit, and returns its bytes to the ledger.
    pub fn end(mut self, ledger: &mut Ledger) {
        self.forget(ledger);
    }

    /// The messages to send again after a server has refused them all. `None` if the client has
    /// seen part of the answer, or they were not all kept.
    pub fn refused(&self) -> Option<Vec<Bytes>> {
        let is_whole = self.stage == Stage::Alone && !self.seen && !self.too_large;
        is_whole.then(|| apart(self.sent.clone()))
    }

    /// Whether every message of the unit has one of these tags.
    pub fn consists_of(&self, tags: &[u8]) -> bool {
        let is_one = |message: &[u8]| message.first().is_some_and(|tag| tags.contains(tag));
        !self.too_large && messages(&self.sent).all(is_one)
    }

    /// Drops the kept messages, so that the unit is never rerun.
    pub fn on_enough(&mut self, ledger: &mut Ledger) {
        self.forget(ledger);
        self.too_large = true;
    }

    /// What the unit is doing. A read that was not kept can't be rerun, so it is reported like a
    /// read whose answer was partly seen.
    pub fn moment(&self) -> Moment {
        match (self.stage, self.effect) {
            (Stage::Open, _) => Moment::Transaction,
            (Stage::Leaving, _) | (Stage::Ending, Effect::ReadOnly) => Moment::HarmlessEnd,
            (Stage::Ending, _) => Moment::Commit,
            (Stage::Alone, Effect::MayWrite) if self.begun == Begun::Yes => Moment::Transaction,
            (Stage::Alone, Effect::MayWrite) => Moment::Write,
            (Stage::Alone, _) => Moment::Read {
                seen: self.seen || self.too_large,
            },
        }
    }

    /// Ends the unit because its server is lost, and returns what is known about it.
    pub fn on_server_lost(mut self, ledger: &mut Ledger) -> Loss {
        let moment = self.moment();
        let kept = self.forget(ledger);
        let sent = if self.too_large {
            Err(NotKept::TooLarge)
        } else {
            Ok(apart(kept))
        };
        Loss { moment, sent }
    }

    fn forget(&mut self, ledger: &mut Ledger) -> Vec<u8> {
        ledger.used -= self.sent.len();
        std::mem::take(&mut self.sent)
    }
}

/// Iterates over concatenated messages.
fn messages(mut sent: &[u8]) -> impl Iterator<Item = &[u8]> {
    let rules = Rules::new(Talker::Client, frame::Stage::Session);
    std::iter::from_fn(move || {
        let frame = rules.peek(sent).ok()??;
        let (message, rest) = sent.split_at_checked(frame.len)?;
        sent = rest;
        Some(message)
    })
}

/// Splits concatenated messages into separate buffers.
fn apart(sent: Vec<u8>) -> Vec<Bytes> {
    let sent = Bytes::from(sent);
    messages(&sent).map(|one| sent.slice_ref(one)).collect()
}

impl Default for Unit {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flightmode_wire::frame::HEADER;

    fn ledger() -> Ledger {
        Ledger::new(100, 150)
    }

    /// A message with `length` bytes after its header.
    fn message(length: u8) -> Vec<u8> {
        // A Query has at least a terminator, so the empty message is a Sync.
        let tag = if length == 0 { b'S' } else { b'Q' };
        let mut bytes = vec![tag, 0, 0, 0, length + 4];
        bytes.resize(HEADER + usize::from(length), b'x');
        bytes
    }

    fn unit(effects: &[Effect], ledger: &mut Ledger) -> Unit {
        let mut unit = Unit::new();
        for effect in effects {
            unit.on_sent(&message(4), *effect, ledger);
        }
        unit
    }

    #[test]
    fn one_statement_that_may_write_makes_the_whole_unit_one_that_may() {
        let mut ledger = ledger();
        let unit = unit(
            &[Effect::LooksRead, Effect::MayWrite, Effect::ReadOnly],
            &mut ledger,
        );
        assert_eq!(unit.on_server_lost(&mut ledger).moment, Moment::Write);
    }

    #[test]
    fn what_the_client_sent_is_there_in_its_order_when_the_server_is_lost() {
        let mut ledger = ledger();
        let mut unit = Unit::new();
        for length in [0, 6] {
            unit.on_sent(&message(length), Effect::MayWrite, &mut ledger);
        }
        unit.on_open();
        assert_eq!(ledger.used(), 16);
        let loss = unit.on_server_lost(&mut ledger);
        assert_eq!(loss.moment, Moment::Transaction);
        assert_eq!(loss.sent.unwrap(), [message(0), message(6)]);
        assert_eq!(ledger.used(), 0);
    }

    #[test]
    fn a_commit_in_flight_is_in_doubt_unless_the_server_itself_forbade_writes() {
        let mut ledger = ledger();
        for (effect, moment) in [
            (Effect::MayWrite, Moment::Commit),
            (Effect::LooksRead, Moment::Commit),
            (Effect::ReadOnly, Moment::HarmlessEnd),
        ] {
            let mut unit = unit(&[effect], &mut ledger);
            unit.on_open();
            unit.on_commit_sent();
            assert_eq!(unit.on_server_lost(&mut ledger).moment, moment);
        }
    }

    #[test]
    fn a_commit_that_failed_leaves_an_ordinary_transaction() {
        let mut ledger = ledger();
        let mut unit = unit(&[Effect::MayWrite], &mut ledger);
        unit.on_open();
        unit.on_commit_sent();
        unit.on_open();
        assert_eq!(unit.on_server_lost(&mut ledger).moment, Moment::Transaction);
    }

    #[test]
    fn a_rollback_is_harmless_only_if_nothing_was_sent_behind_it() {
        let mut ledger = ledger();
        let mut last = unit(&[Effect::MayWrite], &mut ledger);
        last.on_open();
        last.on_rollback_sent();
        assert_eq!(last.on_server_lost(&mut ledger).moment, Moment::HarmlessEnd);
        let mut more = unit(&[Effect::MayWrite], &mut ledger);
        more.on_open();
        more.on_rollback_sent();
        more.on_sent(&message(6), Effect::MayWrite, &mut ledger);
        assert_eq!(more.on_server_lost(&mut ledger).moment, Moment::Commit);
    }

    #[test]
    fn a_read_whose_answer_was_seen_does_not_run_again() {
        let mut ledger = ledger();
        let mut unit = unit(&[Effect::LooksRead], &mut ledger);
        unit.on_seen();
        assert_eq!(
            unit.on_server_lost(&mut ledger).moment,
            Moment::Read { seen: true }
        );
    }

    #[test]
    fn pitfall_50_units_keep_no_more_than_their_cap_and_the_shards() {
        let mut ledger = ledger();
        let mut large = Unit::new();
        large.on_sent(&message(85), Effect::LooksRead, &mut ledger);
        let mut other = Unit::new();
        other.on_sent(&message(65), Effect::LooksRead, &mut ledger);
        assert_eq!(ledger.used(), 90, "the shard's cap");
        large.on_sent(&message(6), Effect::LooksRead, &mut ledger);
        assert_eq!(ledger.used(), 0, "the unit's cap");
        let loss = large.on_server_lost(&mut ledger);
        assert_eq!(loss.sent, Err(NotKept::TooLarge));
        assert_eq!(
            loss.moment,
            Moment::Read { seen: true },
            "it can't run again"
        );
        other.end(&mut ledger);
        assert_eq!(ledger.used(), 0);
    }
}
