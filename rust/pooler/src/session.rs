//! The state of one client: its settings, statements, pins and transaction.
//!
//! A session sees every message in both directions. It combines `pending_replies`, `guc` and
//! `transaction` to answer two questions: may the server go to another client now, and what does
//! the loss of the server mean for this client?
//!
//! Rules
//! - A setting counts from its `CommandComplete`. An error in an implicit transaction undoes the
//!   settings made earlier in that transaction.
//! - A pin counts from the moment its statement is sent. It ends when the statement that removes
//!   its cause commits, because ROLLBACK undoes DISCARD TEMP and UNLISTEN.
//! - After each transaction, the report of the server corrects both (see `server_state`).
//! - A pinned client that loses its server is disconnected at once. Otherwise it would assume that
//!   it still has its lock or temporary table.

mod bound_set_config;
mod client_messages;
mod command_complete;
mod commit_outcome;
mod errors;
mod fast_path;
mod function_calls;
mod listen;
mod lost_read;
mod message_kinds;
mod name_map;
mod pins;
mod recheck_pins;
mod refused_settings;
mod reset_settings;
mod server_lost;
mod server_state;
mod takeover;
mod wait_timeout;

use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use flightmode_wire::client::{FromClient, StatementOrPortal};
use flightmode_wire::server::{FromServer, TxStatus};

use crate::aborted_transaction::{AbortedTransaction, has_more_after_rollback};
use crate::guc::{ENCODING, ReportedParameters, SettingValues, Settings};
use crate::invalidation::{Invalidation, Invalidations};
use crate::keep_warnings::{mutes_warnings, rewrite_to_keep_warnings};
use crate::listen_client::ListenState;
use crate::pending_replies::{PendingReplies, ReplyAction, RequestKind, Requester, SendAction, UnexpectedReply};
use crate::statement::{Pin, Statement, StatementKind};
use crate::statement_cache::{ClassifiedSql, classify_parse, classify_query};
use crate::statement_description::names_current_time;
use crate::transaction::{Effect, RerunBudget, WorkUnit};

/// When a client gives its server back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseMode {
    /// After each transaction.
    Transaction,
    /// When it leaves.
    Session,
}

/// The result of handling a server's message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplyOutcome {
    pub reply: ReplyAction,
    /// The client's prepared statements that the message has removed.
    pub deallocated: Option<Deallocated>,
}

use client_messages::LexerSettings;
pub use fast_path::FastRequest;
use message_kinds::{is_parse_or_close, step_of, tag_of};
use name_map::NameMap;
use pins::PinSet;
pub use refused_settings::SetErrorCause;
pub use reset_settings::list_startup_values;
pub use server_state::ReportedState;
pub use takeover::SavedSession;
pub use wait_timeout::AwaitsError;

/// The prepared statements that a DEALLOCATE or DISCARD has removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Deallocated {
    One(Vec<u8>),
    All,
}

/// What to do with a client whose server is lost.
#[derive(Debug, PartialEq, Eq)]
pub enum LossAction {
    /// Nothing. The client gets another server when it needs one.
    Nothing,
    /// Process these messages again on the next server, as if the client had just sent them.
    RunAgain(Vec<Bytes>),
    /// Like `RunAgain`, but read-only. The messages look like reads, and may already have run.
    ReadAgain(Vec<Bytes>),
    /// Send this to the client. If it is empty, the client's next statement gets the error.
    Tell(Vec<u8>),
    /// Send this and close the connection, because the session's state is lost.
    End(Vec<u8>),
}

/// A Query, Execute or function call in flight.
#[derive(Debug)]
struct RunningRequest {
    /// The kind of message that started it.
    step: RequestKind,
    text: Rc<ClassifiedSql>,
    /// How many of its statements have completed.
    done: usize,
    /// The pins that this message has added.
    pins: PinSet,
    /// The server's row, if the current statement is a `set_config`.
    row: Option<Box<[u8]>>,
}

impl RunningRequest {
    /// The statements that have not completed.
    fn remaining(&self) -> &[Statement] {
        self.text.statements.get(self.done..).unwrap_or_default()
    }

    /// Marks the next statement as completed, and returns it.
    fn pop(&mut self) -> Option<&Statement> {
        self.done += 1;
        self.text.statements.get(self.done - 1)
    }
}

