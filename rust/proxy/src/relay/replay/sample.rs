//! Judges whether a unit that has just ended would have outlived its server.

use flightmode_pooler::replay::gap::{find_holdings, find_obstacle, Holdings};
use flightmode_pooler::replay::reason::Reason;
use flightmode_pooler::replay::script::Script;

use super::loss::{has_own_state, sources};
use crate::hub::routines::Reading;
use crate::recorder::{Committed, Recorder};
use crate::relay::{Held, Relay};
use crate::replay_state::Fate;

/// A sample is an estimate, so an old reading of the catalog serves. After DDL it serves briefly.
const SERVES_S: f64 = 600.0;
const SERVES_AFTER_CHANGE_S: f64 = 5.0;

/// Counts the unit `weight` times, unless the catalog must be read first.
pub fn judge(relay: &Relay, weight: u64) {
    let Some((held, Some(recorder))) = (relay.phase.held()).map(|one| (one, &one.server.recorder))
    else {
        return;
    };
    let (pool, now_s) = (&relay.pool, relay.hub.now_s());
    let serves = |one: Reading| {
        if one.changes == pool.routines.changes.get() {
            now_s < one.began_s + SERVES_S
        } else {
            now_s < one.began_s + SERVES_AFTER_CHANGE_S
        }
    };
    let is_known = pool.routines.reading_for(&held.server).is_some_and(serves);
    pool.replay.wants_routines.set(!is_known);
    match verdict(relay, held, recorder) {
        Ok(false) => (),
        Ok(true) | Err(Reason::Effects) if !is_known => (),
        Ok(true) => pool.replay.count(Fate::Covered, None, weight),
        Err(reason) => pool.replay.count(Fate::NotCovered, Some(reason), weight),
    }
}

/// `Ok(false)` for a unit that has touched no table, such as a SET.
fn verdict(relay: &Relay, held: &Held, recorder: &Recorder) -> Result<bool, Reason> {
    let sources = sources(relay, held, recorder);
    let standard_strings = relay.session.reading().standard_strings;
    let script = Script::read(&recorder.tape, &sources, standard_strings)?;
    if script.touches_nothing() {
        return Ok(false);
    } else if script.uses().has_effects(&relay.pool.routines.get()) {
        return Err(Reason::Effects);
    } else if script.is_lone_read() && relay.session.is_portable() {
        return Ok(true);
    } else if has_own_state(relay, held) {
        return Err(Reason::SessionState);
    } else if !relay.pool.replay.mode.get().runs_again() {
        return Err(Reason::OutcomeOnly);
    } else if recorder.backend.opts_out || relay.session.opts_out() {
        return Err(Reason::OptedOut);
    }
    script.exclusion().map_or(Ok(()), Err)?;
    if script.is_in_one_block() {
        let level = (relay.session.keeps_snapshots()).unwrap_or(recorder.backend.keeps_snapshots);
        find_obstacle(&script, &relay.pool.routines.get(), level).map_or(Ok(()), Err)?;
        let found = find_holdings(&script, &relay.pool.routines.get());
        // With `Keys`, a unit goes on only if nobody else has written at all.
        if found == Holdings::Keys {
            return Err(Reason::Locks);
        } else if relay.pool.replay.mode.get().judge_holdings(found)? == Holdings::Keys {
            return Err(Reason::Strict);
        }
    }
    if script.returns_fleeting() {
        return Err(Reason::Differs);
    }
    let is_rolled_back = script.is_in_one_block() && !script.commits();
    if recorder.committed == Committed::WithToken || is_rolled_back {
        Ok(true)
    } else {
        Err(recorder.backend.origin.err().unwrap_or(Reason::Pipelined))
    }
}
