//! Lends a client's server to a task that reads the catalog: after the client has called a
//! function, and before its read runs again.

use std::rc::Rc;

use flightmode_pooler::replay::reason::Reason;
use flightmode_pooler::replay::script::Uses;
use flightmode_pooler::statement::Pin;

use super::server_task::task;
use crate::client_event::{Failed, Granted};
use crate::relay::{Held, Listens, Phase, Relay};
use crate::replay_state::Fate;

/// The least time that a reading gets, even if `hold_for` is shorter.
const READS_WITHIN_S: f64 = 10.0;

/// A read whose server was lost. A view or a foreign table may hide an effect that a read-only
/// transaction does not prevent.
pub struct Reread {
    pub uses: Uses,
    pub lost_s: f64,
    /// The catalog was asked since.
    pub is_looked_up: bool,
}

/// Between two units, pins the client for the functions that it has called. Returns whether a task
/// has got its server, to read the catalog first.
pub fn looks_up(relay: &mut Relay) -> bool {
    let (session, pool) = (&relay.session, &relay.pool);
    if !session.has_called() && !pool.replay.wants_routines.get() {
        return false;
    }
    let is_between = |held: &&Held| held.is_quiet() && session.flow().is_free();
    let Some(held) = (relay.phase.held().filter(is_between)).filter(|_| !relay.source.is_inside())
    else {
        return false;
    };
    let now_s = relay.hub.now_s();
    let is_known = !session.has_called()
        || (pool.knows_routines(&held.server, now_s)
            && session.called().all(|name| pool.routines.has_seen(name)));
    if !pool.replay.wants_routines.take() && is_known {
        relay.session.pin_for_calls(&pool.routines.get());
        return false;
    }
    lend(relay, now_s);
    true
}

/// Pins the client for its calls after a reading, also after one that has failed.
pub(super) fn pin_after_reading(relay: &mut Relay) {
    let known = &relay.pool.routines;
    if !relay.session.called().all(|name| known.has_seen(name)) {
        relay.session.pin(Pin::Function);
    }
    relay.session.pin_for_calls(&known.get());
}

/// Whether a task reads the catalog on the client's server.
pub fn is_looking_up(relay: &Relay) -> bool {
    matches!(relay.phase, Phase::Lent(_)) && relay.session.flow().is_free()
}

/// Notes input from the client. A cancel request that came before it was meant for something else.
pub fn on_heard(relay: &Relay) {
    if is_looking_up(relay) {
        relay.at.is_cancelled.set(false);
    }
}

/// Carries out what has come during a reading: RECONNECT, or a cancel request for the statement
/// that waits. A pinned client keeps its server, so its statement runs.
pub(super) fn catch_up(relay: &mut Relay) {
    let Some(held) = relay.phase.held() else {
        return;
    };
    let is_cancelled = relay.at.is_cancelled.get() && relay.source.has_whole();
    let is_closing = relay.pool.machine.borrow().is_closing(held.id) && relay.reread.is_none();
    if (is_cancelled || is_closing) && held.listens == Listens::No && relay.may_give_back() {
        relay.check_in();
        if is_cancelled {
            relay.fail("57014", "canceling statement due to user request");
        }
    }
}

/// Fails a read that must not run again. Returns whether the client must wait for the catalog.
pub fn vets_reread(relay: &mut Relay) -> bool {
    if relay.reread.is_none() || !relay.source.has_again() {
        return false;
    }
    let (Some(held), Some(reread)) = (relay.phase.held(), &mut relay.reread) else {
        return false;
    };
    let (lost_s, known) = (reread.lost_s, &relay.pool.routines);
    let is_read = (known.reading_for(&held.server)).is_some_and(|one| one.began_s > lost_s);
    if !is_read && !std::mem::replace(&mut reread.is_looked_up, true) {
        lend(relay, lost_s);
        return true;
    }
    let is_harmless = is_read && !reread.uses.has_effects(&known.get());
    relay.reread = None;
    if !is_harmless {
        (relay.pool.replay).count(Fate::Unknown, Some(Reason::Effects), 1);
        relay.check_in();
        let words = "the server was lost, and the statement may have had effects outside of it";
        relay.fail("08007", words);
    }
    false
}

/// Lets a task read what the catalog says after `since_s`.
fn lend(relay: &mut Relay, since_s: f64) {
    let Some(held) = relay.phase.take_held() else {
        return;
    };
    relay.phase = Phase::Lent(held.terms());
    // A cancel request is not meant for the reading.
    relay.at.on_parted();
    relay.at.is_cancelled.set(false);
    relay.at.pace.on_waiting(relay.hub.now_s());
    let (id, mut server, session) = (held.id, held.server, &relay.session);
    server.settings = Rc::clone(session.settings().shared());
    server.last_client = Some(relay.id);
    let is_free =
        session.may_release() && held.listens == Listens::No && !session.settings().has_strays();
    let called: Vec<_> = session.called().cloned().collect();
    let task = task(relay, relay.budget_s().max(READS_WITHIN_S));
    tokio::task::spawn_local(async move {
        let work = (task.pool).read_routines(&task.hub, &mut server, since_s, &called);
        let Ok(routines) = task.watched(id, work).await else {
            task.pool.lost(&task.hub, id);
            return task.give(Err(Failed::Lost), false);
        };
        server.restore_notifications();
        let is_clean = is_free && routines.is_some_and(|known| !known.pins_any(&called));
        let stale_s = None;
        let granted = Granted {
            id,
            server,
            stale_s,
        };
        task.give(Ok(granted), is_clean);
    });
}