/// A Parse or Close in flight. It changes the name only when it is answered, because an earlier
/// error may skip it.
#[derive(Debug)]
enum PendingParseOrClose {
    Parse(Box<[u8]>, Rc<ClassifiedSql>),
    Close(Box<[u8]>),
    /// The Close of a portal. It takes effect when it is sent, like a Bind, but it keeps its place
    /// in the queue.
    OfPortal,
}

/// The state of one client.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct Session {
    mode: ReleaseMode,
    replies: PendingReplies,
    settings: Settings,
    reported: Rc<SettingValues>,
    /// How to read the client's SQL. Derived from `reported`.
    reading: LexerSettings,
    told: ReportedParameters,
    /// Whether the client has changed its encoding since its login.
    has_changed_encoding: bool,
    pins: PinSet,
    /// The pins that end when the transaction commits.
    unpinned: PinSet,
    /// The pins that may have ended, and those that the server is being asked about (see
    /// `recheck_pins`).
    doubted: PinSet,
    asked: PinSet,
    unit: WorkUnit,
    /// The prepared statements, by the client's names. A Parse or Close in flight waits in
    /// `naming`.
    statements: NameMap<Rc<ClassifiedSql>>,
    naming: VecDeque<PendingParseOrClose>,
    portals: NameMap<Rc<ClassifiedSql>>,
    /// Each Query and Execute in flight.
    running: VecDeque<RunningRequest>,
    failed: bool,
    /// Whether a completed BEGIN, COMMIT or ROLLBACK has left a transaction open. Valid until the
    /// next `ReadyForQuery`.
    opened: Option<bool>,
    /// Whether the last completed statement has ended its transaction, so that only `ReadyForQuery`
    /// is missing.
    has_ended: bool,
    /// A statement that may commit by itself has ended since the last `ReadyForQuery`.
    has_run_early: bool,
    /// Whether the messages that got no server contain a BEGIN (see `wait_timeout`).
    begins_unserved: bool,
    /// Set after a failover has aborted the transaction. Boxed, because few clients need it.
    aborted: Option<Box<AbortedTransaction>>,
    /// Set while the client uses the pool's shared listener.
    listening: Option<Box<ListenState>>,
    /// What the client's statements have invalidated for other sessions.
    touched: Option<Box<Invalidations>>,
    called: Option<Box<function_calls::CalledFunctions>>,
    restoring: Option<Box<refused_settings::SettingsRestore>>,
}

impl Session {
    /// Creates the session of a client that has just logged in, with its startup settings.
    pub fn new(mode: ReleaseMode, start: impl Into<Rc<SettingValues>>) -> Self {
        Self {
            mode,
            replies: PendingReplies::new(),
            settings: Settings::new(start),
            reported: Rc::default(),
            reading: LexerSettings::default(),
            told: ReportedParameters::default(),
            has_changed_encoding: false,
            pins: PinSet::default(),
            unpinned: PinSet::default(),
            doubted: PinSet::default(),
            asked: PinSet::default(),
            unit: WorkUnit::new(),
            statements: NameMap::default(),
            naming: VecDeque::new(),
            portals: NameMap::default(),
            running: VecDeque::new(),
            failed: false,
            opened: None,
            has_ended: false,
            has_run_early: false,
            begins_unserved: false,
            aborted: None,
            listening: None,
            touched: None,
            called: None,
            restoring: None,
        }
    }

    /// Takes the invalidations since the last call.
    pub fn take_invalidations(&mut self) -> Option<Box<Invalidations>> {
        self.touched.take()
    }

    /// Takes only the databases that must have no sessions.
    pub fn take_databases_to_vacate(&mut self) -> Vec<Vec<u8>> {
        let touched = self.touched.as_mut();
        touched.map_or_else(Vec::new, |touched| std::mem::take(&mut touched.databases))
    }

    pub fn has_invalidations(&self) -> bool {
        self.touched.is_some()
    }

    /// Whether the server may go to another client.
    pub fn may_release_server(&self) -> bool {
        self.mode == ReleaseMode::Transaction && self.pins.is_empty() && self.replies.can_release_server()
    }

