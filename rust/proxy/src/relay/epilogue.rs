//! Holds the last message of a unit back while the proxy does something on its server.
//!
//! - It *confirms* each commit that was not heard (see `pooler::replay::warning_cursor` and
//!   `read_proof`). It commits a record of its own. A standby that has this record has the
//!   client's commit too.
//! - It reads the catalog after a commit, if a client has changed a function or a trigger.
//! - It sets the mark for a table lock, if the unit has left no room for it (see `table_locks`).
//!
//! A driver reports a success only after `ReadyForQuery`. So an error can still go before that.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use flightmode_pooler::hold::ClientActivity;
use flightmode_pooler::replay::warning_cursor;
use flightmode_pooler::session::FastRequest;
use flightmode_pooler::statement::table_locks::MARK_ALONE;
use flightmode_pooler::statement::{Statement, StatementKind};
use flightmode_pooler::transaction::Effect;
use flightmode_wire::client::FromClient;
use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::server::{FromServer, TxStatus};

use super::{replay, AccessMode, HeldServer, Phase, Relay, ServerListens};
use crate::client_event::{GrantedServer, TaskFailure};
use crate::recorder::LockMark;
use crate::recovery::ServerTask;
use crate::server::{self, ServerConn, AS_LOGIN, CANCEL_WITHIN};

/// How long a standby may take for the proxy's own commit.
const CONFIRM_WITHIN: Duration = Duration::from_secs(3);
const WITHIN_S: f64 = 15.0;
const MOST_TRIES: usize = 3;

/// What has become of the proxy's own commit.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OwnCommit {
    Confirmed,
    Unconfirmed,
    Failed,
}

/// The state of a client's epilogue.
#[derive(Default)]
pub struct Epilogue {
    /// The last request may commit on a primary.
    has_commit: bool,
    /// A statement that may have committed has succeeded. That needs a confirmation, whatever follows it.
    has_told_commit: bool,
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
    /// `ReadyForQuery` is held back.
    Due { confirms: bool },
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
    pub(super) fn may_need_epilogue(&self, plain: &FastRequest, is_query: bool) -> bool {
        let text = &*plain.text;
        let is_outside = (self.session.replies().tx_status(), plain.after) == (TxStatus::Idle, TxStatus::Idle);
        // The fast path can't append a proof to a query's text, and does not look at a Bind's values.
        let fits_fast_path = match text.effect() {
            Effect::ReadOnly => is_query,
            Effect::LooksRead => !is_query || text.fits_in_block,
            Effect::MayWrite => true,
        };
        (self.pool.routines.is_outdated() && text.effect() == Effect::MayWrite)
            || self.pool.routines.get().locks_table(text)
            || replay::owes_lock_mark(&self.phase)
            || (is_outside && !fits_fast_path)
    }

    /// Whether the messages in flight look like a read outside a block, but may commit a write.
    pub(super) fn may_hide_write(&self) -> bool {
        let can_write = |held: &HeldServer| held.right == AccessMode::Writes && !held.server.is_standby;
        self.session.may_hide_write() && self.phase.server().is_some_and(can_write)
    }

    /// Notes a whole request that was just queued. `has_failed`: the client already has its error.
    pub(super) fn track_request(&mut self, has_failed: bool) {
        let commits =
            self.may_hide_write() || matches!(self.session.activity(), ClientActivity::Write | ClientActivity::Commit);
        let is_primary = (self.phase.server()).is_some_and(|held| !held.server.is_standby);
        self.epilogue.has_commit = commits && is_primary && !has_failed;
        let all = self.session.sql_in_flight().flat_map(|text| &text.statements);
        self.epilogue.after_commit = match all.fold(AfterCommit::NoCommit, AfterCommit::add_statement) {
            AfterCommit::Nothing if self.session.has_parsed_since_commit() => AfterCommit::Work,
            after => after,
        };
        self.session.on_request_tracked();
    }

    /// Whether the client has got all its tags, and only a confirmation could make them true.
    pub(super) fn awaits_only_confirmation(&self) -> bool {
        (self.epilogue.has_commit || self.epilogue.has_told_commit)
            && !replay::is_commit_heard(&self.phase)
            && self.session.awaits_only_ready()
    }

