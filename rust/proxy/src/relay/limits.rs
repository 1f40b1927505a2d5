//! Enforces a client's limits: memory, the ban on transactions with statement pooling, and ordered
//! disconnects.

use std::time::Duration;

use flightmode_pooler::statement::{Statement, StatementKind, classify_statements};
use flightmode_wire::client::{FromClient, Parse};
use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::server::TxStatus;

use super::{HeldServer, Phase, Relay, ServerListens};
use crate::config::PoolMode;
use crate::memory::FREE;

/// Above the memory cap, a client's settings and statement names may use this many bytes.
const MOST_NAMES: usize = 8 << 20;
const NO_BLOCKS: &str = "transaction blocks are not allowed with pool_mode = statement";

impl Relay {
    /// Runs after each turn: counts the client's memory, and disconnects the client if that is due.
    pub fn enforce_limits(&mut self) {
        let of_server = self
            .phase
            .server()
            .map_or(0, |held| held.server.unsent.len() + held.server.unread.len());
        let of_mail = self
            .subscriber
            .as_ref()
            .map_or(0, |subscriber| subscriber.memory_bytes());
        let of_texts = self.statements.memory_bytes() + self.session.settings().memory_bytes();
        let kept = self.to_client.len() + self.source.unread.len() + of_server + of_mail + of_texts;
        let before = std::mem::replace(&mut self.kept, kept);
        let shard = &self.shard;
        shard.memory.record_usage(before, kept);
        if self.source.is_mid_long_message() && !self.phase.is_ending() && shard.is_short_of_memory() {
            let words = "this message is larger than the memory that is left (memory_mb)";
            self.disconnect("53200", words);
        }
        let of_names = self.statements.bytes_of_names() + self.session.settings().memory_bytes();
        if of_names > MOST_NAMES && !self.phase.is_ending() && self.shard.is_short_of_memory() {
            let words = "this client's settings and statement names fill the remaining memory (memory_mb)";
            self.disconnect("53200", words);
        }
        self.disconnect_if_idle();
    }

    /// Whether to pause reading. Above the memory cap, buffered data must drain first. And a
    /// commit's own notifications must arrive before its `ReadyForQuery` is forwarded.
    pub fn must_pause_reading(&self) -> bool {
        let unsent = self.phase.server().map_or(0, |held| held.server.unsent.len());
        let waits = self.to_client.len() + unsent;
        self.subscriber.as_ref().is_some_and(|one| one.holds_replies())
            || (waits > FREE && self.shard.is_short_of_memory())
    }

    /// Handles the `ReadyForQuery` that ends a client's query or group.
    pub fn on_client_ready(&mut self, status: TxStatus) {
        self.restart_hangup_check();
        self.statements.on_ready();
        if status == TxStatus::Idle {
            self.adopt_state();
        }
        let behind = self.session.replies().is_running();
        let now_s = self.shard.now_s();
        self.at.activity.on_ready(status, behind, now_s, &self.pool.counts);
        if status == TxStatus::Idle && self.session.has_invalidations() {
            self.broadcast_invalidations();
        }
        if status != TxStatus::Idle && self.pool.mode.get() == PoolMode::Statement {
            // The transaction was begun by unreadable SQL, or by a function.
            self.disconnect("0A000", NO_BLOCKS);
        }
    }

    /// With `pool_mode = "statement"`, disconnects a client that begins a transaction block.
    /// Returns whether it did.
    pub fn refuse_transaction_block(&mut self, message: &FromClient) -> bool {
        let (FromClient::Query(sql) | FromClient::Parse(Parse { sql, .. })) = message else {
            return false;
        };
        let begins = |statement: &Statement| statement.said == StatementKind::Begin;
        if !classify_statements(sql, true).is_ok_and(|all| all.iter().any(begins)) {
            return false;
        }
        // A mere error is not enough: pipelined statements after the BEGIN would run on their own.
        let hint = "Set pool_mode = \"transaction\" for this database or user.";
        self.disconnect_with(ErrorFields::new("FATAL", "0A000", NO_BLOCKS).with_field(b'H', hint));
        true
    }

    /// Disconnects the client, at once or when it is between two transactions.
    pub fn on_disconnect_order(&mut self, sqlstate: &'static str, words: &'static str, at_once: bool) {
        if at_once {
            self.disconnect(sqlstate, words);
        } else {
            self.farewell = Some((sqlstate, words));
        }
    }

    fn disconnect_if_idle(&mut self) {
        let Some((sqlstate, words)) = self.farewell else {
            return;
        };
        let is_at_work = matches!(
            self.phase,
            Phase::Waiting(_) | Phase::Recovering | Phase::ServerEnded(_) | Phase::Ending(_)
        );
        let is_between = !is_at_work
            && self.session.replies().can_release_server()
            && self.session.replies().tx_status() == TxStatus::Idle
            && !self.session.is_aborted()
            && !self.source.has_whole_message();
        if is_between {
            self.disconnect(sqlstate, words);
        }
    }

    /// Sends a FATAL error, and disconnects the client.
    pub fn disconnect(&mut self, sqlstate: &str, message: &str) {
        self.disconnect_with(ErrorFields::new("FATAL", sqlstate, message));
    }

    pub fn disconnect_with(&mut self, report: ErrorFields) {
        if !self.phase.is_ending() {
            self.count_error(&report);
            self.disconnect_uncounted(report);
        }
    }

    /// Like `disconnect_with`, for a failed login, which counts among the logins and not in the
    /// pool.
    pub fn disconnect_uncounted(&mut self, report: ErrorFields) {
        // Inside a partly forwarded message, the client would read the error as the rest of it.
        if !self.phase.is_mid_message() {
            let mut bytes = Vec::new();
            report.into_fatal().write_error(&mut bytes);
            self.to_client.extend_from_slice(&bytes);
        }
        self.end_session();
    }

    /// Stops processing the client's messages, and releases or abandons its server.
    pub(super) fn end_session(&mut self) {
        if self.phase.is_ending() {
            return;
        }
        let listens = |held: &HeldServer| held.listens == ServerListens::Yes;
        if self.may_release_server() && !self.phase.server().is_some_and(listens) {
            // The server has seen nothing of what ends the client, so it can be reused.
            self.check_in();
        }
        match std::mem::replace(&mut self.phase, Phase::Ending(None)) {
            Phase::Serving(held) => self.abandon_server(held, Duration::ZERO),
            Phase::Waiting(_) => self.pool.dequeue_client(self.id),
            _ => (),
        }
    }
}