    /// The reasons why the client keeps its server between transactions.
    pub fn pins(&self) -> impl Iterator<Item = Pin> + '_ {
        self.pins.iter()
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The statements in flight, in order.
    fn statements_in_flight(&self) -> impl Iterator<Item = &Statement> {
        self.running.iter().flat_map(RunningRequest::remaining)
    }

    /// The settings under which SQL sent now will be parsed (see [`Settings::parser_settings`]).
    /// `None` if a change is in flight, or was made in a way that the proxy can't follow.
    pub fn parser_settings(&self) -> Option<Vec<u8>> {
        let is_unknown = |pin| matches!(pin, Pin::Setting | Pin::Unreadable);
        let mut left = self.statements_in_flight();
        let is_touched = self.settings.has_uncommitted();
        let changes = left.any(|statement| match statement.said {
            StatementKind::Set { .. }
            | StatementKind::SetLocal { .. }
            | StatementKind::Sets(_)
            | StatementKind::SetConfig(_)
            | StatementKind::SetLocalUnseen
            | StatementKind::ResetAll
            | StatementKind::DiscardAll => true,
            StatementKind::Commit
            | StatementKind::Rollback
            | StatementKind::PrepareTransaction
            | StatementKind::RollbackTo(_) => is_touched,
            _ => false,
        });
        let is_away = self.settings.needs_reapply() || self.settings.has_unknown_locals();
        // The server reports what a function has set only after the transaction.
        let is_known = !changes && !is_away && !self.has_unchecked_calls() && !self.pins.iter().any(is_unknown);
        is_known.then(|| self.settings.parser_settings())
    }

    /// Like `parser_settings`, for this SQL. A trigger may change what its constants mean, and the
    /// server reports that only with the next `ReadyForQuery`.
    pub fn settings_for_parse(&self, sql: &[u8]) -> Option<Vec<u8>> {
        let is_unreported = !self.replies.is_idle() && self.unit.effect() != Effect::ReadOnly;
        let begins_text = |pair: &[u8]| pair[0] == b'\'' || (pair[0] == b'$' && !pair[1].is_ascii_digit());
        let has_unknown_meaning = (is_unreported && sql.windows(2).any(begins_text)) || names_current_time(sql);
        (self.parser_settings()).filter(|_| !has_unknown_meaning)
    }

    pub fn replies(&self) -> &PendingReplies {
        &self.replies
    }

    /// Rewrites SQL that would turn the server's warnings off (see `keep_warnings`).
    pub fn rewrite_to_keep_warnings(&self, sql: &[u8]) -> Option<Vec<u8>> {
        let louder = rewrite_to_keep_warnings(sql, self.reading.standard_strings)?;
        self.reading.can_tokenize(sql).then_some(louder)
    }

    /// Whether the client wants no notices at all, not even warnings.
    pub fn mutes_warnings(&self, by_default: bool) -> bool {
        let level = self.settings.effective_value(b"client_min_messages");
        level.map_or(by_default, mutes_warnings)
    }

