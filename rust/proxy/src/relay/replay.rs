//! Connects a relay to its server's `recorder`: adds tokens and checks, and hides their answers.
//!
//! Each submodule uses only those before it:
//!
//! - `server_task`: builds the task that borrows a client's server
//! - `catalog_lookup`: lends the server to a task that reads the catalog
//! - `start_recovery`: hands a unit whose server is lost to `recovery`
//! - `mark_wait`: holds a statement back until the mark for its table lock is set
//! - `sample_coverage`: judges some units for `SHOW REPLAY`

mod catalog_lookup;
mod mark_wait;
mod sample_coverage;
mod server_task;
mod start_recovery;

use flightmode_pooler::hold::ClientActivity;
use flightmode_pooler::replay::commit::{
    ends_with_statement, is_one_request, CommitKind, CommitProgress, TokenRefusal,
};
use flightmode_pooler::replay::read_proof::{ProofPlace, RepliesAhead};
use flightmode_pooler::replay::replication_origin::{take_answer, CheckAnswer, CheckFailure, OriginCheck};
use flightmode_pooler::replay::split_messages;
use flightmode_pooler::session::FastRequest;
use flightmode_pooler::transaction::Effect;
use flightmode_wire::frame::Peer;
use flightmode_wire::server::TxStatus;

use super::{AccessMode, HeldServer, Phase, Relay};
use crate::net::buffers::acquire_buffer;
use crate::recorder::{CommitSent, ExchangePosition, LockMark, MarkWait, Recorder};
pub use catalog_lookup::{check_reread, on_client_input, try_start_lookup, PendingReread};
pub(super) use mark_wait::{hold_for_mark, on_cancel_sent, on_mark_failed, poll_mark};
pub use server_task::build_task;
pub use start_recovery::{on_server_died, on_socket_error, on_task_done, spawn_recovery, take_interrupted_unit};

/// A server that has made temporary objects can't prove a commit. It is replaced at this age.
const TEMPORARY_FOR_S: f64 = 10.0;

/// The recorder of the client's server. The proxy's own queries before a unit are not recorded.
pub fn active_recorder(phase: &mut Phase) -> Option<&mut Recorder> {
    let held = phase.server_mut().filter(|held| !held.is_in_setup())?;
    held.server.recorder.as_deref_mut()
}

/// Whether a commit or a read is in flight with its proof. The client's next request waits for its answer.
pub fn awaits_proof(phase: &Phase) -> bool {
    let recorder = phase.server().and_then(|held| held.server.recorder.as_ref());
    recorder.is_some_and(|one| one.awaits_proof())
}

/// Whether the last request has committed with its warnings on, or has surely written nothing.
pub fn is_commit_heard(phase: &Phase) -> bool {
    let recorder = phase.server().and_then(|held| held.server.recorder.as_ref());
    recorder.is_some_and(|one| one.is_heard)
}

/// Whether the proxy keeps a request of the client back. Its socket is not read then, so that the
/// request still runs if the client hangs up, as it would without a proxy. `hangup` limits that wait.
pub fn holds_requests(relay: &Relay) -> bool {
    relay.source.has_whole_message()
        && (awaits_proof(&relay.phase) || catalog_lookup::is_looking_up(relay) || relay.waits_for_epilogue())
}

/// Tracks the request that was just queued, if it commits and has a fitting shape.
pub fn track_commit(relay: &mut Relay) {
    let Some(held) = relay.phase.server_mut() else {
        return;
    };
    let server = &mut *held.server;
    let Some(recorder) = &mut server.recorder else {
        return;
    };
    let moment = relay.session.activity();
    let is_whole = recorder.recording.has_only_sent(server.unsent.len()) && server.unread.is_empty();
    let is_first = moment == ClientActivity::Commit || !recorder.recording.has_executed();
    let is_last = (relay.source.whole_messages().next()).is_none_or(|next| next[0] == b'X');
    let fits = is_whole && held.right == AccessMode::Writes && !server.is_standby && is_one_request(&server.unsent);
    let is_all_heard = |kind: &CommitKind| *kind == CommitKind::Alone || ends_with_statement(&server.unsent);
    match relay.session.commit_kind().filter(|kind| fits && is_all_heard(kind)) {
        Some(kind) => {
            let is_plain = kind == CommitKind::Commit || relay.session.sql_in_flight().all(|text| text.is_data);
            let is_portable = relay.session.can_change_server() && relay.subscriber.is_none();
            let allows_token = is_first && is_last && is_plain && is_portable;
            held.has_unnamed &= server.unsent.first() != Some(&b'Q');
            recorder.track_commit(kind, allows_token, &mut server.unsent, &mut server.prepared);
        }
        _ if matches!(moment, ClientActivity::Write | ClientActivity::Commit) => {
            recorder.committed = CommitSent::WithoutToken;
            // It writes no commit record, so there is nothing to hear.
            recorder.is_heard = fits && relay.session.is_empty_commit();
        }
        _ => (),
    }
}

