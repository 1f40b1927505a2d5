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
use flightmode_wire::frame::{self, Peer};

use crate::hold::ClientActivity;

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
enum TransactionStage {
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
enum BeginState {
    No,
    Sending,
    Yes,
    Never,
}

/// The usual size in bytes of Parse, Bind, Describe, Execute and Sync together.
const USUAL: usize = 256;

/// Counts the bytes that all units of a shard keep for reruns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RerunBudget {
    used: usize,
    per_unit: usize,
    in_all: usize,
}

impl RerunBudget {
    /// Both limits are in bytes.
    pub fn new(per_unit: usize, in_all: usize) -> Self {
        Self {
            used: 0,
            per_unit,
            in_all,
        }
    }

    pub fn used_bytes(&self) -> usize {
        self.used
    }

    fn has_room(&self, unit: usize, more: usize) -> bool {
        unit + more <= self.per_unit && self.used + more <= self.in_all
    }
}

/// One transaction, or one query or group outside a transaction.
#[derive(Debug)]
pub struct WorkUnit {
    stage: TransactionStage,
    effect: Effect,
    /// The client's complete messages, concatenated.
    sent: Vec<u8>,
    too_large: bool,
    seen: bool,
    begun: BeginState,
    was_sent_ahead: bool,
}

impl WorkUnit {
    /// Begins an empty unit outside a transaction.
    pub fn new() -> Self {
        Self {
            stage: TransactionStage::Alone,
            effect: Effect::ReadOnly,
            sent: Vec::new(),
            too_large: false,
            seen: false,
            begun: BeginState::No,
            was_sent_ahead: false,
        }
    }

    /// Begins the unit of pipelined messages. They were recorded with the previous unit, so this
    /// one can't be rerun.
    pub fn begin_pipelined(effect: Effect) -> Self {
        Self {
            effect,
            too_large: true,
            was_sent_ahead: true,
            ..Self::new()
        }
    }

    /// Whether the client sent it without waiting for the previous answer.
    pub fn was_pipelined(&self) -> bool {
        self.was_sent_ahead
    }

    /// Whether nothing was sent or answered in this unit yet.
    pub fn is_untouched(&self) -> bool {
        self.sent.is_empty() && !self.too_large && !self.seen && self.stage == TransactionStage::Alone
    }

    /// The most that any of its statements can do.
    pub fn effect(&self) -> Effect {
        self.effect
    }

    /// Notes a statement after a ROLLBACK in flight. It runs outside the transaction, so it may
    /// commit.
    pub fn on_sent_after_rollback(&mut self, effect: Effect) {
        if self.stage == TransactionStage::Leaving && effect != Effect::ReadOnly {
            self.stage = TransactionStage::Ending;
        }
    }

    /// Records a client's message that goes to the server.
    pub fn on_sent(&mut self, message: &[u8], effect: Effect, budget: &mut RerunBudget) {
        self.begun = match self.begun {
            BeginState::Sending => BeginState::Yes,
            BeginState::Yes if effect != Effect::ReadOnly => BeginState::Never,
            before => before,
        };
        self.effect = self.effect.max(effect);
        self.on_sent_after_rollback(effect);
        if self.too_large {
            return;
        }
        if !budget.has_room(self.sent.len(), message.len()) {
            self.take_messages(budget);
            self.too_large = true;
            return;
        }
        budget.used += message.len();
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
        let is_first = self.stage == TransactionStage::Alone && self.effect == Effect::ReadOnly;
        self.begun = match self.begun {
            BeginState::No if is_first && !self.too_large => BeginState::Sending,
            BeginState::Sending => BeginState::Sending,
            _ => BeginState::Never,
        };
    }

    /// Notes that COMMIT was sent. The outcome is unknown until it is answered.
    pub fn on_commit_sent(&mut self) {
        self.stage = TransactionStage::Ending;
    }

    /// Notes that ROLLBACK was sent. Nothing of this unit can commit now.
    pub fn on_rollback_sent(&mut self) {
        self.begun = BeginState::Never;
        if self.stage == TransactionStage::Open {
            self.stage = TransactionStage::Leaving;
        }
    }

    /// Notes that the server reports an open transaction. The caller MUST then report the
    /// statements in flight again.
    pub fn on_transaction_open(&mut self) {
        self.stage = TransactionStage::Open;
    }

    /// Notes that the client has received part of the answer.
    pub fn on_answer_forwarded(&mut self) {
        self.seen = true;
    }

    /// Ends the unit, and returns its bytes to the budget.
    pub fn end(mut self, budget: &mut RerunBudget) {
        self.take_messages(budget);
    }

    /// The messages to send again after a server has refused them all. `None` if the client has
    /// seen part of the answer, or they were not all kept.
    pub fn messages_to_resend(&self) -> Option<Vec<Bytes>> {
        let is_whole = self.stage == TransactionStage::Alone && !self.seen && !self.too_large;
        is_whole.then(|| split_messages(self.sent.clone()))
    }

    /// Whether every message of the unit has one of these tags.
    pub fn has_only_tags(&self, tags: &[u8]) -> bool {
        let is_one = |message: &[u8]| message.first().is_some_and(|tag| tags.contains(tag));
        !self.too_large && frame::split_messages(Peer::Client, &self.sent).all(is_one)
    }

    /// Drops the kept messages, so that the unit is never rerun.
    pub fn forbid_rerun(&mut self, budget: &mut RerunBudget) {
        self.take_messages(budget);
        self.too_large = true;
    }