    /// Finishes the login, and returns the parameters to send to the client. `reported` are the
    /// servers' parameters. `told` are the same with the client's startup settings applied.
    pub fn on_login(&mut self, reported: &Rc<SettingValues>, told: &Rc<SettingValues>) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.reported = Rc::clone(reported);
        self.reading = LexerSettings::from_reported(reported);
        self.told.diff_with_server(told)
    }

    /// Notes that the client has a new server, whose parameters are `reported`. Returns those that
    /// the client must be sent.
    pub fn on_server_assigned(&mut self, reported: &Rc<SettingValues>) -> Vec<(Vec<u8>, Vec<u8>)> {
        if Rc::ptr_eq(&self.reported, reported) {
            // The previous server had the same parameters, so the client knows them.
            return Vec::new();
        }
        let is_same = self.reported == *reported;
        self.reported = Rc::clone(reported);
        self.reading = LexerSettings::from_reported(reported);
        if is_same {
            return Vec::new();
        }
        self.told.diff_with_server(reported)
    }

    /// Handles a client's message, whose bytes are `raw`. Do not call it while `is_aborted`.
    ///
    /// `whose` is `Local` for a Parse or Close that the server does not need, and for the Sync of a
    /// group that reached no server, including a skipped one (see `pending_replies`).
    pub fn on_client_message(
        &mut self,
        message: &FromClient,
        raw: &[u8],
        whose: Requester,
        budget: &mut RerunBudget,
    ) -> SendAction {
        let Some(step) = step_of(message) else {
            return self.on_unanswered(message, raw, budget);
        };
        if self.has_only_prepared() {
            // The replies so far are valid on any server, so a rerun can start here.
            std::mem::take(&mut self.unit).end(budget);
        }
        let sent = self.replies.on_sent(step, whose);
        match sent {
            SendAction::Drop => return sent,
            // A rerun would answer this message a second time.
            SendAction::Answer if step != RequestKind::Sync => self.unit.on_answer_forwarded(),
            _ => (),
        }
        if whose == Requester::Ours {
            return sent;
        }
        let effect = self.track_message(message);
        self.unit.on_sent(raw, effect, budget);
        if (sent, step, self.replies.tx_status()) == (SendAction::Answer, RequestKind::Sync, TxStatus::Idle) {
            self.on_ready(TxStatus::Idle, budget);
        }
        sent
    }

    fn on_unanswered(&mut self, message: &FromClient, raw: &[u8], budget: &mut RerunBudget) -> SendAction {
        let sent = match message {
            FromClient::CopyDone | FromClient::CopyFail(_) => self.replies.on_copy_end_sent(),
            // The rest of a COPY whose server is gone.
            FromClient::CopyData(_) if !self.replies.is_running() => SendAction::Drop,
            _ => SendAction::Forward,
        };
        if sent == SendAction::Forward {
            let effect = match message {
                FromClient::CopyData(_) => Effect::MayWrite,
                _ => Effect::ReadOnly,
            };
            self.unit.on_sent(raw, effect, budget);
            if raw.is_empty() && effect == Effect::MayWrite {
                // A long row is forwarded in parts and not kept, so this COPY must not be rerun.
                self.unit.forbid_rerun(budget);
            }
        }
        sent
    }

    /// Handles a server's message that is only forwarded or dropped, and returns whether to forward
    /// it. `None`: nothing has changed, call `on_reply`.
    pub fn on_passthrough(&mut self, tag: u8) -> Option<bool> {
        if tag == b'D' && self.awaits_row() {
            return None;
        }
        let forward = self.replies.on_passthrough(tag)?;
        if forward {
            self.unit.on_answer_forwarded();
        }
        Some(forward)
    }

    /// Handles a server's message. Do not pass a FATAL error: that means the server is lost.
    pub fn on_reply(
        &mut self,
        message: &FromServer,
        budget: &mut RerunBudget,
    ) -> Result<ReplyOutcome, UnexpectedReply> {
        let (tag, status) = tag_of(message);
        let reply = self.replies.on_reply(tag, status)?;
        let mut deallocated = None;
        // Asynchronous messages are not part of an answer.
        if reply.forward && !matches!(tag, b'N' | b'S' | b'A') {
            self.unit.on_answer_forwarded();
        }
        match message {
            FromServer::ParameterStatus { name, value } => {
                if *name == ENCODING {
                    self.on_encoding(value);
                }
                let followed = self.settings.effective_value(&name.to_ascii_lowercase());
                let is_in_block = self.opened.unwrap_or(self.replies.tx_status() == TxStatus::Open);
                if is_in_block && !followed.is_some_and(|known| known.eq_ignore_ascii_case(value)) {
                    // A trigger may have changed it, and with it the meaning of constants.
                    self.settings.set_unknown_local();
                }
                Rc::make_mut(&mut self.reported).insert(name.to_vec(), value.to_vec());
                self.reading = LexerSettings::from_reported(&self.reported);
                self.told.on_status(name, value);
            }
            FromServer::DataRow(row) if reply.forward => self.on_row(row),
            FromServer::CommandComplete(tag) if reply.forward => {
                deallocated = self.on_command_tag(tag);
            }
            FromServer::CommandComplete(tag) if self.is_checking_pins() => {
                self.on_pin_check_result(tag);
            }
            FromServer::CommandComplete(tag) => self.on_restore_done(tag),
            FromServer::ReadyForQuery(_) => self.end_pin_check(),
            // A `set_config` is complete after its one row, even if the portal is not.
            FromServer::PortalSuspended if reply.forward => deallocated = self.on_command_tag(b""),
            FromServer::Error(report) if reply.forward => {
                self.on_error(report, reply.failed.as_deref());
            }
            _ => (),
        }
        self.on_step_done(&reply);
        if let Some(status) = status.filter(|_| reply.forward) {
            self.on_ready(status, budget);
        }
        Ok(ReplyOutcome { reply, deallocated })
    }

    fn on_step_done(&mut self, reply: &ReplyAction) {
        let here = reply.done.filter(|_| reply.forward);
        for step in here.iter().chain(&reply.then) {
            if is_parse_or_close(*step) {
                self.on_parse_or_close_done();
            }
        }
        if reply.forward
            && matches!(
                reply.done,
                Some(RequestKind::Execute | RequestKind::Query | RequestKind::FunctionCall)
            )
        {
            self.has_run_early |= self.running.pop_front().is_none_or(|done| !done.text.is_data);
        }
    }

    /// Completes the oldest Parse or Close in flight. The caller must call it for a `Local` one
    /// that it has answered at once (`SendAction::Answer`).
    pub fn on_parse_or_close_done(&mut self) {
        match self.naming.pop_front() {
            Some(PendingParseOrClose::Parse(name, text)) => self.statements.insert(&name, text),
            Some(PendingParseOrClose::Close(name)) => drop(self.statements.remove(&name)),
            Some(PendingParseOrClose::OfPortal) | None => (),
        }
    }

    fn on_ready(&mut self, status: TxStatus, budget: &mut RerunBudget) {
        self.opened = None;
        (self.has_ended, self.has_run_early) = (false, false);
        if status != TxStatus::Idle {
            self.unit.on_transaction_open();
            // Pipelined statements may end the transaction, and continue after it.
            for statement in self.running.iter().flat_map(RunningRequest::remaining) {
                self.unit.on_sent_after_rollback(statement.effect);
                match &statement.said {
                    StatementKind::Rollback => self.unit.on_rollback_sent(),
                    said if is_commit(said) => self.unit.on_commit_sent(),
                    _ => (),
                }
            }
            return;
        }
        if std::mem::take(&mut self.failed) {
            self.on_rolled_back();
        } else {
            self.on_committed();
        }
        let next = if self.replies.is_running() {
            WorkUnit::begin_pipelined(self.unit.effect())
        } else {
            self.portals.clear();
            self.listening = self.listening.take().filter(|one| !one.is_unused());
            WorkUnit::new()
        };
        std::mem::replace(&mut self.unit, next).end(budget);
    }

    /// Whether a failover has aborted the client's transaction. Its messages then go to
    /// `answer_while_aborted`, and it needs no server.
    pub fn is_aborted(&self) -> bool {
        self.aborted.is_some()
    }

    /// Leaves the aborted transaction if this SQL is a ROLLBACK followed by more statements, as
    /// some drivers' pools send it. Returns whether it did: then the SQL goes to a server as usual.
    pub fn try_leave_aborted(&mut self, sql: &[u8]) -> bool {
        let goes_on = |aborted: &AbortedTransaction| aborted.can_end_now() && has_more_after_rollback(sql);
        if !self.aborted.as_deref().is_some_and(goes_on) {
            return false;
        }
        self.aborted = None;
        self.replies = PendingReplies::new();
        true
    }

    /// Appends the reply to a message in an aborted transaction. Returns whether it was a
    /// successful Parse or Close, which then applies on every server.
    pub fn answer_while_aborted(&mut self, message: &FromClient, out: &mut Vec<u8>) -> bool {
        let Some(aborted) = &mut self.aborted else {
            return false;
        };
        let is_accepted = aborted.on_message(message, out);
        if aborted.is_over() {
            self.aborted = None;
            self.replies = PendingReplies::new();
        }
        match *message {
            FromClient::Parse(parse) if is_accepted => {
                let text = self.classify_parse(parse.sql, parse.types);
                self.statements.insert(parse.name, text);
            }
            FromClient::Close(StatementOrPortal::Statement(name)) if is_accepted => {
                self.statements.remove(name);
            }
            _ => (),
        }
        is_accepted
    }
}

fn is_commit(said: &StatementKind) -> bool {
    matches!(said, StatementKind::Commit | StatementKind::PrepareTransaction)
}
