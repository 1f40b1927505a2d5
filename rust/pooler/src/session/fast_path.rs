//! The session's part of the fast path, which handles a whole request and its answer at once (see
//! `wire::round`).
//!
//! A request qualifies if it changes only data, or begins or ends a transaction. The session then
//! needs its single messages only if something other than the expected answer arrives.
//!
//! Rule: a round leaves the session in the same state as its messages would, one by one.

use std::rc::Rc;

use flightmode_wire::round::Way;
use flightmode_wire::server::TxStatus;

use super::{Ledger, Reading, Said, Session, Statement};
use crate::statement_cache::Text;

/// A request on the fast path: its statements, and the transaction status expected after it.
#[derive(Clone, Debug)]
pub struct Plain {
    pub text: Rc<Text>,
    pub after: TxStatus,
}

impl Session {
    /// Whether nothing is in flight, and the session's state is simple enough for the fast path.
    pub fn is_at_rest(&self) -> bool {
        let is_known = match self.flow.status() {
            TxStatus::Idle => self.unit.is_untouched(),
            TxStatus::Open => !self.failed,
            TxStatus::Failed => false,
        };
        is_known
            && self.flow.is_at_rest()
            && self.aftermath.is_none()
            && self.listening.is_none()
            && !self.settings.has_strays()
            && !self.lacks_settings()
    }

    /// How to read SQL, according to the client's last server.
    pub fn reading(&self) -> Reading {
        self.reading
    }

    /// Classifies SQL for the fast path. `None` if it changes a setting, pins, or has another
    /// effect that its command tag does not show. The result is valid only on a server with the
    /// same `reading`.
    pub fn plain(&self, sql: &[u8], is_query: bool) -> Option<Plain> {
        let text = if is_query {
            self.read(sql)
        } else {
            // A `set_config` never takes the fast path, so the types do not matter.
            self.read_prepared(sql, &[])
        };
        let after = after(&text, self.flow.status())?;
        Some(Plain { text, after })
    }

    /// Like `plain`, for a statement that the client has prepared.
    pub fn plain_prepared(&self, name: &[u8]) -> Option<Plain> {
        let text = self.statements.get(name)?;
        let after = after(text, self.flow.status())?;
        let text = Rc::clone(text);
        Some(Plain { text, after })
    }

    /// Records a round that was answered with this command `tag`. `said` is the whole request.
    pub fn on_round(
        &mut self,
        round: &Plain,
        way: Way,
        said: &[u8],
        tag: &[u8],
        ledger: &mut Ledger,
    ) {
        let text = &round.text;
        self.note_calls(text);
        if let Way::Unnamed(_) = way {
            self.statements.insert(b"", Rc::clone(text));
        }
        if (self.flow.status(), round.after) == (TxStatus::Idle, TxStatus::Idle) {
            return;
        }
        if way != Way::Query {
            self.portals.insert(b"", Rc::clone(text));
        }
        let begins = |one: &Statement| one.said == Said::Begin;
        if way == Way::Query && text.statements.first().is_some_and(begins) {
            self.unit.on_begin_sent();
        }
        self.unit.on_sent(said, text.effect(), ledger);
        self.unit.on_seen();
        let others = text.statements.iter().filter(|one| one.said != Said::Other);
        for one in others {
            self.on_done(one.clone(), tag);
        }
        self.flow.set_status(round.after);
        self.on_ready(round.after, ledger);
    }
}

/// The transaction status after these statements. `None` if they change anything else in the
/// session.
fn after(text: &Text, before: TxStatus) -> Option<TxStatus> {
    let is_plain = |one: &Statement| one.said == Said::Other;
    if text.deafens {
        None
    } else if text.statements.iter().all(is_plain) {
        Some(before)
    } else if let [one] = &text.statements[..] {
        match (&one.said, before) {
            (Said::Begin, TxStatus::Idle) => Some(TxStatus::Open),
            (Said::Savepoint(_) | Said::Release(_), TxStatus::Open) => Some(before),
            (Said::Commit | Said::Rollback, TxStatus::Open) if !one.chains => Some(TxStatus::Idle),
            _ => None,
        }
    } else {
        None
    }
}