    /// Notes a statement's success for the client. A suspended portal has an empty tag.
    pub(super) fn track_tag(&mut self, tag: &[u8]) {
        let is_primary = (self.phase.server()).is_some_and(|held| !held.server.is_standby);
        let commits = matches!(tag, b"COMMIT" | b"PREPARE TRANSACTION") || self.session.may_have_committed_itself();
        self.epilogue.has_told_commit |= is_primary && commits;
    }

    /// Whether the client has got the tag of a commit that is not confirmed yet.
    pub(super) fn has_told_commit(&self) -> bool {
        self.epilogue.has_told_commit
    }

    /// Notes that no confirmation can follow: the client gets 08007, or has lost its server.
    pub(super) fn forget_told_commit(&mut self) {
        self.epilogue.has_told_commit = false;
    }

    /// Whether the client's next request must wait, to leave room for an epilogue. The end of a COPY
    /// waits too, until the COPY has begun: only then is it known that the server ignores a Sync before it.
    pub(super) fn waits_for_epilogue(&self) -> bool {
        let begins_request = |next: &[u8]| !matches!(next[0], b'd' | b'H');
        let replies = self.session.replies();
        matches!(self.epilogue.stage, EpilogueStage::Due { .. })
            || ((self.epilogue.has_commit || self.epilogue.has_told_commit)
                && replies.is_running()
                && !replies.is_in_copy_in()
                && !replies.is_in_group()
                && self.source.whole_messages().next().is_some_and(begins_request))
    }

    /// Notes an error for the client. If it answers the last request, no success is reported.
    pub(super) fn track_error(&mut self) {
        self.epilogue.has_commit &= self.session.replies().pending_ready_count() > 1;
    }

    /// Decides at a `ReadyForQuery` whether to hold it back.
    pub(super) fn try_hold_ready(&mut self) -> bool {
        let replies = self.session.replies();
        if !replies.is_idle() {
            return false;
        }
        let is_over = replies.can_release_server();
        let has_committed = std::mem::take(&mut self.epilogue.has_commit)
            && (is_over || self.epilogue.after_commit != AfterCommit::NoCommit);
        let has_committed = std::mem::take(&mut self.epilogue.has_told_commit) || has_committed;
        let confirms = has_committed && !replay::is_commit_heard(&self.phase);
        let is_due = confirms
            || (has_committed && self.pool.routines.is_outdated())
            || (is_over && replay::owes_lock_mark(&self.phase));
        if is_due {
            self.epilogue.stage = EpilogueStage::Due { confirms };
        }
        is_due
    }

