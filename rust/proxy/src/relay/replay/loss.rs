//! Hands a unit whose server is lost to `recovery`, and continues with the result.

use std::rc::Rc;

use flightmode_pooler::hold::Moment;
use flightmode_pooler::prepared::Prepared;
use flightmode_pooler::replay::commit::Kind;
use flightmode_pooler::replay::origin::{take_answer, Answer};
use flightmode_pooler::replay::reason::Reason;
use flightmode_pooler::replay::script::{unparsed, Script, Source, Sources, Uses};
use flightmode_pooler::route::Target;
use flightmode_pooler::session::Session;

use super::lookup::{catch_up, pin_after_reading, Reread};
use super::server_task::task;
use crate::client_event::{Failed, Granted};
use crate::net::stream::read_now;
use crate::recorder::Recorder;
use crate::recovery::Interrupted;
use crate::relay::{Held, Phase, Relay, Right, Terms, Unconfirmed, MOST_RERUNS};
use crate::replay_state::Fate;
use crate::server::Server;

/// Handles a socket that has failed. The server's last words come first: they may be an answer, or
/// say that an operator has ended the session.
pub fn on_hung_up(relay: &mut Relay) {
    let has_words = |server: &mut Server| {
        server.recorder.is_some()
            && read_now(&mut server.stream, &mut server.unread).is_ok_and(|length| length > 0)
    };
    if !(relay.phase.held_mut()).is_some_and(|held| has_words(&mut held.server)) {
        on_server_died(relay, true);
    }
}

/// Handles a server that is gone: recovers its unit, or applies the table in `hold`.
pub fn on_server_died(relay: &mut Relay, found: bool) {
    match interrupted(relay, found) {
        Some(unit) => recover(relay, unit),
        None => relay.on_server_gone(found),
    }
}

/// Takes the lost server from the client, if its unit may be recovered. The session stays as it is.
pub fn interrupted(relay: &mut Relay, found: bool) -> Option<Box<Interrupted>> {
    let called: Vec<_> = relay.session.called().cloned().collect();
    relay.session.pin_for_calls(&relay.pool.routines.get());
    let held = relay.phase.held().filter(|held| !held.is_settling())?;
    let recorder = (held.server.recorder.as_ref()).filter(|one| !one.only_marks)?;
    let (moment, lost_s) = (relay.session.moment(), relay.hub.now_s());
    if moment == Moment::Between {
        return None;
    }
    let sources = sources(relay, held, recorder);
    let standard_strings = relay.session.reading().standard_strings;
    let script = Script::read(&recorder.tape, &sources, standard_strings);
    if let Moment::Read { .. } = moment {
        let uses = script.map_or(Uses::Anything, |script| script.uses());
        relay.reread = (uses != Uses::NOTHING).then_some(Box::new(Reread {
            uses,
            lost_s,
            is_looked_up: false,
        }));
        return None;
    }
    if let Err(reason) = is_recoverable(relay, held, recorder, script) {
        let fate = match moment {
            Moment::Write | Moment::Commit => Fate::Unknown,
            _ => Fate::Retry,
        };
        relay.pool.replay.count(fate, Some(reason), 1);
        return None;
    }
    let may_run = may_run_again(relay, recorder);
    let Held { id, mut server, .. } = relay.phase.take_held()?;
    let mut recorder = server.recorder.take()?;
    if recorder.commit.in_flight().is_some() {
        take_last_output(&mut server, &mut recorder);
    }
    relay.at.on_parted();
    if found {
        relay.pool.lost(&relay.hub, id);
    }
    let witnesses = (relay.pool.replay.witnesses.borrow()).list(recorder.backend.incarnation);
    Some(Box::new(Interrupted {
        witnesses,
        recorder,
        prepared: std::mem::replace(&mut server.prepared, Prepared::new(1)),
        sources,
        standard_strings,
        settings: Rc::clone(relay.session.settings().shared()),
        called,
        lost_s,
        may_run,
    }))
}

/// Reads what a lost server had still sent. It may complete the answer to its commit.
fn take_last_output(server: &mut Server, recorder: &mut Recorder) {
    if recorder.check.is_none() {
        server.unread.clear();
    }
    while read_now(&mut server.stream, &mut server.unread).is_ok_and(|length| length > 0) {}
    if recorder.check.is_none() || matches!(take_answer(&mut server.unread), Answer::Over(_)) {
        recorder.commit.on_last_output(&server.unread);
    }
}