/// Adds a proof to the read whose last message was just queued, at or after `from` in the server's
/// `unsent`. Without a proof, its commit is confirmed.
pub fn prove_read(relay: &mut Relay, from: usize) {
    let (may_write, replies) = (relay.may_hide_write(), relay.session.replies());
    let Some(held) = relay.phase.server_mut().filter(|held| may_write && !held.is_in_setup()) else {
        return;
    };
    let server = &mut *held.server;
    let last = split_messages(Peer::Client, server.unsent.get(from..).unwrap_or_default()).last();
    let (Some(recorder), Some(last @ [b'S' | b'Q', ..])) = (&mut server.recorder, last) else {
        return;
    };
    let (at, is_query) = (server.unsent.len() - last.len(), last[0] == b'Q');
    let Some(place) = relay.session.find_proof_place(is_query) else {
        return;
    };
    let ahead = RepliesAhead {
        bytes: held.passing.map_or(0, |(left, _)| left),
        requests: replies.pending_ready_count().saturating_sub(1),
        steps: replies.pending_step_count(),
    };
    held.has_unnamed &= !is_query;
    server.prepared.own.has_read_proof &= !relay.session.is_deallocating();
    recorder.prove_read(at, place, ahead, &mut server.unsent, &mut server.prepared);
}

/// Puts a check before the messages of an exchange, if one is needed. Call it before they are sent.
pub fn prepend_check(relay: &mut Relay) {
    track_table_lock(relay);
    prepend_check_if_room(relay);
    mark_wait::spawn_due_mark(relay);
}

fn prepend_check_if_room(relay: &mut Relay) {
    let Some(at) = active_recorder(&mut relay.phase).and_then(|one| one.unsent.take()) else {
        return;
    };
    let replies = relay.session.replies();
    // The rest of an open group may write.
    let may_commit =
        replies.is_in_group() || matches!(relay.session.activity(), ClientActivity::Write | ClientActivity::Commit);
    let (writes, marks) = (relay.session.is_about_to_write(), can_send_lock_mark(relay, at));
    if replies.is_skipping() || !(marks || wants_check(relay, at, may_commit, writes)) {
        return;
    }
    if let Some(server) = relay.phase.server_mut().map(|held| &mut *held.server) {
        if let Some(recorder) = &mut server.recorder {
            if marks && at == ExchangePosition::Later && relay.session.is_about_to_commit() {
                // A failed mark fails the block. A commit would then roll back without an error.
                recorder.marking.get_or_insert(MarkWait::Due);
                recorder.holds_all_statements = true;
            }
            recorder.prepend_check(at, marks, &mut server.unsent, &mut server.prepared);
        }
    }
}

/// Whether a Parse before a Flush may have written. The Sync of a check would commit that.
fn is_in_implicit_transaction(recorder: &Recorder, at: ExchangePosition) -> bool {
    at == ExchangePosition::First && recorder.recording.has_begun()
}

/// Notes that the unit needs a mark, if a statement in flight may lock a table against others.
fn track_table_lock(relay: &mut Relay) {
    let is_primary = (relay.phase.server()).is_some_and(|held| !held.server.is_standby);
    let Some(one) = active_recorder(&mut relay.phase).filter(|one| is_primary && one.backend.takes_marks) else {
        return;
    };
    let (session, routines) = (&relay.session, relay.pool.routines.get());
    let is_owed = match one.mark {
        LockMark::Owed => false,
        LockMark::Early if one.recording.is_idle_in_block() => true,
        // An earlier mark may belong to an earlier transaction of the unit.
        LockMark::Early | LockMark::Set if one.unsent.is_none() => false,
        _ => session.sql_in_flight().any(|text| routines.locks_table(text)),
    };
    if is_owed {
        one.mark = LockMark::Owed;
    }
}

/// Whether the client's unit has had no room for its mark so far.
pub fn owes_lock_mark(phase: &Phase) -> bool {
    let recorder = phase.server().and_then(|held| held.server.recorder.as_ref());
    recorder.is_some_and(|one| one.mark == LockMark::Owed)
}

