//! Connects a relay to its server's `recorder`: adds tokens and checks, and hides their answers.
//!
//! Each submodule uses only those before it:
//!
//! - `server_task`: builds the task that borrows a client's server
//! - `lookup`: lends the server to a task that reads the catalog
//! - `loss`: hands a unit whose server is lost to `recovery`
//! - `sample`: judges some units for `SHOW REPLAY`

mod lookup;
mod loss;
mod sample;
mod server_task;

use flightmode_pooler::hold::Moment;
use flightmode_pooler::replay::commit::{is_one_request, Progress, Refusal};
use flightmode_pooler::replay::origin::{take_answer, Answer, Check, Unchecked};
use flightmode_pooler::session::Plain;
use flightmode_pooler::transaction::Effect;
use flightmode_wire::server::TxStatus;

use super::{Held, Phase, Relay, Right};
use crate::net::buffers::lend;
use crate::recorder::{Committed, Mark, Position, Recorder};
pub use lookup::{looks_up, on_heard, vets_reread, Reread};
pub use loss::{interrupted, on_hung_up, on_returned, on_server_died, recover};
pub use server_task::task;

/// A server that has made temporary objects can't prove a commit. It is replaced at this age.
const TEMPORARY_FOR_S: f64 = 10.0;

/// The recorder of the client's server. The proxy's own queries before a unit are not recorded.
pub fn recorder(phase: &mut Phase) -> Option<&mut Recorder> {
    let held = phase.held_mut().filter(|held| !held.is_settling())?;
    held.server.recorder.as_deref_mut()
}

/// Whether a commit with a token is in flight. The client's next request waits for its answer.
pub fn is_committing(phase: &Phase) -> bool {
    let recorder = phase.held().and_then(|held| held.server.recorder.as_ref());
    recorder.is_some_and(|one| one.commit.in_flight().is_some())
}

/// Whether the proxy keeps a request of the client back. Its socket is not read then, so that the
/// request still runs if the client hangs up, as it would without a proxy.
pub fn holds_requests(relay: &Relay) -> bool {
    relay.source.has_whole()
        && (is_committing(&relay.phase)
            || lookup::is_looking_up(relay)
            || relay.waits_for_epilogue())
}

/// Gives the request that was just queued a token, if it commits and can carry one.
pub fn mark(relay: &mut Relay) {
    let Some(held) = relay.phase.held_mut() else {
        return;
    };
    let server = &mut *held.server;
    let Some(recorder) = &mut server.recorder else {
        return;
    };
    let moment = relay.session.moment();
    let is_whole = recorder.tape.has_only_sent(server.unsent.len()) && server.unread.is_empty();
    let is_first = moment == Moment::Commit || !recorder.tape.has_executed();
    // A marked commit would make each request behind it wait for a round trip.
    let is_last = (relay.source.messages().next()).is_none_or(|next| next[0] == b'X');
    let fits = is_whole && is_first && is_last && is_one_request(&server.unsent);
    match relay.session.committing().filter(|_| fits) {
        Some(kind) if relay.hearing.is_none() && held.right == Right::Writes => {
            held.has_unnamed &= server.unsent.first() != Some(&b'Q');
            recorder.mark(kind, &mut server.unsent, &mut server.prepared);
        }
        _ if matches!(moment, Moment::Write | Moment::Commit) => {
            recorder.committed = Committed::WithoutToken;
        }
        _ => (),
    }
}

/// Puts a check before the messages of an exchange, if one is needed. Call it before they are sent.
pub fn check_first(relay: &mut Relay) {
    note_table_lock(relay);
    let Some(at) = recorder(&mut relay.phase).and_then(|one| one.unsent.take()) else {
        return;
    };
    let flow = relay.session.flow();
    // The rest of an open group may write.
    let may_commit =
        flow.is_in_group() || matches!(relay.session.moment(), Moment::Write | Moment::Commit);
    let (writes, marks) = (relay.session.is_about_to_write(), wants_mark(relay, at));
    if flow.is_skipping() || !(marks || wants_check(relay, at, may_commit, writes)) {
        return;
    }
    if let Some(server) = relay.phase.held_mut().map(|held| &mut *held.server) {
        if let Some(recorder) = &mut server.recorder {
            recorder.check_first(at, marks, &mut server.unsent, &mut server.prepared);
        }
    }
}

