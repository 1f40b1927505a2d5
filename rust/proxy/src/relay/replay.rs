//! Connects a relay to `recorder` and `recovery`: records its unit, and lends its server to a task.

use std::rc::Rc;

use flightmode_pooler::hold::Moment;
use flightmode_pooler::prepared::Prepared;
use flightmode_pooler::replay::commit::Progress;
use flightmode_pooler::replay::reason::Reason;
use flightmode_pooler::replay::script::{Script, Source, Sources};
use flightmode_pooler::route::{Target, Wish};
use flightmode_pooler::session::Session;

use super::{Held, Listens, Phase, Relay, Right, Unconfirmed, Work, MOST_RERUNS};
use crate::client_event::{Failed, Granted};
use crate::config::Replay;
use crate::net::stream::read_now;
use crate::origin;
use crate::recorder::Recorder;
use crate::recovery::{Interrupted, Task};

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

/// Gives the request that was just queued a token, if it commits and can carry one.
pub fn mark(relay: &mut Relay) {
    let Some(held) = relay.phase.held_mut() else {
        return;
    };
    let server = &mut *held.server;
    let Some(recorder) = &mut server.recorder else {
        return;
    };
    let is_whole = recorder.tape.has_only_sent(server.unsent.len()) && server.unread.is_empty();
    let is_first = relay.session.moment() == Moment::Commit || !recorder.tape.has_executed();
    match relay.session.committing().filter(|_| is_whole && is_first) {
        Some(kind) if relay.hearing.is_none() && held.right == Right::Writes => {
            let is_query = server.unsent.first() == Some(&b'Q');
            held.has_unnamed &= !is_query;
            recorder.mark(kind, &mut server.unsent, &mut server.prepared);
        }
        _ => {
            recorder.is_unmarked |= matches!(relay.session.moment(), Moment::Write | Moment::Commit)
        }
    }
}

/// Holds the answer to a commit back. Returns whether the server has output for the session.
pub fn sift(relay: &mut Relay) -> bool {
    let Some(server) = relay.phase.held_mut().map(|held| &mut *held.server) else {
        return true;
    };
    let Some(recorder) = (server.recorder.as_mut()).filter(|one| one.commit.in_flight().is_some())
    else {
        return true;
    };
    let progress = recorder.commit.sift(&mut server.unread, recorder.released);
    recorder.released = server.unread.len();
    match progress {
        Progress::Waits => !server.unread.is_empty(),
        Progress::Over(facts) => {
            recorder.backend.floor = recorder.backend.floor.max(facts.floor);
            if facts.has_publication {
                relay.pool.renew(&relay.hub);
            }
            true
        }
        Progress::Refused { was_cancelled } => {
            if !was_cancelled {
                relay.pool.renew(&relay.hub);
            }
            relay.catch_up();
            on_server_died(relay, true);
            false
        }
    }
}

