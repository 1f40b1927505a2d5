//! Keeps a statement that may lock a table from its server until its mark is set. Only
//! `replay = "full"` relies on marks, so nothing waits unless a pool has that mode.
//!
//! The client's own server sets the mark if it has room for a check. Otherwise a new connection does.
//! There is no room before a LOCK in a block (see `table_locks`), or inside a group: the mark's Sync
//! would commit what the group has written. Without a Sync, the mark would make VACUUM FULL fail.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{ready, Context, Poll};

use flightmode_pooler::hold::ProxyError;
use flightmode_pooler::replay::replication_origin::find_mark_outcome;
use flightmode_pooler::statement::table_locks::MARK_ALONE;
use flightmode_wire::server::TxStatus;

use super::start_recovery::on_server_died;
use crate::login_refusal::ConnectError;
use crate::net::stream::write;
use crate::recorder::{LockMark, MarkError, MarkWait, Recorder};
use crate::relay::{Phase, Relay, WakeReason};
use crate::server;

fn recorder_of(phase: &mut Phase) -> Option<&mut Recorder> {
    phase.server_mut()?.server.recorder.as_deref_mut()
}

/// Makes the Execute or query that was just queued wait, if it needs a mark.
pub fn hold_for_mark(relay: &mut Relay, is_query: bool) {
    let Some(held) = relay.phase.server_mut().filter(|held| !held.server.is_standby) else {
        return;
    };
    let Some(recorder) = (held.server.recorder.as_mut()).filter(|one| one.backend.takes_marks && one.marking.is_none())
    else {
        return;
    };
    let mut texts = relay.session.sql_in_flight();
    let locks = texts
        .next_back()
        .is_some_and(|text| relay.pool.routines.get().locks_table(text));
    if locks && relay.shard.config().relies_on_marks() {
        let is_alone = texts.next().is_none() && relay.session.replies().pending_ready_count() == usize::from(is_query);
        recorder.holds_all_statements = is_alone || recorder.unsent.is_some();
        (recorder.mark, recorder.marking) = (LockMark::Owed, Some(MarkWait::Due));
    }
}

/// Begins to set a due mark on a new connection. A server of the pool will not do: there may be no
/// other. The unit still owes a mark on its own server.
pub(super) fn spawn_due_mark(relay: &mut Relay) {
    let Some(held) = relay.phase.server_mut() else {
        return;
    };
    let Some(wait @ MarkWait::Due) = held.server.recorder.as_mut().and_then(|one| one.marking.as_mut()) else {
        return;
    };
    let target = relay
        .pool
        .node_of(held.id)
        .and_then(|node| relay.shard.node_endpoint(node));
    let identity = relay.pool.identity.borrow().clone();
    let within = relay.shard.config().times.connect_timeout();
    *wait = MarkWait::Aside(tokio::task::spawn_local(async move {
        let target = target.ok_or_else(|| ConnectError::from(io::Error::other("it is no longer in use")))?;
        let mut server = server::connect(&target, &identity, within, 1).await?;
        let query = async { Ok(server.query_as_login_user(MARK_ALONE).await?) };
        let answer = target.patience.run_login(within, query).await?;
        (answer.error).map_or(Ok(()), |error| Err(error.into()))
    }));
}

/// Pending while the client's messages wait for their mark. Handle an error before the server gets
/// anything.
pub(in crate::relay) fn poll_mark(phase: &mut Phase, cx: &mut Context) -> Poll<Result<(), WakeReason>> {
    let Some(server) = phase.server_mut().map(|held| &mut *held.server) else {
        return Poll::Ready(Ok(()));
    };
    let Some(recorder) = &mut server.recorder else {
        return Poll::Ready(Ok(()));
    };
    match &mut recorder.marking {
        None => Poll::Ready(Ok(())),
        Some(MarkWait::Due) => Poll::Pending,
        Some(MarkWait::Check(unsent)) => {
            write(&mut server.stream, unsent, cx).map_err(|_| WakeReason::ServerGone)?;
            Poll::Pending
        }
        Some(MarkWait::Aside(task)) => {
            let outcome = ready!(Pin::new(task).poll(cx)).unwrap_or_else(|error| Err(error.into()));
            recorder.marking = None;
            Poll::Ready(outcome.map_err(WakeReason::MarkFailed))
        }
    }
}

/// Looks at the answer to the check in flight, and ends the wait for its mark. Returns false if the
/// client has lost its server.
pub(super) fn read_mark_answer(relay: &mut Relay) -> bool {
    let Some(server) = relay.phase.server_mut().map(|held| &mut *held.server) else {
        return true;
    };
    let Some(recorder) = (server.recorder.as_mut()).filter(|one| one.check.is_some() && one.mark != LockMark::Needless)
    else {
        return true;
    };
    match (find_mark_outcome(&server.unread), recorder.awaits_check()) {
        (Some(Ok(())), true) => recorder.marking = None,
        (Some(Err(report)), true) => {
            let sqlstate = if report.sqlstate() == Some("57014") {
                "57014"
            } else {
                "57P03"
            };
            let cause = String::from_utf8_lossy(report.field(b'M').unwrap_or_default());
            let message = format!("the statement did not run: could not mark its table lock: {cause}");
            tracing::warn!("{message}");
            refuse_unsent(relay, sqlstate, message, "Try again.");
            return false;
        }
        // A block's second mark has failed, and the block with it. The epilogue sets that mark.
        (Some(Err(_)), false) if relay.shard.config().relies_on_marks() => recorder.mark = LockMark::Owed,
        _ => (),
    }
    true
}

/// Refuses the messages that have waited for a new connection.
pub fn on_mark_failed(relay: &mut Relay, error: &MarkError) {
    tracing::warn!("can't mark a table lock ahead of its statement: {error}");
    let (sqlstate, hint) = match error.downcast_ref::<ConnectError>() {
        // This connection may see a crash before the client's own does. Applications retry 40001.
        Some(cause) if cause.is_outage() => ("40001", "Run the transaction again."),
        Some(cause) if cause.exceeded_limit().is_some() => (
            "53300",
            "Raise that connection limit, or send the statement in a simple query that begins its transaction.",
        ),
        _ => ("57P03", "Try again."),
    };
    let message = format!("the statement did not run: could not mark its table lock on a second connection: {error}");
    refuse_unsent(relay, sqlstate, message, hint);
}

/// Cancels the messages that wait for their mark. Their server may be idle, and ignore the request.
pub fn on_cancel_sent(relay: &mut Relay) {
    let Some(wait) = recorder_of(&mut relay.phase).and_then(|one| one.marking.as_ref()) else {
        return;
    };
    if let MarkWait::Aside(task) = wait {
        task.abort();
    }
    let message = "canceling statement due to user request".to_owned();
    refuse_unsent(relay, "57014", message, "The statement did not run.");
}

/// Fails the messages that wait. Closing their server rolls their transaction back.
fn refuse_unsent(relay: &mut Relay, sqlstate: &'static str, message: String, hint: &'static str) {
    if !recorder_of(&mut relay.phase).is_some_and(|one| one.holds_all_statements) || relay.has_told_commit() {
        // The error would also answer an earlier statement, which may have committed.
        return on_server_died(relay, true);
    }
    let error = ProxyError {
        sqlstate,
        message: message.into(),
        hint,
        after: TxStatus::Idle,
    };
    relay.session.pin_for_calls(&relay.pool.routines.get());
    relay.lose_server(true, |session, budget| session.on_unsent_refused(&error, budget));
}
