//! Sets the mark for a table lock on a new connection, if the client's server has no room for it.
//!
//! After a Parse and a Flush, that server is in an implicit transaction, where a domain's check may
//! have written. The mark's Sync would commit that. Without a Sync, the mark would make VACUUM FULL
//! fail. So the client's messages wait until another connection has set it.

use std::future::Future;
use std::pin::Pin;
use std::task::{ready, Context, Poll};

use flightmode_pooler::hold::ProxyError;
use flightmode_pooler::statement::table_locks::MARK_ALONE;
use flightmode_wire::server::TxStatus;

use crate::config::ReplayMode;
use crate::login_refusal::ConnectError;
use crate::recorder::{LockMark, MarkError};
use crate::relay::{Phase, Relay};
use crate::server;

/// Begins to set the mark. A server of the pool will not do: there may be no other.
pub(super) fn spawn_mark(relay: &mut Relay) {
    let node = relay.phase.server().and_then(|held| relay.pool.node_of(held.id));
    let target = node.and_then(|node| relay.shard.node_endpoint(node));
    // Only a recorder can owe a mark.
    let Some(recorder) = relay.phase.server_mut().and_then(|held| held.server.recorder.as_mut()) else {
        return;
    };
    let identity = relay.pool.identity.borrow().clone();
    let within = relay.shard.config().times.connect_timeout();
    recorder.mark = LockMark::Early;
    recorder.marking = Some(tokio::task::spawn_local(async move {
        let target = target.ok_or("the server is no longer in use")?;
        let mut server = server::connect(&target, &identity, within, 1).await?;
        let query = async { Ok(server.query_as_login_user(MARK_ALONE).await?) };
        let answer = target.patience.run_login(within, query).await?;
        (answer.error).map_or(Ok(()), |error| Err(error.into()))
    }));
}

/// Pending while the client's messages wait for that mark. Pass an error to `on_mark_failed` before
/// the server gets anything.
pub fn poll_mark(phase: &mut Phase, cx: &mut Context) -> Poll<Result<(), MarkError>> {
    let Some(recorder) = phase.server_mut().and_then(|held| held.server.recorder.as_mut()) else {
        return Poll::Ready(Ok(()));
    };
    let Some(marking) = &mut recorder.marking else {
        return Poll::Ready(Ok(()));
    };
    let outcome = ready!(Pin::new(marking).poll(cx));
    recorder.marking = None;
    Poll::Ready(outcome?)
}

/// Refuses the messages that have waited, if any pool relies on marks. Only `full` does, so a
/// connection limit fails no statement in the other modes.
pub fn on_mark_failed(relay: &mut Relay, error: &MarkError) {
    tracing::warn!("can't mark a table lock ahead of its statement: {error}");
    if !relay.shard.config().replay_modes().any(|mode| mode == ReplayMode::Full) {
        if let Some(recorder) = relay.phase.server_mut().and_then(|held| held.server.recorder.as_mut()) {
            recorder.mark = LockMark::Owed;
        }
        return;
    }
    let (sqlstate, hint) = match error.downcast_ref().and_then(ConnectError::exceeded_limit) {
        Some(_) => (
            "53300",
            "Raise that connection limit, or run the statement after BEGIN or as a simple query.",
        ),
        None => (
            "57P03",
            "Try again, or run the statement after BEGIN or as a simple query.",
        ),
    };
    let message = format!("the statement did not run: could not mark its table lock on a second connection: {error}");
    refuse_unsent(relay, sqlstate, message, hint);
}

/// Cancels the messages that wait for their mark. Their server is idle, so it ignores the request.
pub fn on_cancel_sent(relay: &mut Relay) {
    let recorder = relay.phase.server().and_then(|held| held.server.recorder.as_ref());
    if let Some(marking) = recorder.and_then(|one| one.marking.as_ref()) {
        marking.abort();
        let message = "canceling statement due to user request".to_owned();
        refuse_unsent(relay, "57014", message, "The statement did not run.");
    }
}

/// Fails the messages that wait. Closing their server rolls back what the Parse has written.
fn refuse_unsent(relay: &mut Relay, sqlstate: &'static str, message: String, hint: &'static str) {
    let error = ProxyError {
        sqlstate,
        message: message.into(),
        hint,
        after: TxStatus::Idle,
    };
    relay.session.pin_for_calls(&relay.pool.routines.get());
    relay.lose_server(true, |session, budget| session.on_unsent_refused(&error, budget));
}