/// Notes that the unit needs a mark, if a statement in flight may lock a table against others.
fn note_table_lock(relay: &mut Relay) {
    let is_primary = (relay.phase.held()).is_some_and(|held| !held.server.is_standby);
    let Some(one) = recorder(&mut relay.phase).filter(|one| is_primary && one.backend.takes_marks)
    else {
        return;
    };
    let (session, routines) = (&relay.session, relay.pool.routines.get());
    let is_owed = match one.mark {
        Mark::Owed => false,
        Mark::Early if one.tape.rests_in_block() => true,
        // An earlier mark may belong to an earlier transaction of the unit.
        Mark::Early | Mark::Set if one.unsent.is_none() => false,
        _ => session.texts().any(|text| routines.locks_table(text)),
    };
    if is_owed {
        one.mark = Mark::Owed;
    }
}

/// Whether the client's unit has had no room for its mark so far.
pub fn owes_mark(phase: &Phase) -> bool {
    let recorder = phase.held().and_then(|held| held.server.recorder.as_ref());
    recorder.is_some_and(|one| one.mark == Mark::Owed)
}

/// Whether a mark is owed, and can go before this exchange.
fn wants_mark(relay: &Relay, at: Position) -> bool {
    let recorder = (relay.phase.held()).and_then(|held| held.server.recorder.as_ref());
    let has_room = || match at {
        Position::First => relay.session.flow().status() == TxStatus::Idle,
        Position::Later => {
            recorder.is_some_and(|one| one.tape.rests_in_block())
                && (relay.session.texts().next()).is_some_and(|text| text.allows_query_before)
        }
    };
    owes_mark(&relay.phase) && has_room()
}

/// Whether an exchange gets a check: as the first of its unit, or as the first write of its block.
fn wants_check(relay: &Relay, at: Position, may_commit: bool, writes: bool) -> bool {
    let Some((held, Some(recorder))) = (relay.phase.held()).map(|one| (one, &one.server.recorder))
    else {
        return false;
    };
    match at {
        Position::First => needs_check(relay, held, may_commit || writes),
        Position::Later => {
            let is_in_block = recorder.tape.rests_in_block();
            // After COMMIT AND CHAIN, the unit goes on with another transaction.
            let is_watched = recorder.is_watched && recorder.committed != Committed::WithoutToken;
            writes && is_in_block && !is_watched && recorder.backend.origin.is_ok()
        }
    }
}

/// A server with an origin is checked before each unit that is likely to commit without a token.
fn needs_check(relay: &Relay, held: &Held, may_write: bool) -> bool {
    let Some(recorder) = &held.server.recorder else {
        return false;
    };
    if relay.session.flow().status() != TxStatus::Idle || held.server.is_standby {
        return false;
    }
    let (backend, now_s) = (&recorder.backend, relay.hub.now_s());
    let is_portable = relay.session.is_portable() && relay.hearing.is_none();
    if backend.origin.is_err() {
        let may_take = is_portable && backend.process.is_some();
        return may_take && backend.is_due(now_s) && relay.pool.replay.takes_origins(now_s);
    }
    let is_unmarked = may_write && recorder.commit.in_flight().is_none();
    is_unmarked || !is_portable || recorder.follows_unmarked || backend.is_due(now_s)
}

/// Records and sends a request on the fast path, with its token and check.
pub fn send_round(relay: &mut Relay, said: &[u8], plain: &Plain) {
    let Some(server) = relay.phase.held_mut().map(|held| &mut *held.server) else {
        return;
    };
    let Some(recorder) = &mut server.recorder else {
        return server.send(said);
    };
    recorder.on_sent(said, relay.session.settings().shared());
    let at = recorder.unsent.take();
    let may_write = plain.after == TxStatus::Idle && plain.text.effect() == Effect::MayWrite;
    if let Some(kind) = relay.session.committing_round(plain) {
        lend(&mut server.unsent);
        server.unsent.extend_from_slice(said);
        recorder.mark(kind, &mut server.unsent, &mut server.prepared);
    } else if may_write {
        recorder.committed = Committed::WithoutToken;
    }
    let checked = at.filter(|at| wants_check(relay, *at, may_write, plain.text.writes_at_once));
    let Some(server) = relay.phase.held_mut().map(|held| &mut *held.server) else {
        return;
    };
    if let (Some(at), Some(recorder)) = (checked, &mut server.recorder) {
        if server.unsent.is_empty() {
            lend(&mut server.unsent);
            server.unsent.extend_from_slice(said);
        }
        recorder.check_first(at, false, &mut server.unsent, &mut server.prepared);
    } else if server.unsent.is_empty() {
        server.send(said);
    }
}

