//! What an error takes with it, and what is left of the reasons to keep a server.

use flightmode_wire::report::Report;
use flightmode_wire::server::TxStatus;

use super::{names, Pins, Running, Session};
use crate::pending_replies::{Failed, Step};
use crate::statement::{Pin, Said};

impl Running {
    /// Whether something in it that is not done gives this reason.
    fn pins(&self, pin: Pin) -> bool {
        self.left().iter().any(|statement| match &statement.said {
            Said::Listen(_) => pin == Pin::Listen,
            said => *said == Said::Pins(pin),
        })
    }
}

impl Session {
    /// Whether what the client sends now may come to a transaction that has failed.
    pub fn may_have_failed(&self) -> bool {
        let mut left = self.left();
        match self.flow.status() {
            TxStatus::Failed => true,
            _ if self.flow.ready_owed() == 0 => false,
            TxStatus::Open => true,
            TxStatus::Idle => left.any(|one| one.said == Said::Begin),
        }
    }

    pub(super) fn on_error(&mut self, report: &Report, failed: Option<&Failed>) {
        self.failed = true;
        let is_refused = is_refused(report);
        if self.flow.is_in_query() {
            if let Some(query) = self.running.front_mut() {
                let never_ran = is_refused && query.done == 0;
                // The rest of it is skipped.
                query.done = query.text.statements.len();
                if never_ran {
                    let pins = std::mem::take(&mut query.pins);
                    self.on_never_ran(pins);
                }
            }
        }
        let dropped = failed.iter().flat_map(|failed| &failed.dropped);
        for (behind, step) in dropped.enumerate() {
            match step {
                step if names(*step) => drop(self.naming.pop_front()),
                Step::Execute | Step::Query | Step::FunctionCall => {
                    let run = self.running.pop_front();
                    // The first is what has failed, and may have taken a lock before that.
                    if let Some(never_ran) = run.filter(|_| behind > 0 || is_refused) {
                        self.on_never_ran(never_ran.pins);
                    }
                }
                _ => (),
            }
        }
    }

    /// What was sent has bound the client to its server, and there is no reason to it.
    fn on_never_ran(&mut self, pins: Pins) {
        for pin in pins.iter() {
            match self.running.iter_mut().find(|one| one.pins(pin)) {
                Some(next) => next.pins.insert(pin),
                None => self.pins.remove(pin),
            }
        }
    }

    /// Unless what was sent ahead pins anew.
    pub(super) fn unpin(&mut self, pin: Pin) {
        if !self.running.iter().any(|one| one.pins(pin)) {
            self.pins.remove(pin);
        }
    }
}

/// Whether the server has not even begun with it: there is no such portal, or the transaction has
/// failed before.
fn is_refused(report: &Report) -> bool {
    let told_by = report.field(b'R');
    told_by.is_some_and(|name| matches!(name, b"exec_simple_query" | b"exec_execute_message"))
}