/// Whether a mark is owed, and can go before this exchange.
fn can_send_lock_mark(relay: &Relay, at: ExchangePosition) -> bool {
    let recorder = (relay.phase.server()).and_then(|held| held.server.recorder.as_ref());
    let has_room = || match at {
        ExchangePosition::First => {
            relay.session.replies().tx_status() == TxStatus::Idle
                && recorder.is_some_and(|one| !is_in_implicit_transaction(one, at))
        }
        ExchangePosition::Later => {
            recorder.is_some_and(|one| one.recording.is_idle_in_block())
                && (relay.session.sql_in_flight().next()).is_some_and(|text| text.allows_query_before)
                // A commit would have to wait for the mark. If nothing relies on that, it follows the commit.
                && (!relay.session.is_about_to_commit() || relay.shard.config().relies_on_marks())
        }
    };
    owes_lock_mark(&relay.phase) && has_room()
}

/// Whether an exchange gets a check: as the first of its unit, or as the first write of its block.
fn wants_check(relay: &Relay, at: ExchangePosition, may_commit: bool, writes: bool) -> bool {
    let Some((held, Some(recorder))) = (relay.phase.server()).map(|one| (one, &one.server.recorder)) else {
        return false;
    };
    match at {
        ExchangePosition::First => {
            let has_room = !recorder.is_checked && !is_in_implicit_transaction(recorder, at);
            has_room && needs_first_check(relay, held, may_commit || writes)
        }
        ExchangePosition::Later => {
            let is_in_block = recorder.recording.is_idle_in_block();
            // After COMMIT AND CHAIN, the unit goes on with another transaction.
            let is_watched = recorder.is_watched && recorder.committed != CommitSent::WithoutToken;
            writes && is_in_block && !is_watched && recorder.backend.origin.is_ok()
        }
    }
}

/// A server with an origin is checked before each unit that is likely to commit without a token.
fn needs_first_check(relay: &Relay, held: &HeldServer, may_write: bool) -> bool {
    let Some(recorder) = &held.server.recorder else {
        return false;
    };
    if relay.session.replies().tx_status() != TxStatus::Idle || held.server.is_standby {
        return false;
    }
    let (backend, now_s) = (&recorder.backend, relay.shard.now_s());
    let is_portable = relay.session.can_change_server() && relay.subscriber.is_none();
    if backend.origin.is_err() {
        let may_take = is_portable && backend.process.is_some();
        return may_take && backend.is_check_due(now_s) && relay.pool.replay.allows_origins(now_s);
    }
    let is_unmarked = may_write && recorder.commit.in_flight().is_none();
    is_unmarked || !is_portable || recorder.follows_unmarked || backend.is_check_due(now_s)
}

/// Records and sends a request on the fast path, with its token and check.
pub fn send_round(relay: &mut Relay, said: &[u8], plain: &FastRequest) {
    let Some(server) = relay.phase.server_mut().map(|held| &mut *held.server) else {
        return;
    };
    let Some(recorder) = &mut server.recorder else {
        return server.send(said);
    };
    recorder.on_sent(said, relay.session.settings().shared_values());
    let at = recorder.unsent.take();
    let may_write = plain.after == TxStatus::Idle && plain.text.effect() == Effect::MayWrite;
    let is_lone_read = plain.after == TxStatus::Idle && plain.text.effect() == Effect::LooksRead;
    if let Some(kind) = relay.session.round_commit_kind(plain).filter(|_| !server.is_standby) {
        acquire_buffer(&mut server.unsent);
        server.unsent.extend_from_slice(said);
        let allows_token = relay.session.can_change_server();
        recorder.track_commit(kind, allows_token, &mut server.unsent, &mut server.prepared);
    } else if may_write {
        recorder.committed = CommitSent::WithoutToken;
    } else if is_lone_read && !server.is_standby {
        let (mut steps, mut last) = (0, said);
        for (at, message) in split_messages(Peer::Client, said).enumerate() {
            (steps, last) = (at, message);
        }
        let ahead = RepliesAhead {
            steps,
            ..RepliesAhead::default()
        };
        acquire_buffer(&mut server.unsent);
        server.unsent.extend_from_slice(said);
        let place = ProofPlace::choose((said[0] == b'Q').then_some(&plain.text));
        let at = server.unsent.len() - last.len();
        recorder.prove_read(at, place, ahead, &mut server.unsent, &mut server.prepared);
    }
    let checked = at.filter(|at| wants_check(relay, *at, may_write, plain.text.writes_at_once));
    let Some(server) = relay.phase.server_mut().map(|held| &mut *held.server) else {
        return;
    };
    if let (Some(at), Some(recorder)) = (checked, &mut server.recorder) {
        if server.unsent.is_empty() {
            acquire_buffer(&mut server.unsent);
            server.unsent.extend_from_slice(said);
        }
        recorder.prepend_check(at, false, &mut server.unsent, &mut server.prepared);
    } else if server.unsent.is_empty() {
        server.send(said);
    }
}

