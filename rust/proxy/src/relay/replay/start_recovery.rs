//! Hands a unit whose server is lost to `recovery`, and continues with the result.

use std::rc::Rc;

use flightmode_pooler::hold::ClientActivity;
use flightmode_pooler::prepared::ServerStatements;
use flightmode_pooler::replay::commit::CommitKind;
use flightmode_pooler::replay::reason::NoReplayReason;
use flightmode_pooler::replay::script::{PreparedSql, PreparedSqlMap, ReplayScript, find_unparsed_names};
use flightmode_pooler::route::{RouteOptions, TargetRole};
use flightmode_pooler::session::Session;
use flightmode_pooler::statement::Pin;

use crate::client_event::{GrantedServer, TaskFailure};
use crate::net::stream::read_now;
use crate::recorder::Recorder;
use crate::recovery::{InterruptedUnit, ServerTask};
use crate::relay::{AccessMode, HeldServer, MOST_RERUNS, Phase, Relay, UnconfirmedCommit};
use crate::replay_state::ReplayOutcome;
use crate::server::ServerConn;

/// Handles a socket that has failed. The server's last words come first: they may be an answer, or
/// say that an operator has ended the session.
pub fn on_socket_error(relay: &mut Relay) {
    let has_words = |server: &mut ServerConn| {
        server.recorder.is_some() && read_now(&mut server.stream, &mut server.unread).is_ok_and(|length| length > 0)
    };
    if !(relay.phase.server_mut()).is_some_and(|held| has_words(&mut held.server)) {
        if relay.phase.server().is_some_and(|held| held.server.may_have_crashed()) {
            relay.pool.suspect_crash(&relay.shard);
        }
        on_server_died(relay, true);
    }
}

/// Handles a server that is gone: recovers its unit, or applies the table in `hold`.
pub fn on_server_died(relay: &mut Relay, found: bool) {
    match take_interrupted_unit(relay, found) {
        Some(unit) => spawn_recovery(relay, unit),
        None => relay.on_server_gone(found),
    }
}

/// Takes the lost server from the client, if its unit may be recovered. The session stays as it is.
pub fn take_interrupted_unit(relay: &mut Relay, found: bool) -> Option<Box<InterruptedUnit>> {
    let held = relay.phase.server().filter(|held| !held.is_in_setup())?;
    let has_left_state = held.server.effects.has_left_state();
    let unit = take_if_recoverable(relay, found);
    if unit.is_none() && has_left_state {
        // The client must learn that it has lost a lock, or whatever else its function has left.
        relay.session.add_pin(Pin::Function);
    }
    unit
}

fn take_if_recoverable(relay: &mut Relay, found: bool) -> Option<Box<InterruptedUnit>> {
    let held = relay.phase.server()?;
    let (moment, effects) = (relay.session.activity(), held.server.effects);
    if let ClientActivity::Read { .. } = moment {
        relay.read_may_have_acted |= relay.session.seems_to_read();
        return None;
    }
    let recorder = held.server.recorder.as_ref()?;
    if moment == ClientActivity::Between || (recorder.commit.is_some() && relay.session.awaits_only_ready()) {
        return None;
    }
    let sources = collect_prepared_sql(relay, held, recorder);
    let standard_strings = relay.session.lexer_settings().standard_strings;
    let script = ReplayScript::from_recording(&recorder.recording, &sources, standard_strings);
    if let Err(reason) = check_recoverable(relay, held, recorder, script) {
        let fate = match moment {
            ClientActivity::Write | ClientActivity::Commit => ReplayOutcome::Unknown,
            _ => ReplayOutcome::Retry,
        };
        relay.pool.replay.record(fate, Some(reason), 1);
        return None;
    }
    let (may_run, library) = (may_run_again(relay, recorder), held.server.library?);
    let HeldServer { id, mut server, .. } = relay.phase.take_server()?;
    let mut recorder = server.recorder.take()?;
    if recorder.commit.is_some() {
        // What the server had still sent may complete the answer.
        while read_now(&mut server.stream, &mut server.unread).is_ok_and(|length| length > 0) {}
        recorder.held.extend_from_slice(&server.unread);
    }
    relay.at.detach_server();
    if found {
        relay.pool.remove_lost(&relay.shard, id);
    }
    Some(Box::new(InterruptedUnit {
        library,
        owed: relay.session.replies().list_owed(),
        recorder,
        prepared: std::mem::replace(&mut server.prepared, ServerStatements::new(1)),
        sources,
        standard_strings,
        settings: Rc::clone(relay.session.settings().shared_values()),
        effects,
        may_run,
    }))
}

