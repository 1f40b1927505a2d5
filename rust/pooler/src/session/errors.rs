//! Updates a session after an error: drops the skipped messages, and the pins that they added.

use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::server::TxStatus;

use super::{PinSet, RunningRequest, Session, is_parse_or_close};
use crate::pending_replies::{RequestKind, SkippedSteps};
use crate::statement::{Pin, StatementKind};

impl RunningRequest {
    /// Whether one of its remaining statements needs this pin.
    fn needs_pin(&self, pin: Pin) -> bool {
        self.remaining().iter().any(|statement| match &statement.said {
            StatementKind::Listen(_) => pin == Pin::Listen,
            said => *said == StatementKind::Pins(pin),
        })
    }
}

impl Session {
    /// Whether a message sent now may arrive in a failed transaction.
    pub fn may_have_failed(&self) -> bool {
        let mut left = self.statements_in_flight();
        match self.replies.tx_status() {
            TxStatus::Failed => true,
            _ if self.replies.pending_ready_count() == 0 => false,
            TxStatus::Open => true,
            TxStatus::Idle => left.any(|one| one.said == StatementKind::Begin),
        }
    }

    pub(super) fn on_error(&mut self, report: &ErrorFields, failed: Option<&SkippedSteps>) {
        self.failed = true;
        let is_refused = is_rejected_before_run(report);
        if self.replies.is_in_query()
            && let Some(query) = self.running.front_mut()
        {
            let never_ran = is_refused && query.done == 0;
            // The server skips the rest of the query.
            query.done = query.text.statements.len();
            if never_ran {
                let pins = std::mem::take(&mut query.pins);
                self.on_message_skipped(pins);
            }
        }
        let dropped = failed.iter().flat_map(|failed| &failed.dropped);
        for (behind, step) in dropped.enumerate() {
            match step {
                step if is_parse_or_close(*step) => drop(self.naming.pop_front()),
                RequestKind::Execute | RequestKind::Query | RequestKind::FunctionCall => {
                    let run = self.running.pop_front();
                    // The first is the statement that failed. It may have taken a lock before its
                    // error.
                    if let Some(never_ran) = run.filter(|_| behind > 0 || is_refused) {
                        self.on_message_skipped(never_ran.pins);
                    }
                }
                _ => (),
            }
        }
    }

    /// Removes the pins of a message that never ran, or hands them to a later message that needs
    /// them.
    fn on_message_skipped(&mut self, pins: PinSet) {
        for pin in pins.iter() {
            match self.running.iter_mut().find(|one| one.needs_pin(pin)) {
                Some(next) => next.pins.insert(pin),
                None => self.pins.remove(pin),
            }
        }
    }

    /// Removes a pin, unless a statement in flight needs it.
    pub(super) fn unpin(&mut self, pin: Pin) {
        if !self.running.iter().any(|one| one.needs_pin(pin)) {
            self.pins.remove(pin);
        }
    }
}

/// Whether the server rejected the statement before running it: the portal does not exist, or the
/// transaction had already failed.
fn is_rejected_before_run(report: &ErrorFields) -> bool {
    let told_by = report.field(b'R');
    told_by.is_some_and(|name| matches!(name, b"exec_simple_query" | b"exec_execute_message"))
}
