//! Holds the last message of a unit back while the proxy does something on its server.
//!
//! - It *confirms* a commit whose warning may be hidden (see `pooler::keep_warnings`), or whose
//!   wait may have been cancelled. It commits a record of its own. A standby that has this record
//!   has the client's commit too.
//! - Now and then, it looks for a new way to hide that warning.
//! - It sets the mark for a table lock, if the unit has left no room for it (see `table_locks`).
//!
//! A driver reports a success only after `ReadyForQuery`. So an error can still go before that.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use flightmode_pooler::hold::ClientActivity;
use flightmode_pooler::routines::Routines;
use flightmode_pooler::statement::table_locks::MARK_ALONE;
use flightmode_pooler::statement::{Statement, StatementKind};
use flightmode_pooler::statement_cache::ClassifiedSql;
use flightmode_pooler::transaction::Effect;
use flightmode_wire::client::FromClient;
use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::server::{FromServer, TxStatus};

use super::{replay, Phase, Relay, ServerListens};
use crate::client_event::{GrantedServer, TaskFailure};
use crate::recorder::LockMark;
use crate::recovery::ServerTask;
use crate::server::{self, ServerConn, AS_LOGIN, CANCEL_WITHIN};

/// How long a standby may take for the proxy's own commit.
const CONFIRM_WITHIN: Duration = Duration::from_secs(3);
const WITHIN_S: f64 = 15.0;
/// A request that has taken this long may have waited for the standby, until somebody cancelled it.
const LATE_S: f64 = 0.25;

/// The state of a client's epilogue.
#[derive(Default)]
pub struct Epilogue {
    /// The client may have turned its server's warnings off, unseen.
    may_be_muted: bool,
    /// The last request may commit while they are off.
    has_unheard_commit: bool,
    /// The last request may commit on a primary.
    has_commit: bool,
    after_commit: AfterCommit,
    stage: EpilogueStage,
}

/// What a request has done after its last COMMIT.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum AfterCommit {
    #[default]
    NoCommit,
    /// At most, it has opened a block. The proxy can commit that block, and open an equal one.
    Nothing,
    Work,
}

impl AfterCommit {
    fn add_statement(self, one: &Statement) -> Self {
        match (self, &one.said) {
            (_, StatementKind::Commit | StatementKind::PrepareTransaction) => Self::Nothing,
            (Self::NoCommit, _) | (_, StatementKind::Begin) => self,
            _ => Self::Work,
        }
    }
}

#[derive(Default)]
enum EpilogueStage {
    #[default]
    None,
    /// `ReadyForQuery` is held back. `looks`: the task compares the catalog's stamp. `confirms`: it
    /// confirms the commit, whatever the catalog says.
    Due { looks: bool, confirms: bool },
    /// A task has the server. It sets the flag once the client may be told of a success.
    Running(Rc<Cell<bool>>),
}

/// The error for a commit that a failover could lose.
pub fn write_unconfirmed_error() -> Vec<u8> {
    let words = "committed locally, but no standby has confirmed it: the commit may be lost";
    let mut told = Vec::new();
    ErrorFields::new("ERROR", "08007", words)
        .with_field(b'H', "Check if the change was applied before you retry.")
        .write_error(&mut told);
    told
}

impl Relay {
    /// Whether a request must leave the fast path, because it may need a mark or an epilogue.
    pub(super) fn may_need_epilogue(&self, text: &ClassifiedSql) -> bool {
        let (known, routines) = (&self.pool.routines, self.pool.routines.get());
        let mut calls = self.session.called_functions().chain(&text.calls);
        let commits = || text.statements.iter().any(|one| one.said == StatementKind::Commit);
        self.epilogue.may_be_muted
            || text.may_mute
            || routines.may_mute_implicitly()
            || (known.is_outdated() && (text.effect() == Effect::MayWrite || commits()))
            || calls.any(|name| !known.covers_function(name) || routines.mutes_warnings(name))
            || routines.locks_table(text)
            || replay::owes_lock_mark(&self.phase)
    }

    /// Notes a whole request that was just queued, with its token.
    pub(super) fn track_request(&mut self) {
        let routines = self.pool.routines.get();
        self.epilogue.may_be_muted |= self.session.sql_in_flight().any(|text| text.may_mute)
            || self
                .session
                .called_functions()
                .any(|name| routines.mutes_warnings(name));
        // A token turns the warnings on. At a block's end, only a deferred trigger runs after it.
        let may_defer = routines.has_deferred_triggers() || self.pool.routines.is_outdated();
        let is_in_block = self.session.replies().tx_status() == TxStatus::Open;
        let is_heard = replay::is_committing(&self.phase) && is_in_block && !may_defer;
        let commits = matches!(self.session.activity(), ClientActivity::Write | ClientActivity::Commit);
        let is_primary = (self.phase.server()).is_some_and(|held| !held.server.is_standby);
        self.epilogue.has_commit = commits && is_primary;
        self.epilogue.has_unheard_commit = commits && is_primary && !is_heard;
        let all = self.session.sql_in_flight().flat_map(|text| &text.statements);
        self.epilogue.after_commit = all.fold(AfterCommit::NoCommit, AfterCommit::add_statement);
    }