/// Hides the answer to a check, and holds that to a commit back. Returns whether the server has
/// output for the session.
pub fn sift(relay: &mut Relay) -> bool {
    let is_busy = |one: &Recorder| one.check.is_some() || one.commit.in_flight().is_some();
    if !recorder(&mut relay.phase).is_some_and(|one| is_busy(one)) {
        return true;
    }
    if !ends_check(relay) {
        return false;
    }
    let Some(server) = relay.phase.held_mut().map(|held| &mut *held.server) else {
        return true;
    };
    let Some(recorder) = (server.recorder.as_mut()).filter(|one| one.commit.in_flight().is_some())
    else {
        return !server.unread.is_empty();
    };
    let progress = recorder.commit.sift(&mut server.unread, recorder.released);
    recorder.released = server.unread.len();
    let Progress::Refused(refusal) = progress else {
        return !server.unread.is_empty();
    };
    if refusal == Refusal::Lasting {
        give_origins_up(relay);
    }
    relay.catch_up();
    on_server_died(relay, true);
    false
}

/// Takes the answer to the check in flight. Returns false if more of it must come first.
fn ends_check(relay: &mut Relay) -> bool {
    let Some(Held { id, server, .. }) = relay.phase.held_mut() else {
        return true;
    };
    let Some((check, recorder)) =
        (server.recorder.as_mut()).and_then(|one| Some((one.check?, one)))
    else {
        return true;
    };
    let answer = take_answer(&mut server.unread);
    if answer != Answer::Incomplete {
        recorder.check = None;
    }
    let Answer::Over(found) = answer else {
        return answer == Answer::Ended;
    };
    if check == Check::Mark {
        return true;
    }
    if let (
        Check::Watch {
            is_inside: true, ..
        },
        Ok(found),
    ) = (check, found)
    {
        (recorder.xid, recorder.horizon) = (Some(found.floor), Some(found.horizon));
    }
    if let Some(witness) = found.ok().and_then(|found| found.horizon.last_commit) {
        let mut witnesses = relay.pool.replay.witnesses.borrow_mut();
        witnesses.add(recorder.backend.incarnation, witness);
    }
    let (id, now_s) = (*id, relay.hub.now_s());
    let is_fit = recorder.backend.on_checked(check, found, now_s);
    let is_old = |born_s| now_s >= born_s + TEMPORARY_FOR_S;
    let is_blurred = recorder.backend.origin.is_ok()
        && found.is_ok_and(|found| found.has_temporary)
        && relay.pool.born_of(id).is_some_and(is_old);
    if !is_fit || is_blurred {
        relay.pool.machine.borrow_mut().close_after(id);
    }
    if check != Check::Take && found.is_err() {
        server.prepared.own.has_watch = false;
        if found == Err(Unchecked::Refused) {
            give_origins_up(relay);
        }
    }
    true
}

/// Replaces the pool's servers with ones that have no origin.
fn give_origins_up(relay: &Relay) {
    relay.pool.replay.bar_origins(relay.hub.now_s());
    relay.pool.renew(&relay.hub);
}

/// Ends the exchange, or the whole unit, if no reply is outstanding.
pub fn note_rest(relay: &mut Relay) {
    let flow = relay.session.flow();
    if flow.is_running() || relay.phase.has_round() {
        return;
    }
    let is_over = flow.is_free();
    let Some(one) = recorder(&mut relay.phase).filter(|one| !one.tape.is_blank()) else {
        return;
    };
    if !is_over {
        return one.on_rest();
    }
    if let Some(weight) = relay.pool.replay.on_unit().filter(|_| !one.only_marks) {
        one.on_rest();
        sample::judge(relay, weight);
    }
    if let Some(one) = recorder(&mut relay.phase) {
        one.tape.clear();
    }
}
