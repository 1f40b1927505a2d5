//! What a client may not do: keep more than there is, begin a transaction where only statements
//! are pooled, stay when it is sent away.

use std::time::Duration;

use flightmode_pooler::statement::{read, Said, Statement};
use flightmode_wire::client::{FromClient, Parse};
use flightmode_wire::report::Report;
use flightmode_wire::server::TxStatus;

use super::{Held, Listens, Phase, Relay};
use crate::config::PoolMode;
use crate::memory::FREE;

/// Above the cap of memory a client may have so many bytes of them.
const MOST_NAMES: usize = 8 << 20;
const NO_BLOCKS: &str = "transaction blocks are not allowed with pool_mode = statement";

impl Relay {
    /// After each turn: what it keeps is counted, and whether it is time to go.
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

    /// Above the cap of memory, what is here has to go on its way before more is read; and before a
    /// commit is told, what it has notified of.
    pub fn is_stalled(&self) -> bool {
        let unsent = self.phase.held().map_or(0, |held| held.server.unsent.len());
        let waits = self.to_client.len() + unsent;
        self.hearing.as_ref().is_some_and(|one| one.withholds())
            || (waits > FREE && self.hub.is_short_of_memory())
    }

    /// A client's group is done.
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
            // In words that could not be read, or by a function.
            self.end_with("0A000", NO_BLOCKS);
        }
    }

    /// With `pool_mode = "statement"`, whether the message would have begun a transaction block
    /// and was refused.
    pub fn refuse_block(&mut self, message: &FromClient) -> bool {
        let (FromClient::Query(sql) | FromClient::Parse(Parse { sql, .. })) = message else {
            return false;
        };
        let begins = |statement: &Statement| statement.said == Said::Begin;
        if !read(sql, true).is_ok_and(|all| all.iter().any(begins)) {
            return false;
        }
        // With an error alone, what is on its way behind it would be carried out on its own: no
        // wait has shown that there is nothing.
        let hint = "Set pool_mode = \"transaction\" for this database or user.";
        self.end_by(Report::new("FATAL", "0A000", NO_BLOCKS).with(b'H', hint));
        true
    }

    /// It is sent away.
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
            Phase::Waiting(_) | Phase::Judging(_) | Phase::Ending(_)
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

    /// The client is sent away.
    pub fn end_with(&mut self, sqlstate: &str, message: &str) {
        self.end_by(Report::new("FATAL", sqlstate, message));
    }

    pub fn end_by(&mut self, report: Report) {
        if self.phase.is_ending() {
            return;
        }
        // It would be taken for the rest of a row.
        if !self.phase.is_in_message() {
            let mut bytes = Vec::new();
            report.fatal().write_error(&mut bytes);
            self.to_client.extend_from_slice(&bytes);
        }
        self.end();
    }

    /// Nothing of the client is taken any more, and what it has under way ends.
    pub(super) fn end(&mut self) {
        if self.phase.is_ending() {
            return;
        }
        let listens = |held: &Held| held.listens == Listens::Yes;
        if self.may_give_back() && !self.phase.held().is_some_and(listens) {
            // What ends the client was not said to its server.
            self.check_in();
        }
        match std::mem::replace(&mut self.phase, Phase::Ending(None)) {
            Phase::Serving(held) => self.abandon(held, Duration::ZERO),
            Phase::Waiting(_) => self.pool.leave(self.id),
            _ => (),
        }
    }
}