    /// Whether the pool's knowledge of the catalog is not enough for the running request.
    pub(super) fn needs_catalog_read(&self) -> bool {
        self.may_be_cancelled() || self.pool.routines.is_refresh_due(self.shard.now_s())
    }

    /// Whether the running request was cancelled here, or is slow enough that somebody else may
    /// have.
    fn may_be_cancelled(&self) -> bool {
        self.at.is_cancelled.get() || self.at.activity.state_age_s(self.shard.now_s()) >= LATE_S
    }

    fn is_commit_in_doubt(&self) -> bool {
        let may_be_muted = || self.epilogue.may_be_muted || self.pool.routines.get().may_mute_implicitly();
        self.epilogue.has_unheard_commit && may_be_muted()
    }

    /// Like `is_commit_in_doubt`, but also if only a new reading of the catalog can tell.
    fn may_be_in_doubt(&self) -> bool {
        let known = &self.pool.routines;
        let is_unknown =
            || known.is_outdated() || !self.session.called_functions().all(|name| known.covers_function(name));
        self.is_commit_in_doubt() || (self.epilogue.has_unheard_commit && is_unknown())
    }

    /// Whether the client's next request must wait, to leave room for an epilogue.
    pub(super) fn waits_for_epilogue(&self) -> bool {
        let begins_request = |next: &[u8]| !matches!(next[0], b'd' | b'c' | b'f' | b'H' | b'S');
        let replies = self.session.replies();
        matches!(self.epilogue.stage, EpilogueStage::Due { .. })
            || ((self.epilogue.has_commit || self.may_be_in_doubt())
                && replies.is_running()
                && !replies.is_in_copy_in()
                && !replies.is_in_group()
                && self.source.whole_messages().next().is_some_and(begins_request))
    }

    /// Notes an error for the client. If it answers the last request, no success is reported.
    pub(super) fn track_error(&mut self) {
        let has_more = self.session.replies().pending_ready_count() > 1;
        self.epilogue.has_unheard_commit &= has_more;
        self.epilogue.has_commit &= has_more;
    }

    /// Decides at a `ReadyForQuery` whether to hold it back.
    pub(super) fn try_hold_ready(&mut self) -> bool {
        let (replies, after_commit) = (self.session.replies(), self.epilogue.after_commit);
        let is_empty = replies.tx_status() == TxStatus::Open && after_commit == AfterCommit::Nothing;
        if !replies.is_idle() {
            return false;
        }
        let has_commit = std::mem::take(&mut self.epilogue.has_commit);
        if replies.can_release_server() || is_empty {
            let confirms = has_commit && self.may_be_cancelled();
            let looks = has_commit && !confirms && self.needs_catalog_read();
            let marks = replies.can_release_server() && replay::owes_lock_mark(&self.phase);
            if looks || confirms || marks || self.may_be_in_doubt() {
                self.epilogue.stage = EpilogueStage::Due { looks, confirms };
                return true;
            }
        } else if (self.is_commit_in_doubt() && after_commit == AfterCommit::Work)
            || ((has_commit || self.is_commit_in_doubt()) && self.at.is_cancelled.get())
        {
            // The next block has work in it, so the proxy can't commit anything of its own.
            self.send_own_answer(&write_unconfirmed_error());
        }
        self.epilogue.has_unheard_commit = false;
        false
    }

    /// Lends the server to a task, if an epilogue is due.
    pub(super) fn begin_epilogue(&mut self) {
        let EpilogueStage::Due { looks, confirms } = self.epilogue.stage else {
            return;
        };
        let is_in_block = !self.session.replies().can_release_server();
        let marks = !is_in_block && replay::owes_lock_mark(&self.phase);
        let is_in_doubt = confirms || self.is_commit_in_doubt();
        let is_unknown = confirms || self.may_be_in_doubt();
        self.epilogue.has_unheard_commit = false;
        let called: Vec<_> = self.session.called_functions().cloned().collect();
        let is_safe = Rc::new(Cell::new(!is_unknown && !looks));
        self.epilogue.stage = EpilogueStage::Running(Rc::clone(&is_safe));
        let Some(held) = self.phase.take_server() else {
            self.end_epilogue();
            return;
        };
        self.phase = Phase::WithTask(held.terms());
        self.at.detach_server();
        let is_free = self.session.may_release_server()
            && held.listens == ServerListens::No
            && !self.session.settings().needs_reapply();
        let (id, mut server, task) = (held.id, held.server, replay::build_task(self, WITHIN_S));
        server.settings = Rc::clone(self.session.settings().shared_values());
        server.last_client = Some(self.id);
        let since_s = self.shard.now_s();
        tokio::task::spawn_local(async move {
            let work = async {
                if marks {
                    set_lock_mark(&mut server).await?;
                }
                let known = &task.pool.routines;
                if looks {
                    known.invalidate_if_changed(&mut server, since_s).await?;
                }
                let reads = is_unknown || (looks && known.is_outdated());
                let is_deaf = is_in_doubt
                    || (reads && read_mutes_warnings(&task, &mut server, since_s, &called).await?)
                    || (looks && calls_mute_warnings(&known.get(), &called));
                let target = (task.pool.node_of(id)).and_then(|node| task.shard.node_endpoint(node));
                let target = target.as_ref();
                is_safe.set(!is_deaf || confirm_on_standby(&mut server, target, is_in_block).await?);
                if is_in_block {
                    reopen_block(&mut server).await?;
                }
                Ok(())
            };
            if task.run_until_lost(id, work).await.is_err() {
                task.pool.remove_lost(&task.shard, id);
                return task.return_server(Err(TaskFailure::Lost), false);
            }
            server.restore_notifications();
            let known = &task.pool.routines;
            let is_looked_up = called.iter().all(|name| known.covers_function(name));
            let is_clean = is_free && is_looked_up && !known.get().any_needs_pin(&called);
            let granted = GrantedServer {
                id,
                server,
                stale_s: None,
            };
            task.return_server(Ok(granted), is_clean);
        });
    }