/// The statements that the unit has used without parsing them. One whose constants would change is
/// left out, so that the unit can't be read and does not run again.
pub(super) fn sources(relay: &Relay, held: &Held, of: &Recorder) -> Sources {
    let exchanges = of.tape.exchanges().unwrap_or_default();
    let used: Vec<_> = exchanges
        .iter()
        .flat_map(|one| unparsed(one.sent))
        .collect();
    let catalog = relay.hub.catalog.borrow();
    let source = |(name, id): (&str, _)| {
        let content = catalog.content(id)?;
        if content.sql.contains(&b'\'') && content.under.reads_constants_unlike(&of.settings) {
            return None;
        }
        let (sql, types) = (content.sql.clone(), content.types.clone());
        Some((name.as_bytes().to_vec(), Source { sql, types }))
    };
    let names = held.server.prepared.names();
    (names.filter(|(name, _)| used.contains(&name.as_bytes())))
        .filter_map(source)
        .collect()
}

/// Whether the client has something that a server on the new primary would lack.
pub(super) fn has_own_state(relay: &Relay, held: &Held) -> bool {
    !relay.session.is_portable()
        || relay.hearing.is_some()
        || relay.wish.target != Target::Primary
        || held.is_stale
        || held.right != Right::Writes
        || held.unconfirmed != Unconfirmed::No
}

/// Decides what can be decided without a server, so that such a client need not wait.
fn is_recoverable(
    relay: &Relay,
    held: &Held,
    of: &Recorder,
    script: Result<Script, Reason>,
) -> Result<(), Reason> {
    if has_own_state(relay, held) || of.backend.process.is_none() {
        return Err(Reason::SessionState);
    } else if held.passing.is_some() || relay.source.is_inside() {
        return Err(Reason::TooLarge);
    } else if of.commit.in_flight().is_some() {
        return Ok(());
    }
    let script = script?;
    if script.rollback().is_some() {
        Ok(())
    } else if let Some(reason) = script.exclusion() {
        Err(reason)
    } else if script.commits() || !script.is_in_one_block() {
        Err(of.backend.origin.err().unwrap_or(Reason::Pipelined))
    } else if !relay.pool.replay.mode.get().runs_again() {
        Err(Reason::OutcomeOnly)
    } else {
        may_run_again(relay, of)
            .then_some(())
            .ok_or(Reason::TooOften)
    }
}

/// A statement that has lost two servers may be what crashes them. A COMMIT rarely is.
fn may_run_again(relay: &Relay, of: &Recorder) -> bool {
    match of.commit.in_flight() {
        Some((Kind::Commit, _)) => relay.reruns < MOST_RERUNS,
        _ => relay.reruns == 0 || !relay.session.flow().is_running(),
    }
}

pub fn recover(relay: &mut Relay, unit: Box<Interrupted>) {
    relay.reruns += u32::from(relay.session.flow().is_running());
    relay.phase = Phase::Lent(Terms::USUAL);
    relay.at.pace.on_waiting(relay.hub.now_s());
    tokio::task::spawn_local(task(relay, relay.budget_s()).recover(unit));
}

/// Continues with the server that a task has returned, or tells the client why there is none.
pub fn on_returned(relay: &mut Relay, result: Result<Granted, Failed>) {
    let Phase::Lent(terms) = std::mem::replace(&mut relay.phase, Phase::Idle) else {
        return;
    };
    // An epilogue has not read the catalog for certain. `looks_up` still does that.
    if !relay.end_epilogue() || result.is_err() {
        pin_after_reading(relay);
    }
    let meaning = match result {
        Ok(Granted { id, server, .. }) => {
            let (flow, now_s) = (relay.session.flow(), relay.hub.now_s());
            if flow.is_running() {
                relay.at.pace.on_sent(now_s);
            } else {
                relay.at.pace.on_over(flow.status(), now_s);
            }
            relay.at.on_joined(id, &server);
            relay.phase = Phase::Serving(Held::new(id, server, terms));
            relay.tell_reported();
            return catch_up(relay);
        }
        Err(Failed::Pinned(pin)) => {
            relay.session.pin(pin);
            Session::on_server_lost
        }
        Err(Failed::Lost | Failed::Unknown) => Session::on_server_lost,
        Err(Failed::NotCommitted) => Session::on_not_committed,
        Err(Failed::Refused) => Session::on_token_refused,
        Err(Failed::Unanswered) => Session::on_committed_unanswered,
    };
    if let Some(reread) = &mut relay.reread {
        reread.is_looked_up = false;
    }
    relay.forget_in_flight();
    relay.on_lost(false, false, meaning);
}
