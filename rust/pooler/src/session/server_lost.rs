//! Decides what happens to a client whose server is lost: a rerun, an error, or a disconnect.

use bytes::Bytes;
use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::server::{FromServer, TxStatus};

use super::lost_read::RerunMode;
use super::{LossAction, Session};
use crate::aborted_transaction::AbortedTransaction;
use crate::hold::{
    ClientActivity, LossVerdict, ProxyError, on_idle_terminated, on_rerun_wrote, on_server_lost, on_write_refused,
    rollback_error, unknown_outcome_error,
};
use crate::pending_replies::{PendingReplies, SubstituteReply};
use crate::statement::{Pin, Statement, StatementKind};
use crate::transaction::RerunBudget;

impl Session {
    /// Gives up a server that has refused a request which another server would accept. Returns the
    /// messages to send again. `None`: the client must get the error.
    pub fn on_request_refused(&mut self, budget: &mut RerunBudget) -> Option<Vec<Bytes>> {
        // Pipelined messages after the request may have run.
        if self.replies.pending_ready_count() > 1 || !self.pins.is_empty() {
            return None;
        }
        let sent = self.unit.messages_to_resend()?;
        std::mem::take(&mut self.unit).end(budget);
        self.clear_in_flight();
        self.replies = PendingReplies::new();
        Some(sent)
    }

    fn clear_in_flight(&mut self) {
        self.on_rolled_back();
        self.running.clear();
        self.naming.clear();
        self.portals.clear();
        self.failed = false;
        (self.has_ended, self.has_run_early) = (false, false);
        self.opened = None;
    }

    /// Like `on_request_refused`, for a stale plan, whose columns may have changed. The request is
    /// rerun only if it describes each result again. Otherwise the client would read the new rows
    /// with the old description, so it must get the error.
    pub fn on_stale_plan(&mut self, budget: &mut RerunBudget) -> Option<Vec<Bytes>> {
        let sent = self.unit.messages_to_resend()?;
        let count = |tag: u8| sent.iter().filter(|message| message.first() == Some(&tag)).count();
        if count(b'D') < count(b'E') {
            return None;
        }
        self.on_request_refused(budget)
    }

    /// Handles a server that is gone: killed, cut off, fenced, or of an old term.
    pub fn on_server_lost(&mut self, budget: &mut RerunBudget) -> LossAction {
        self.decide_after_loss(on_server_lost, true, budget)
    }

    /// Handles a running Postgres that has ended the session of an idle client.
    pub fn on_idle_terminated(&mut self, budget: &mut RerunBudget) -> LossAction {
        self.decide_after_loss(on_idle_terminated, true, budget)
    }

    /// Like `on_idle_terminated`, if the cause is `transaction_timeout`.
    pub fn on_transaction_timeout(&mut self, budget: &mut RerunBudget) -> LossAction {
        self.decide_after_loss(crate::hold::on_transaction_timeout, true, budget)
    }

    /// Gives up a supposed primary that has refused a write because it is in recovery. Nothing in
    /// flight there has an effect.
    pub fn on_write_refused(&mut self, budget: &mut RerunBudget) -> LossAction {
        match self.on_request_refused(budget) {
            Some(sent) => LossAction::RunAgain(sent),
            // The client has seen a part of the answer.
            None => self.decide_after_loss(on_write_refused, false, budget),
        }
    }

    /// Handles a read-only rerun (`LossAction::ReadAgain`) that has tried to write.
    pub fn on_rerun_wrote(&mut self, budget: &mut RerunBudget) -> LossAction {
        self.decide_after_loss(on_rerun_wrote, false, budget)
    }

    pub(super) fn decide_after_loss(
        &mut self,
        table: impl FnOnce(ClientActivity) -> LossVerdict,
        again: bool,
        budget: &mut RerunBudget,
    ) -> LossAction {
        // A client that could return to a savepoint must hear why it no longer can.
        let was_failed = self.replies.tx_status() == TxStatus::Failed && !self.settings.has_savepoints();
        let moment = self.activity();
        self.called = None;
        let how = self.rerun_mode();
        let is_left_open = self.will_be_in_transaction();
        let is_over = self.awaits_only_ready() && !is_left_open;
        // An earlier request of a pipeline may have committed before the block began.
        let is_in_block = is_left_open && self.replies.pending_ready_count() <= 1;
        let leaves_no_trace = again && (is_in_block || !self.may_have_written());
        let sent = std::mem::take(&mut self.unit).on_server_lost(budget);
        if is_over {
            self.on_committed();
        }
        self.clear_in_flight();
        self.listening = self.listening.take().filter(|one| !one.is_unused());
        if !self.pins.is_empty() {
            return LossAction::End(self.build_fatal_error(moment));
        }
        if is_over {
            let mut out = Vec::new();
            FromServer::ReadyForQuery(TxStatus::Idle).write(&mut out);
            self.replies = PendingReplies::new();
            return LossAction::Tell(out);
        }
        let mut failure = match (table(moment), sent) {
            (LossVerdict::Hold, _) => return LossAction::Nothing,
            (LossVerdict::RunAgain, Some(sent)) if again && how != RerunMode::Never => {
                self.replies = PendingReplies::new();
                return match how {
                    RerunMode::Reading => LossAction::ReadAgain(sent),
                    _ => LossAction::RunAgain(sent),
                };
            }
            (LossVerdict::RunAgain, Some(_)) if again => unknown_outcome_error("the statement"),
            (LossVerdict::Tell(_), _) if moment == ClientActivity::Read { seen: true } && leaves_no_trace => {
                rollback_error(TxStatus::Idle)
            }
            (LossVerdict::RunAgain, _) => rollback_error(TxStatus::Idle),
            (LossVerdict::Tell(failure), _) => failure,
        };
        if is_left_open {
            failure.after = TxStatus::Failed;
        }
        self.fail_request(&failure, was_failed)
    }