/// The statements that the unit has used without parsing them. One whose constants would change is
/// left out, so that the unit can't be read and does not run again.
pub(super) fn collect_prepared_sql(relay: &Relay, held: &HeldServer, of: &Recorder) -> PreparedSqlMap {
    let exchanges = of.recording.exchanges().unwrap_or_default();
    let used: Vec<_> = exchanges.iter().flat_map(|one| find_unparsed_names(one.sent)).collect();
    let catalog = relay.shard.catalog.borrow();
    let source = |(name, id): (&str, _)| {
        let content = catalog.key_of(id)?;
        if content.sql.contains(&b'\'') && content.under.parses_constants_unlike(&of.settings) {
            return None;
        }
        let (sql, types) = (content.sql.clone(), content.types.clone());
        Some((name.as_bytes().to_vec(), PreparedSql { sql, types }))
    };
    let names = held.server.prepared.names();
    (names.filter(|(name, _)| used.contains(&name.as_bytes())))
        .filter_map(source)
        .collect()
}

/// Whether the client has something that a server on the new primary would lack.
pub(super) fn has_server_bound_state(relay: &Relay, held: &HeldServer) -> bool {
    !relay.session.can_change_server()
        || relay.subscriber.is_some()
        || relay.routing.target != TargetRole::Primary
        || held.is_stale
        || held.right != AccessMode::Writes
        || held.unconfirmed != UnconfirmedCommit::No
}

/// Decides what can be decided without a server, so that such a client need not wait.
fn check_recoverable(
    relay: &Relay,
    held: &HeldServer,
    of: &Recorder,
    script: Result<ReplayScript, NoReplayReason>,
) -> Result<(), NoReplayReason> {
    if has_server_bound_state(relay, held) {
        return Err(NoReplayReason::SessionState);
    } else if held.server.library.is_none() {
        return Err(NoReplayReason::NoLibrary);
    } else if held.passing.is_some() || relay.source.is_mid_message() {
        return Err(NoReplayReason::TooLarge);
    } else if of.commit.is_some() {
        return Ok(());
    }
    let script = script?;
    if script.has_pending_rollback() && !held.server.effects.has_left_state() {
        Ok(())
    } else if let Some(reason) = script.find_exclusion().or(held.server.effects.find_exclusion()) {
        Err(reason)
    } else if script.has_commit() || !script.is_in_one_block() {
        Err(NoReplayReason::Pipelined)
    } else if !relay.pool.replay.mode.get().allows_replay() {
        Err(NoReplayReason::OutcomeOnly)
    } else {
        may_run_again(relay, of).then_some(()).ok_or(NoReplayReason::TooOften)
    }
}

/// A statement that has lost two servers may be what crashes them. A COMMIT rarely is.
fn may_run_again(relay: &Relay, of: &Recorder) -> bool {
    match of.commit.map(|commit| commit.kind) {
        Some(CommitKind::Commit) => relay.reruns < MOST_RERUNS,
        _ => relay.reruns == 0 || !relay.session.replies().is_running(),
    }
}

pub fn spawn_recovery(relay: &mut Relay, unit: Box<InterruptedUnit>) {
    relay.reruns += u32::from(relay.session.replies().is_running());
    relay.phase = Phase::Recovering;
    relay.at.activity.on_waiting(relay.shard.now_s());
    let task = ServerTask {
        shard: Rc::clone(&relay.shard),
        pool: Rc::clone(&relay.pool),
        client: relay.id,
        routing: RouteOptions {
            stale_ok: false,
            // Pages may be waiting for the locks of its lost backend.
            is_worker: false,
            ..relay.routing
        },
        at: Rc::clone(&relay.at),
        events: relay.events_in.clone(),
        deadline_s: relay.shard.now_s() + relay.hold_budget_s(),
    };
    crate::task::spawn_local(task.recover_unit(unit));
}

/// Continues with the server that a task has returned, or tells the client why there is none.
pub fn on_task_done(relay: &mut Relay, result: Result<GrantedServer, TaskFailure>) {
    if !matches!(std::mem::replace(&mut relay.phase, Phase::Idle), Phase::Recovering) {
        return;
    }
    let meaning = match result {
        Ok(GrantedServer { id, server, .. }) => {
            let (replies, now_s) = (relay.session.replies(), relay.shard.now_s());
            if replies.is_running() {
                relay.at.activity.on_sent(now_s);
            } else {
                relay.at.activity.end_uncounted(replies.tx_status(), now_s);
            }
            relay.at.attach_server(id, &server);
            relay.phase = Phase::Serving(HeldServer::new(id, server, AccessMode::Writes, false));
            return relay.send_parameter_changes();
        }
        Err(TaskFailure::Lost | TaskFailure::Unknown) => Session::on_server_lost,
        Err(TaskFailure::NotCommitted) => Session::on_not_committed,
        Err(TaskFailure::Unanswered) => Session::on_committed_unanswered,
        Err(TaskFailure::StateLost) => {
            relay.session.add_pin(Pin::Function);
            Session::on_server_lost
        }
    };
    relay.forget_in_flight();
    relay.apply_loss_action(false, false, meaning);
}