/// Ends the exchange, or the whole unit, if no reply is outstanding.
pub fn note_rest(relay: &mut Relay) {
    let flow = relay.session.flow();
    if flow.is_running() || relay.phase.has_round() {
        return;
    }
    match recorder(&mut relay.phase) {
        Some(recorder) if flow.is_free() => recorder.tape.clear(),
        Some(recorder) => recorder.tape.on_rest(),
        None => (),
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
    relay.session.pin_for_calls(&relay.pool.replay.routines());
    let held = relay.phase.held().filter(|held| !held.is_settling())?;
    let recorder = held.server.recorder.as_ref()?;
    let result = match relay.session.moment() {
        Moment::Between | Moment::Read { .. } => return None,
        Moment::Transaction | Moment::HarmlessEnd => "retry",
        Moment::Write | Moment::Commit => "unknown",
    };
    let catalog = relay.hub.catalog.borrow();
    let source = |(name, id): (&str, _)| {
        let content = catalog.content(id)?;
        let (sql, types) = (content.sql.clone(), content.types.clone());
        Some((name.as_bytes().to_vec(), Source { sql, types }))
    };
    let sources: Sources = held.server.prepared.names().filter_map(source).collect();
    drop(catalog);
    if let Err(reason) = is_recoverable(relay, held, recorder, &sources) {
        relay.pool.replay.count(result, Some(reason));
        return None;
    }
    let Held { id, mut server, .. } = relay.phase.take_held()?;
    let mut recorder = server.recorder.take()?;
    if recorder.commit.in_flight().is_some() {
        server.unread.clear();
        while read_now(&mut server.stream, &mut server.unread).is_ok_and(|length| length > 0) {}
        recorder.commit.on_last_output(&server.unread);
    }
    relay.at.on_parted();
    if found {
        relay.pool.lost(&relay.hub, id);
    }
    Some(Box::new(Interrupted {
        recorder,
        prepared: std::mem::replace(&mut server.prepared, Prepared::new(1)),
        sources,
        standard_strings: relay.session.reading().standard_strings,
        settings: Rc::clone(relay.session.settings().shared()),
    }))
}

/// Decides what can be decided without a server, so that such a client need not wait.
fn is_recoverable(
    relay: &Relay,
    held: &Held,
    of: &Recorder,
    sources: &Sources,
) -> Result<(), Reason> {
    let is_plain = relay.session.is_portable()
        && relay.hearing.is_none()
        && relay.wish.target == Target::Primary
        && !held.is_stale
        && held.right == Right::Writes
        && held.unconfirmed == Unconfirmed::No
        && of.backend.process.is_some();
    if !is_plain {
        return Err(Reason::SessionState);
    } else if held.passing.is_some() || relay.source.is_inside() {
        return Err(Reason::TooLarge);
    } else if relay.reruns >= MOST_RERUNS {
        return Err(Reason::TooOften);
    } else if of.commit.in_flight().is_some() {
        return Ok(());
    }
    let script = Script::read(&of.tape, sources, relay.session.reading().standard_strings)?;
    if script.rollback().is_some() {
        Ok(())
    } else if script.commits() || !script.is_in_one_block() {
        Err(of.backend.origin.err().unwrap_or(Reason::Pipelined))
    } else if relay.pool.replay.mode.get() != Replay::Full {
        Err(Reason::OutcomeOnly)
    } else {
        script.exclusion().map_or(Ok(()), Err)
    }
}

fn task(relay: &Relay, within_s: f64) -> Task {
    Task {
        hub: Rc::clone(&relay.hub),
        pool: Rc::clone(&relay.pool),
        client: relay.id,
        wish: Wish {
            stale_ok: false,
            ..relay.wish
        },
        at: Rc::clone(&relay.at),
        events: relay.events_in.clone(),
        deadline_s: relay.hub.now_s() + within_s,
    }
}

pub fn recover(relay: &mut Relay, unit: Box<Interrupted>) {
    relay.reruns += 1;
    relay.phase = Phase::Lent(Listens::No);
    if relay.session.flow().is_running() {
        relay.at.pace.on_waiting(relay.hub.now_s());
    }
    tokio::task::spawn_local(task(relay, relay.budget_s()).recover(unit));
}

/// Between two units, pins the client for the functions that it has called. Returns whether a task
/// has got its server, to read the catalog or to check the server's origin first.
pub fn looks_up(relay: &mut Relay) -> bool {
    let Some(held) = relay.phase.held() else {
        return false;
    };
    if !relay.session.has_called() && held.server.recorder.is_none() {
        return false;
    }
    if !relay.session.flow().is_free() || !held.is_quiet() || relay.source.is_inside() {
        return false;
    }
    let now = (relay.hub.now_s(), relay.pool.stale_plans.get());
    let state = &relay.pool.replay;
    let reads = relay.session.has_called() && !state.knows(relay.session.called(), now);
    let checks = held
        .server
        .recorder
        .as_ref()
        .is_some_and(|one| one.is_due(now.0));
    if !(reads || checks) || held.right != Right::Writes || held.is_stale {
        relay.session.pin_for_calls(&state.routines());
        return false;
    }
    let Some(Held {
        id,
        mut server,
        listens,
        ..
    }) = relay.phase.take_held()
    else {
        return false;
    };
    relay.phase = Phase::Lent(listens);
    server.settings = Rc::clone(relay.session.settings().shared());
    server.last_client = Some(relay.id);
    let is_free = relay.session.may_release()
        && listens == Listens::No
        && !relay.session.settings().has_strays();
    let names: Vec<_> = relay.session.called().cloned().collect();
    let task = task(relay, relay.budget_s().max(10.0));
    tokio::task::spawn_local(async move {
        let state = &task.pool.replay;
        let work = async {
            if reads {
                state.refresh(&mut server, &names, now).await?;
            }
            if checks && origin::check(&mut server, now.0).await? {
                task.pool.renew(&task.hub);
            }
            Ok(())
        };
        if task.watched(id, work).await.is_err() {
            task.pool.lost(&task.hub, id);
            return task.give(Err(Failed::Lost), false);
        }
        let routines = state.routines();
        let is_clean = is_free
            && names
                .iter()
                .all(|name| routines.pins(name).next().is_none());
        let stale_s = None;
        task.give(
            Ok(Granted {
                id,
                server,
                stale_s,
            }),
            is_clean,
        );
    });
    true
}

/// Continues with the server that a task has returned, or tells the client why there is none.
pub fn on_returned(relay: &mut Relay, result: Result<Granted, Failed>) {
    let Phase::Lent(listens) = std::mem::replace(&mut relay.phase, Phase::Idle) else {
        return;
    };
    relay.session.pin_for_calls(&relay.pool.replay.routines());
    let meaning = match result {
        Ok(Granted { id, server, .. }) => {
            if relay.session.flow().is_running() {
                relay.at.pace.on_sent(relay.hub.now_s());
            }
            relay.phase = Phase::Serving(Held {
                id,
                server,
                work: Work::Open,
                passing: None,
                has_unnamed: false,
                is_stale: false,
                undoes: false,
                right: Right::Writes,
                listens,
                unconfirmed: Unconfirmed::No,
                ground: None,
            });
            // The pool may have dropped the server since the task has sent it.
            if relay.pool.node_of(id).is_none() && relay.phase.held().is_some_and(Held::is_quiet) {
                on_server_died(relay, false);
            }
            return;
        }
        Err(Failed::Lost | Failed::Unknown) => Session::on_server_lost,
        Err(Failed::NotCommitted) => Session::on_not_committed,
        Err(Failed::Unanswered) => Session::on_committed_unanswered,
    };
    relay.forget_in_flight();
    relay.on_lost(false, false, meaning);
}