    /// Whether the client knows that all its statements have committed, and only waits for
    /// `ReadyForQuery`.
    pub fn awaits_only_ready(&self) -> bool {
        let waits_for_ready = self.replies.pending_count() == 1 && self.replies.pending_ready_count() == 1;
        // A simple query can follow a group's COMMIT without a Sync between them.
        let has_all_tags = self.has_ended && self.statements_in_flight().next().is_none();
        has_all_tags && waits_for_ready && !self.failed && !self.replies.is_in_group()
    }

    /// Whether a single BEGIN is all that is in flight.
    fn is_lone_begin(&self) -> bool {
        let mut all = self.running.iter().flat_map(|one| &one.text.statements);
        let is_one = matches!((all.next(), all.next()), (Some(one), None) if one.said == StatementKind::Begin);
        let is_alone = self.replies.pending_ready_count() == 1 && !self.replies.is_in_group();
        is_one && is_alone && self.opened.is_none() && self.replies.tx_status() == TxStatus::Idle
    }

    /// Whether the statements in flight leave a transaction open. The client's later messages then
    /// belong to that transaction, and MUST NOT run outside it.
    fn will_be_in_transaction(&self) -> bool {
        let is_open = self.opened.unwrap_or(self.replies.tx_status() != TxStatus::Idle);
        if self.is_lone_begin() && !self.unit.was_pipelined() {
            // A failed BEGIN opens no transaction, so some drivers send no ROLLBACK after it. A
            // pipelining client, however, has already sent more.
            return false;
        }
        leaves_transaction_open(is_open, self.statements_in_flight())
    }

    fn fail_request(&mut self, failure: &ProxyError, was_failed: bool) -> LossAction {
        let instead = self.replies.abandon_all();
        let mut out = Vec::new();
        for one in &instead {
            match one {
                SubstituteReply::Error => failure.to_report().write_error(&mut out),
                SubstituteReply::Ready => FromServer::ReadyForQuery(failure.after).write(&mut out),
            }
        }
        self.replies.set_status(failure.after);
        let is_quiet = self.replies.is_idle_in_group();
        if failure.after == TxStatus::Failed || is_quiet {
            let is_told = was_failed || instead.contains(&SubstituteReply::Error);
            self.enter_aborted_state((!is_told || is_quiet).then(|| failure.clone()));
            if let (Some(aborted), false) = (&mut self.aborted, instead.contains(&SubstituteReply::Error)) {
                aborted.for_savepoint = was_failed.then(|| failure.clone());
            }
        }
        LossAction::Tell(out)
    }

    /// Begins the emulated failed transaction. The client needs no server until it ends that
    /// transaction or group.
    pub(super) fn enter_aborted_state(&mut self, unsent_error: Option<ProxyError>) {
        let mut aborted = AbortedTransaction::new(unsent_error, self.replies.is_skipping(), self.replies.tx_status());
        for (name, text) in self.statements.iter() {
            if let Some(exit) = text.exit {
                aborted.register_statement(name, exit);
            }
        }
        self.aborted = Some(Box::new(aborted));
    }

    /// Whether the client's open group has only prepared, described or closed statements, and is
    /// fully answered. Any server can continue from there. Some drivers do this, with a Flush,
    /// before each new statement.
    pub(super) fn has_only_prepared(&self) -> bool {
        self.replies.is_idle_in_group()
            && self.replies.tx_status() == TxStatus::Idle
            && self.unit.has_only_tags(b"PDCH")
    }

    fn build_fatal_error(&self, moment: ClientActivity) -> Vec<u8> {
        // SQL that can't be read may have been a COMMIT.
        let in_doubt = matches!(moment, ClientActivity::Write | ClientActivity::Commit)
            || (moment != ClientActivity::Between && self.pins.contains(Pin::Unreadable));
        let (code, message) = if in_doubt {
            (
                "08007",
                "the server of this session was lost: the work in progress may have committed",
            )
        } else {
            ("57P01", "the server of this session was lost")
        };
        let pins: Vec<_> = self.pins.iter().map(|pin| format!("{pin:?}")).collect();
        let detail = format!("Session state that was lost: {}.", pins.join(", "));
        let mut out = Vec::new();
        ErrorFields::new("FATAL", code, message)
            .with_field(b'D', &detail)
            .with_field(b'H', "Connect again.")
            .write_error(&mut out);
        out
    }
}

/// Whether a transaction is open after these statements.
pub(super) fn leaves_transaction_open<'a>(is_open: bool, all: impl Iterator<Item = &'a Statement>) -> bool {
    all.fold(is_open, |is_open, one| match one.said {
        StatementKind::Begin => true,
        StatementKind::Commit | StatementKind::Rollback | StatementKind::PrepareTransaction => is_open && one.chains,
        _ => is_open,
    })
}