    /// What the unit is doing. A read that was not kept can't be rerun, so it is reported like a
    /// read whose answer was partly seen.
    pub fn activity(&self) -> ClientActivity {
        match (self.stage, self.effect) {
            (TransactionStage::Open, _) => ClientActivity::Transaction,
            (TransactionStage::Leaving, _) | (TransactionStage::Ending, Effect::ReadOnly) => {
                ClientActivity::HarmlessEnd
            }
            (TransactionStage::Ending, _) => ClientActivity::Commit,
            (TransactionStage::Alone, Effect::MayWrite) if self.begun == BeginState::Yes => ClientActivity::Transaction,
            (TransactionStage::Alone, Effect::MayWrite) => ClientActivity::Write,
            (TransactionStage::Alone, _) => ClientActivity::Read {
                seen: self.seen || self.too_large,
            },
        }
    }

    /// Ends the unit because its server is lost, and returns all the client's messages, in order.
    /// `None` if they were not all kept.
    pub fn on_server_lost(mut self, budget: &mut RerunBudget) -> Option<Vec<Bytes>> {
        let kept = self.take_messages(budget);
        (!self.too_large).then(|| split_messages(kept))
    }

    fn take_messages(&mut self, budget: &mut RerunBudget) -> Vec<u8> {
        budget.used -= self.sent.len();
        std::mem::take(&mut self.sent)
    }
}

/// Splits concatenated messages into separate buffers.
fn split_messages(sent: Vec<u8>) -> Vec<Bytes> {
    let sent = Bytes::from(sent);
    frame::split_messages(Peer::Client, &sent)
        .map(|one| sent.slice_ref(one))
        .collect()
}

impl Default for WorkUnit {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flightmode_wire::frame::HEADER;

    fn budget() -> RerunBudget {
        RerunBudget::new(100, 150)
    }

    /// A message with `length` bytes after its header.
    fn message(length: u8) -> Vec<u8> {
        // A Query has at least a terminator, so the empty message is a Sync.
        let tag = if length == 0 { b'S' } else { b'Q' };
        let mut bytes = vec![tag, 0, 0, 0, length + 4];
        bytes.resize(HEADER + usize::from(length), b'x');
        bytes
    }

    fn unit(effects: &[Effect], budget: &mut RerunBudget) -> WorkUnit {
        let mut unit = WorkUnit::new();
        for effect in effects {
            unit.on_sent(&message(4), *effect, budget);
        }
        unit
    }

    #[test]
    fn one_statement_that_may_write_makes_the_whole_unit_one_that_may() {
        let mut budget = budget();
        let unit = unit(&[Effect::LooksRead, Effect::MayWrite, Effect::ReadOnly], &mut budget);
        assert_eq!(unit.activity(), ClientActivity::Write);
    }

    #[test]
    fn what_the_client_sent_is_there_in_its_order_when_the_server_is_lost() {
        let mut budget = budget();
        let mut unit = WorkUnit::new();
        for length in [0, 6] {
            unit.on_sent(&message(length), Effect::MayWrite, &mut budget);
        }
        unit.on_transaction_open();
        assert_eq!(budget.used_bytes(), 16);
        assert_eq!(unit.activity(), ClientActivity::Transaction);
        assert_eq!(unit.on_server_lost(&mut budget).unwrap(), [message(0), message(6)]);
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn a_commit_in_flight_is_in_doubt_unless_the_server_itself_forbade_writes() {
        let mut budget = budget();
        for (effect, moment) in [
            (Effect::MayWrite, ClientActivity::Commit),
            (Effect::LooksRead, ClientActivity::Commit),
            (Effect::ReadOnly, ClientActivity::HarmlessEnd),
        ] {
            let mut unit = unit(&[effect], &mut budget);
            unit.on_transaction_open();
            unit.on_commit_sent();
            assert_eq!(unit.activity(), moment);
        }
    }

    #[test]
    fn a_commit_that_failed_leaves_an_ordinary_transaction() {
        let mut budget = budget();
        let mut unit = unit(&[Effect::MayWrite], &mut budget);
        unit.on_transaction_open();
        unit.on_commit_sent();
        unit.on_transaction_open();
        assert_eq!(unit.activity(), ClientActivity::Transaction);
    }

    #[test]
    fn a_rollback_is_harmless_only_if_nothing_was_sent_behind_it() {
        let mut budget = budget();
        let mut last = unit(&[Effect::MayWrite], &mut budget);
        last.on_transaction_open();
        last.on_rollback_sent();
        assert_eq!(last.activity(), ClientActivity::HarmlessEnd);
        let mut more = unit(&[Effect::MayWrite], &mut budget);
        more.on_transaction_open();
        more.on_rollback_sent();
        more.on_sent(&message(6), Effect::MayWrite, &mut budget);
        assert_eq!(more.activity(), ClientActivity::Commit);
    }

    #[test]
    fn a_read_whose_answer_was_seen_does_not_run_again() {
        let mut budget = budget();
        let mut unit = unit(&[Effect::LooksRead], &mut budget);
        unit.on_answer_forwarded();
        assert_eq!(unit.activity(), ClientActivity::Read { seen: true });
    }

    #[test]
    fn pitfall_50_units_keep_no_more_than_their_cap_and_the_shards() {
        let mut budget = budget();
        let mut large = WorkUnit::new();
        large.on_sent(&message(85), Effect::LooksRead, &mut budget);
        let mut other = WorkUnit::new();
        other.on_sent(&message(65), Effect::LooksRead, &mut budget);
        assert_eq!(budget.used_bytes(), 90, "the shard's cap");
        large.on_sent(&message(6), Effect::LooksRead, &mut budget);
        assert_eq!(budget.used_bytes(), 0, "the unit's cap");
        assert_eq!(
            large.activity(),
            ClientActivity::Read { seen: true },
            "it can't run again"
        );
        assert_eq!(large.on_server_lost(&mut budget), None);
        other.end(&mut budget);
        assert_eq!(budget.used_bytes(), 0);
    }
}
