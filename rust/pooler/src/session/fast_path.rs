//! The session's part of the fast path, which handles a whole request and its answer at once (see
//! `wire::round`).
//!
//! A request qualifies if it changes only data, or begins or ends a transaction. The session then
//! needs its single messages only if something other than the expected answer arrives.
//!
//! Rule: a round leaves the session in the same state as its messages would, one by one.

use std::rc::Rc;

use flightmode_wire::round::RequestForm;
use flightmode_wire::server::TxStatus;

use super::{LexerSettings, RerunBudget, Session, Statement, StatementKind};
use crate::statement_cache::ClassifiedSql;

/// A request on the fast path: its statements, and the transaction status expected after it.
#[derive(Clone, Debug)]
pub struct FastRequest {
    pub text: Rc<ClassifiedSql>,
    pub after: TxStatus,
}

impl Session {
    /// Whether nothing is in flight, and the session's state is simple enough for the fast path.
    pub fn allows_fast_path(&self) -> bool {
        let is_known = match self.replies.tx_status() {
            TxStatus::Idle => self.unit.is_untouched(),
            TxStatus::Open => !self.failed,
            TxStatus::Failed => false,
        };
        is_known
            && self.replies.is_idle()
            && self.aborted.is_none()
            && self.listening.is_none()
            && !self.settings.needs_reapply()
            && !self.lacks_settings()
    }

    /// How to read SQL, according to the client's last server.
    pub fn lexer_settings(&self) -> LexerSettings {
        self.reading
    }

    /// Classifies SQL for the fast path. `None` if it changes a setting, pins, or has another
    /// effect that its command tag does not show. The result is valid only on a server with the
    /// same `reading`.
    pub fn classify_fast(&self, sql: &[u8], is_query: bool) -> Option<FastRequest> {
        let text = if is_query {
            self.classify_query(sql)
        } else {
            // A `set_config` never takes the fast path, so the types do not matter.
            self.classify_parse(sql, &[])
        };
        let after = status_after(&text, self.replies.tx_status())?;
        Some(FastRequest { text, after })
    }

    /// Like `classify_fast`, for a statement that the client has prepared.
    pub fn classify_fast_prepared(&self, name: &[u8]) -> Option<FastRequest> {
        let text = self.statements.get(name)?;
        let after = status_after(text, self.replies.tx_status())?;
        let text = Rc::clone(text);
        Some(FastRequest { text, after })
    }

    /// Records a round that was answered with this command `tag`. `said` is the whole request.
    pub fn on_round_done(
        &mut self,
        round: &FastRequest,
        way: RequestForm,
        said: &[u8],
        tag: &[u8],
        budget: &mut RerunBudget,
    ) {
        let text = &round.text;
        self.record_calls(text);
        if let RequestForm::Unnamed(_) = way {
            self.statements.insert(b"", Rc::clone(text));
        }
        if (self.replies.tx_status(), round.after) == (TxStatus::Idle, TxStatus::Idle) {
            return;
        }
        if way != RequestForm::Query {
            self.portals.insert(b"", Rc::clone(text));
        }
        let begins = |one: &Statement| one.said == StatementKind::Begin;
        if way == RequestForm::Query && text.statements.first().is_some_and(begins) {
            self.unit.on_begin_sent();
        }
        self.unit.on_sent(said, text.effect(), budget);
        self.unit.on_answer_forwarded();
        let others = text.statements.iter().filter(|one| one.said != StatementKind::Other);
        for one in others {
            self.on_statement_done(one.clone(), tag);
        }
        self.replies.set_status(round.after);
        self.on_ready(round.after, budget);
    }
}

/// The transaction status after these statements. `None` if they change anything else in the
/// session.
fn status_after(text: &ClassifiedSql, before: TxStatus) -> Option<TxStatus> {
    let is_plain = |one: &Statement| one.said == StatementKind::Other;
    if text.mutes {
        None
    } else if text.statements.iter().all(is_plain) {
        Some(before)
    } else if let [one] = &text.statements[..] {
        match (&one.said, before) {
            (StatementKind::Begin, TxStatus::Idle) => Some(TxStatus::Open),
            (StatementKind::Savepoint(_) | StatementKind::Release(_), TxStatus::Open) => Some(before),
            (StatementKind::Commit | StatementKind::Rollback, TxStatus::Open) if !one.chains => Some(TxStatus::Idle),
            _ => None,
        }
    } else {
        None
    }
}