    /// Sends what was held back. Returns whether the task that has ended was an epilogue.
    pub(super) fn end_epilogue(&mut self) -> bool {
        let EpilogueStage::Running(is_safe) = std::mem::take(&mut self.epilogue.stage) else {
            return false;
        };
        let routines = self.pool.routines.get();
        self.epilogue.may_be_muted |= self
            .session
            .called_functions()
            .any(|name| routines.mutes_warnings(name));
        let mut told = Vec::new();
        if !is_safe.get() {
            told = write_unconfirmed_error();
        }
        FromServer::ReadyForQuery(self.session.replies().tx_status()).write(&mut told);
        self.send_own_answer(&told);
        true
    }
}

async fn set_lock_mark(server: &mut ServerConn) -> io::Result<()> {
    if let Some(recorder) = &mut server.recorder {
        recorder.mark = LockMark::Set;
    }
    if let Some(error) = server.query_as_login_user(MARK_ALONE).await?.error {
        tracing::warn!("can't mark a table lock: {error}");
    }
    Ok(())
}

/// Reads the catalog. Returns whether these functions, or a trigger, may turn warnings off.
async fn read_mutes_warnings(
    task: &ServerTask,
    server: &mut ServerConn,
    since_s: f64,
    called: &[Rc<[u8]>],
) -> io::Result<bool> {
    let routines = (task.pool).read_routines(&task.shard, server, since_s, called);
    Ok((routines.await?).is_none_or(|known| calls_mute_warnings(&known, called)))
}

fn calls_mute_warnings(known: &Routines, called: &[Rc<[u8]>]) -> bool {
    known.may_mute_implicitly() || called.iter().any(|name| known.mutes_warnings(name))
}

/// Commits a record, and returns whether the standby has confirmed it in time.
async fn confirm_on_standby(
    server: &mut ServerConn,
    target: Option<&server::Endpoint>,
    is_in_block: bool,
) -> io::Result<bool> {
    let (begin, end) = if is_in_block {
        ("", "COMMIT AND CHAIN")
    } else {
        ("BEGIN READ WRITE;", "COMMIT")
    };
    let sql = format!(
        "{begin} {AS_LOGIN} SET LOCAL client_min_messages = warning; \
         SELECT pg_logical_emit_message(true, 'flightmode', ''::text); {end}"
    );
    server.queue_message(&FromClient::Query(sql.as_bytes()));
    let mut is_confirmed = true;
    let answer = read_commit(server, &mut is_confirmed);
    let is_idle = if let Ok(is_idle) = tokio::time::timeout(CONFIRM_WITHIN, answer).await {
        is_idle?
    } else {
        if let (Some(target), Some(key)) = (target, &server.key) {
            (server::send_cancel(target, key, CANCEL_WITHIN).await).map_err(io::Error::other)?;
        }
        read_commit(server, &mut is_confirmed).await?
    };
    if !is_idle && !is_in_block {
        server.query("ROLLBACK").await?;
    }
    Ok(is_confirmed)
}

/// Replaces the client's empty block, which the proxy has used, by a new one with the same modes.
async fn reopen_block(server: &mut ServerConn) -> io::Result<()> {
    let answer = server.query("ROLLBACK AND CHAIN").await?;
    (answer.error).map_or(Ok(()), |error| Err(io::Error::other(error)))
}

/// Reads up to `ReadyForQuery`, and returns whether the block has ended.
async fn read_commit(server: &mut ServerConn, is_confirmed: &mut bool) -> io::Result<bool> {
    loop {
        match server.next_answer().await {
            Ok(raw) if raw[0] == b'Z' => return Ok(raw.ends_with(b"I")),
            Ok(raw) => *is_confirmed &= raw[0] != b'E',
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => *is_confirmed = false,
            Err(error) => return Err(error),
        }
    }
}