/// Hides the answer to a check or a proof, and holds that to a commit back. Returns whether the server has
/// output for the session.
pub fn filter_server_output(relay: &mut Relay) -> bool {
    let is_busy = |one: &Recorder| one.check.is_some() || one.awaits_proof();
    if !active_recorder(&mut relay.phase).is_some_and(|one| is_busy(one)) {
        return true;
    }
    if !mark_wait::read_mark_answer(relay) || !take_check_answer(relay) {
        return false;
    }
    let Some(server) = relay.phase.server_mut().map(|held| &mut *held.server) else {
        return true;
    };
    if let Some(recorder) = (server.recorder.as_mut()).filter(|one| one.proof.is_running()) {
        recorder.filter_read(&mut server.unread, &mut server.prepared);
    }
    let Some(recorder) = (server.recorder.as_mut()).filter(|one| one.commit.is_running()) else {
        return !server.unread.is_empty();
    };
    let progress = recorder.filter_commit(&mut server.unread, &mut server.prepared);
    let CommitProgress::Refused(refusal) = progress else {
        return !server.unread.is_empty();
    };
    if refusal == TokenRefusal::Lasting {
        disable_origins(relay);
    }
    relay.leave_fast_path();
    on_server_died(relay, true);
    false
}

/// Takes the answer to the check in flight. Returns false if more of it must come first.
fn take_check_answer(relay: &mut Relay) -> bool {
    let Some(HeldServer { id, server, .. }) = relay.phase.server_mut() else {
        return true;
    };
    let Some((check, recorder)) = (server.recorder.as_mut()).and_then(|one| Some((one.check?, one))) else {
        return true;
    };
    let answer = take_answer(&mut server.unread);
    if answer != CheckAnswer::Incomplete {
        recorder.check = None;
    }
    let CheckAnswer::Over(found) = answer else {
        return answer == CheckAnswer::Ended;
    };
    if check == OriginCheck::Mark {
        return true;
    }
    if let (OriginCheck::Watch { is_inside: true, .. }, Ok(found)) = (check, found) {
        (recorder.xid, recorder.horizon) = (Some(found.floor), Some(found.horizon));
    }
    if let Some(witness) = found.ok().and_then(|found| found.horizon.last_commit) {
        let mut witnesses = relay.pool.replay.witnesses.borrow_mut();
        witnesses.add(recorder.backend.incarnation, witness);
    }
    let (id, now_s) = (*id, relay.shard.now_s());
    let is_fit = recorder.backend.on_checked(check, found, now_s);
    let is_old = |born_s| now_s >= born_s + TEMPORARY_FOR_S;
    let is_blurred = recorder.backend.origin.is_ok()
        && found.is_ok_and(|found| found.has_temporary)
        && relay.pool.connected_at_s(id).is_some_and(is_old);
    if !is_fit || is_blurred {
        relay.pool.machine.borrow_mut().close_at_checkin(id);
    }
    if check != OriginCheck::Take && found.is_err() {
        server.prepared.own.has_watch = false;
        if found == Err(CheckFailure::Refused) {
            disable_origins(relay);
        }
    }
    true
}

/// Replaces the pool's servers with ones that have no origin.
fn disable_origins(relay: &Relay) {
    relay.pool.replay.suspend_origins(relay.shard.now_s());
    relay.pool.renew_servers(&relay.shard);
}

/// Ends the exchange, or the whole unit, if no reply is outstanding.
pub fn end_exchange_if_idle(relay: &mut Relay) {
    let replies = relay.session.replies();
    if replies.is_running() || relay.phase.has_round() {
        return;
    }
    let is_over = replies.can_release_server();
    let Some(one) = active_recorder(&mut relay.phase).filter(|one| !one.recording.is_empty()) else {
        return;
    };
    if !is_over {
        return one.end_exchange();
    }
    if let Some(weight) = relay.pool.replay.sample_unit().filter(|_| !one.only_marks) {
        one.end_exchange();
        sample_coverage::record_coverage(relay, weight);
    }
    if let Some(one) = active_recorder(&mut relay.phase) {
        one.recording.clear();
    }
}
