//! Enforces a client's limits: memory, the ban on transactions with statement pooling, and ordered
//! disconnects.

use std::time::Duration;

use flightmode_pooler::statement::{read, Said, Statement};
use flightmode_wire::client::{FromClient, Parse};
use flightmode_wire::report::Report;
use flightmode_wire::server::TxStatus;

use super::{Held, Listens, Phase, Relay};
use crate::config::PoolMode;
use crate::memory::FREE;

/// Above the memory cap, a client's settings and statement names may use this many bytes.
const MOST_NAMES: usize = 8 << 20;
const NO_BLOCKS: &str = "transaction blocks are not allowed with pool_mode = statement";

impl Relay {
    /// Runs after each turn: counts the client's memory, and disconnects the client if that is due.
    pub fn on_worked(&mut self) {
        let of_server = self.phase.held().map_or(0, |held| {
            held.server.unsent.len() + held.server.unread.len()
        });
        let of_mail = self.hearing.as_ref().map_or(0, |hearing| hearing.bytes());
        let of_texts = self.statements.bytes() + self.session.settings().bytes();
        let kept = self.to_client.len() + self.source.unread.len() + of_server + of_mail + of_texts;
        let before = std::mem::replace(&mut self.kept, kept);
        let hub = &self.hub;
        hub.memory.account(before, kept);
        if self.source.is_inside_long() && !self.phase.is_ending() && hub.is_short_of_memory() {
            let words = "this message is larger than the memory that is left (memory_mb)";
            self.end_with("53200", words);
        }
        let of_names = self.statements.bytes_of_names() + self.session.settings().bytes();
        if of_names > MOST_NAMES && !self.phase.is_ending() && self.hub.is_short_of_memory() {
            let words =
                "this client's settings and statement names fill the remaining memory (memory_mb)";
            self.end_with("53200", words);
        }
        self.leave_if_free();
    }

    /// Whether to pause reading. Above the memory cap, buffered data must drain first. And a
    /// commit's own notifications must arrive before its `ReadyForQuery` is forwarded.
    pub fn is_stalled(&self) -> bool {
        let unsent = self.phase.held().map_or(0, |held| held.server.unsent.len());
        let waits = self.to_client.len() + unsent;
        self.hearing.as_ref().is_some_and(|one| one.withholds())
            || (waits > FREE && self.hub.is_short_of_memory())
    }

    /// Handles the `ReadyForQuery` that ends a client's query or group.
    pub fn on_client_ready(&mut self, status: TxStatus) {
        self.statements.on_ready();
        let behind = self.session.flow().is_running();
        let now_s = self.hub.now_s();
        self.at
            .pace
            .on_ready(status, behind, now_s, &self.pool.counts);
        if status == TxStatus::Idle && self.session.has_touched() {
            self.tell_others();
        }
        if status != TxStatus::Idle && self.pool.mode.get() == PoolMode::Statement {
            // The transaction was begun by unreadable SQL, or by a function.
            self.end_with("0A000", NO_BLOCKS);
        }
    }

    /// With `pool_mode = "statement"`, disconnects a client that begins a transaction block.
    /// Returns whether it did.
    pub fn refuse_block(&mut self, message: &FromClient) -> bool {
        let (FromClient::Query(sql) | FromClient::Parse(Parse { sql, .. })) = message else {
            return false;
        };
        let begins = |statement: &Statement| statement.said == Said::Begin;
        if !read(sql, true).is_ok_and(|all| all.iter().any(begins)) {
            return false;
        }
        // A mere error is not enough: pipelined statements after the BEGIN would run on their own.
        let hint = "Set pool_mode = \"transaction\" for this database or user.";
        self.end_by(Report::new("FATAL", "0A000", NO_BLOCKS).with(b'H', hint));
        true
    }

    /// Disconnects the client, at once or when it is between two transactions.
    pub fn on_leave(&mut self, sqlstate: &'static str, words: &'static str, at_once: bool) {
        if at_once {
            self.end_with(sqlstate, words);
        } else {
            self.farewell = Some((sqlstate, words));
        }
    }

    fn leave_if_free(&mut self) {
        let Some((sqlstate, words)) = self.farewell else {
            return;
        };
        let is_at_work = matches!(
            self.phase,
            Phase::Waiting(_) | Phase::Lent(_) | Phase::ServerEnded(_) | Phase::Ending(_)
        );
        let is_between = !is_at_work
            && self.session.flow().is_free()
            && self.session.flow().status() == TxStatus::Idle
            && !self.session.is_in_aftermath()
            && !self.source.has_whole();
        if is_between {
            self.end_with(sqlstate, words);
        }
    }

    /// Sends a FATAL error, and disconnects the client.
    pub fn end_with(&mut self, sqlstate: &str, message: &str) {
        self.end_by(Report::new("FATAL", sqlstate, message));
    }

    pub fn end_by(&mut self, report: Report) {
        if !self.phase.is_ending() {
            self.count_error(&report);
            self.end_uncounted(report);
        }
    }

    /// Like `end_by`, for a failed login, which counts among the logins and not in the pool.
    pub fn end_uncounted(&mut self, report: Report) {
        // Inside a partly forwarded message, the client would read the error as the rest of it.
        if !self.phase.is_in_message() {
            let mut bytes = Vec::new();
            report.fatal().write_error(&mut bytes);
            self.to_client.extend_from_slice(&bytes);
        }
        self.end();
    }

    /// Stops processing the client's messages, and releases or abandons its server.
    pub(super) fn end(&mut self) {
        if self.phase.is_ending() {
            return;
        }
        let listens = |held: &Held| held.listens == Listens::Yes;
        if self.may_give_back() && !self.phase.held().is_some_and(listens) {
            // The server has seen nothing of what ends the client, so it can be reused.
            self.check_in();
        }
        match std::mem::replace(&mut self.phase, Phase::Ending(None)) {
            Phase::Serving(held) => self.abandon(held, Duration::ZERO),
            Phase::Waiting(_) => self.pool.leave(self.id),
            _ => (),
        }
    }
}