    /// Lends the server to a task, if an epilogue is due.
    pub(super) fn begin_epilogue(&mut self) {
        let EpilogueStage::Due { confirms } = self.epilogue.stage else {
            return;
        };
        let is_in_block = !self.session.replies().can_release_server();
        let marks = !is_in_block && replay::owes_lock_mark(&self.phase);
        let is_failed = self.session.replies().tx_status() == TxStatus::Failed;
        let is_in_use = is_in_block && (is_failed || self.epilogue.after_commit != AfterCommit::Nothing);
        let called: Vec<_> = self.session.called_functions().cloned().collect();
        let is_safe = Rc::new(Cell::new(!confirms));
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
        let quiet_xid = server.recorder.as_ref().and_then(|one| one.backend.quiet_xid());
        tokio::task::spawn_local(async move {
            let work = async {
                let target = (task.pool.node_of(id)).and_then(|node| task.shard.node_endpoint(node));
                if is_in_use {
                    is_safe.set(confirm_on_new_connection(&task, target.as_ref(), quiet_xid).await);
                    return Ok(());
                }
                if marks {
                    set_lock_mark(&task, &mut server).await?;
                }
                if confirms {
                    is_safe.set(confirm_on_standby(&mut server, target.as_ref(), is_in_block, quiet_xid).await?);
                }
                if task.pool.routines.is_outdated() {
                    (task.pool.read_routines(&task.shard, &mut server, since_s, &called)).await?;
                }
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
        let mut told = Vec::new();
        if !is_safe.get() {
            told = write_unconfirmed_error();
        }
        FromServer::ReadyForQuery(self.session.replies().tx_status()).write(&mut told);
        self.send_own_answer(&told);
        true
    }
}

/// The statement has run, so an error must not fail it. Where a pool relies on marks, the statement
/// has waited for an earlier one (see `mark_wait`).
async fn set_lock_mark(task: &ServerTask, server: &mut ServerConn) -> io::Result<()> {
    if let Some(recorder) = &mut server.recorder {
        recorder.mark = LockMark::Set;
    }
    // A late cancel request can hit this statement.
    let tries = if task.shard.config().relies_on_marks() {
        MOST_TRIES
    } else {
        1
    };
    for _ in 0..tries {
        let Some(error) = server.query_as_login_user(MARK_ALONE).await?.error else {
            break;
        };
        tracing::warn!("can't mark a table lock: {error}");
    }
    Ok(())
}

/// Confirms a commit whose own server already works in the next block. A server of the pool will
/// not do: all of them may wait for that block.
async fn confirm_on_new_connection(
    task: &ServerTask,
    target: Option<&server::Endpoint>,
    quiet_xid: Option<u64>,
) -> bool {
    let Some(target) = target else {
        return false;
    };
    let identity = task.pool.identity.borrow().clone();
    let within = task.shard.config().times.connect_timeout();
    let Ok(mut server) = server::connect_for_pool(target, &identity, within, 1).await else {
        tracing::warn!("can't log in to confirm a commit");
        return false;
    };
    (confirm_on_standby(&mut server, Some(target), false, quiet_xid).await).unwrap_or(false)
}

/// Commits a record, and returns whether the standby has confirmed it in time. Without a
/// synchronous standby, no commit waits, and it writes nothing.
///
/// Nor does it write if no transaction with an ID has ended or was prepared since `quiet_xid` was
/// noted. The request has then written nothing.
async fn confirm_on_standby(
    server: &mut ServerConn,
    target: Option<&server::Endpoint>,
    is_in_block: bool,
    quiet_xid: Option<u64>,
) -> io::Result<bool> {
    // No snapshot ends at 0.
    let quiet_xid = quiet_xid.unwrap_or(0);
    let (begin, end) = if is_in_block {
        ("", "COMMIT AND CHAIN")
    } else {
        ("BEGIN READ WRITE;", "COMMIT")
    };
    let sql = format!(
        "{begin} {AS_LOGIN} SET LOCAL client_min_messages = warning; \
         SELECT pg_logical_emit_message(true, 'flightmode', ''::text) \
         WHERE current_setting('synchronous_standby_names') <> '' \
         AND (pg_snapshot_xmax(pg_current_snapshot()) <> '{quiet_xid}' OR EXISTS (SELECT FROM pg_prepared_xact())); \
         {end}"
    );
    // A late cancel request, or the client's `statement_timeout`, can hit these statements.
    for _ in 0..MOST_TRIES {
        server.queue_message(&warning_cursor::CLOSE);
        server.queue_message(&FromClient::Query(sql.as_bytes()));
        let mut outcome = OwnCommit::Confirmed;
        let answer = tokio::time::timeout(CONFIRM_WITHIN, read_commit(server, &mut outcome)).await;
        let is_late = answer.is_err();
        let is_idle = if let Ok(is_idle) = answer {
            is_idle?
        } else {
            if let (Some(target), Some(key)) = (target, &server.key) {
                (server::send_cancel(target, key, CANCEL_WITHIN).await).map_err(io::Error::other)?;
            }
            tokio::time::timeout(CANCEL_WITHIN, read_commit(server, &mut outcome)).await??
        };
        if !is_idle && !is_in_block {
            server.query("ROLLBACK").await?;
        }
        if outcome != OwnCommit::Failed || is_late {
            return Ok(outcome == OwnCommit::Confirmed);
        }
        if is_in_block {
            reopen_block(server).await?;
        }
    }
    Ok(false)
}

/// Replaces the client's empty block, which the proxy has used, by a new one with the same modes.
async fn reopen_block(server: &mut ServerConn) -> io::Result<()> {
    let answer = server.query("ROLLBACK AND CHAIN").await?;
    (answer.error).map_or(Ok(()), |error| Err(io::Error::other(error)))
}

/// Reads up to `ReadyForQuery`, and returns whether the block has ended.
async fn read_commit(server: &mut ServerConn, outcome: &mut OwnCommit) -> io::Result<bool> {
    loop {
        match server.next_answer().await {
            Ok(raw) if raw[0] == b'Z' => return Ok(raw.ends_with(b"I")),
            Ok(raw) if raw[0] == b'E' => *outcome = OwnCommit::Failed,
            Ok(_) => (),
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => *outcome = OwnCommit::Unconfirmed,
            Err(error) => return Err(error),
        }
    }
}
