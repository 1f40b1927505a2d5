//! Finds a server that takes the place of a lost one, in the middle of a client's unit.
//!
//! It runs as a task of its own. It never sends a commit: it returns the server with the commit
//! queued, so that nothing commits for a client that has left. See `pooler::replay` for the rules.

mod bounds;
mod outcome;
mod rerun;
mod task;

use std::io;
use std::rc::Rc;

use flightmode_pooler::guc::{Settings, Values};
use flightmode_pooler::prepared::Prepared;
use flightmode_pooler::replay::commit::{answer_to, Kind};
use flightmode_pooler::replay::gap::{find_holdings, find_obstacle, Holdings};
use flightmode_pooler::replay::horizon::Witness;
use flightmode_pooler::replay::reason::Reason;
use flightmode_pooler::replay::script::{Script, Sources, Uses};
use flightmode_pooler::replay::{keeps_snapshot, opts_out, ISOLATION, SETTING};

use crate::client_event::{Failed, Granted};
use crate::prepared::set_all;
use crate::recorder::Recorder;
use crate::replay_state::Fate;
use crate::server::{self, origin, Server, CANCEL_WITHIN};
pub use task::Task;
use task::TICK;

/// How often the statements that had succeeded may begin to run again.
const MOST_RUNS: u32 = 2;

/// A unit whose server is lost.
pub struct Interrupted {
    pub recorder: Box<Recorder>,
    pub prepared: Prepared,
    pub sources: Sources,
    pub standard_strings: bool,
    /// The client's settings if the unit commits.
    pub settings: Rc<Values>,
    /// The functions that it has called.
    pub called: Vec<Rc<[u8]>>,
    /// The last commits that the pool had seen on the lost server.
    pub witnesses: Vec<Witness>,
    pub lost_s: f64,
    /// False if its last request has lost too many servers.
    pub may_run: bool,
}

impl Interrupted {
    fn script(&self) -> Result<Script<'_>, Reason> {
        Script::read(&self.recorder.tape, &self.sources, self.standard_strings)
    }
}

/// What the attempts so far have established.
struct Known {
    /// What the client is told if no attempt succeeds.
    failed: Failed,
    runs: u32,
}

/// The result of an attempt. An I/O error means that another server may be tried.
type Attempt<T> = io::Result<Result<T, Reason>>;

impl Task {
    /// Recovers the unit, and sends the client the result.
    pub async fn recover(self, mut unit: Box<Interrupted>) {
        let failed = match unit.recorder.commit.in_flight() {
            Some(_) if unit.recorder.commit.is_refused() => Failed::Refused,
            Some(_) => Failed::Unknown,
            None => Failed::Lost,
        };
        let mut known = Known { failed, runs: 0 };
        let reason = loop {
            let Some(mut granted) = self.server().await else {
                break if self.at.is_cancelled.get() {
                    Reason::Cancelled
                } else {
                    Reason::Timeout
                };
            };
            let runs = known.runs;
            let attempt = self.attempt(&mut granted, &mut unit, &mut known);
            let done = tokio::select! {
                done = attempt => done,
                () = self.is_abandoned() => Err(io::ErrorKind::TimedOut.into()),
            };
            if let Ok(Ok(fate)) = done {
                self.pool.replay.count(fate, None, 1);
                // Its statements may have been parsed under other settings than they are shared for.
                if granted.server.prepared.names().next().is_some() {
                    self.pool.machine.borrow_mut().close_after(granted.id);
                }
                return self.give(Ok(granted), false);
            }
            let has_run = known.runs > runs;
            self.discard(granted, done.is_err());
            match done {
                Ok(Err(reason)) => break reason,
                // An operator may have ended the replay on purpose.
                Err(wrong) if has_run && wrong.kind() == io::ErrorKind::Interrupted => {
                    break Reason::Cancelled
                }
                _ if known.runs >= MOST_RUNS => break Reason::TooOften,
                _ => tokio::time::sleep(TICK).await,
            }
        };
        let fate = match known.failed {
            Failed::Lost | Failed::NotCommitted | Failed::Refused => Fate::Retry,
            Failed::Unknown | Failed::Unanswered | Failed::Pinned(_) => Fate::Unknown,
        };
        self.pool.replay.count(fate, Some(reason), 1);
        self.give(Err(known.failed), false);
    }

    /// Closes the server of a failed attempt. A statement that runs there is cancelled, because it
    /// may hold locks or scan for long.
    fn discard(&self, Granted { id, server, .. }: Granted, is_busy: bool) {
        self.at.on_parted();
        let target = (self.pool.node_of(id)).and_then(|node| self.hub.target_of(node));
        self.pool.lost(&self.hub, id);
        if let (true, Some(target), Some(key)) = (is_busy, target, server.key.clone()) {
            tokio::task::spawn_local(async move {
                if let Err(wrong) = server::cancel(&target, &key, CANCEL_WITHIN).await {
                    tracing::debug!("could not cancel a replay: {wrong}");
                }
            });
        }
    }

    /// Tries one server.
    async fn attempt(
        &self,
        granted: &mut Granted,
        unit: &mut Interrupted,
        known: &mut Known,
    ) -> Attempt<Fate> {
        let id = granted.id;
        let work = self.resolve(&mut granted.server, unit, known);
        match self.watched(id, work).await? {
            Ok(None) => self.at.on_joined(id, &granted.server),
            Ok(Some(fate)) => return Ok(Ok(fate)),
            Err(reason) => return Ok(Err(reason)),
        }
        let work = self.replay(&mut granted.server, unit, known);
        self.watched(id, work).await
    }

    /// Finds out what became of the unit. `None`: it has left no trace, and never will.
    async fn resolve(
        &self,
        server: &mut Server,
        unit: &Interrupted,
        known: &mut Known,
    ) -> Attempt<Option<Fate>> {
        let (backend, commit) = (unit.recorder.backend, &unit.recorder.commit);
        // Another database has never had the unit. Its absence there proves nothing.
        let is_alike = |new: &Recorder| new.backend.place == backend.place;
        if !server.recorder.as_deref().is_some_and(is_alike) {
            return Ok(Err(Reason::Elsewhere));
        }
        if let Some(error) = server.ask("DISCARD ALL").await?.error {
            return Err(io::Error::other(error));
        }
        server.prepared.clear();
        let (pid, started) = backend.process.unwrap_or_default();
        if !outcome::fence(server, pid, started).await? {
            return Ok(Err(Reason::NoRecord));
        }
        let reading = (self.pool).read_routines(&self.hub, server, unit.lost_s, &unit.called);
        let routines = reading.await?;
        let pins = |name: &Rc<[u8]>| routines.as_ref()?.pins(name).next();
        if let Some(pin) = unit.called.iter().find_map(pins) {
            // The client must learn that it has lost a lock or a setting.
            known.failed = Failed::Pinned(pin);
            return Ok(Err(Reason::SessionState));
        }
        let script = unit.script();
        if let Some(request) = script.as_ref().ok().and_then(Script::rollback) {
            let answer = answer_to(request, b"ROLLBACK");
            return carry(server, &unit.recorder.settings, &answer, Fate::RolledBack).await;
        }
        let in_doubt = commit.in_flight().filter(|_| !commit.is_refused());
        if let Some((_, token)) = in_doubt {
            match outcome::has_committed(server, token, backend.floor).await? {
                None => return Ok(Err(Reason::NoRecord)),
                Some(false) => (),
                Some(true) => {
                    known.failed = Failed::Unanswered;
                    return match commit.answer() {
                        Some(answer) => {
                            carry(server, &unit.settings, &answer, Fate::Committed).await
                        }
                        None => Ok(Err(Reason::AnswerLost)),
                    };
                }
            }
        }
        // A foreign server commits before this one does. So "absent" is not the whole outcome.
        let uses = script.map_or(Uses::Anything, |script| script.uses());
        if routines.is_none_or(|routines| uses.has_effects(&routines)) {
            return Ok(Err(Reason::Effects));
        } else if in_doubt.is_some() {
            known.failed = Failed::NotCommitted;
        }
        Ok(Ok(None))
    }

    /// Runs a unit that has left no trace again, if it may.
    async fn replay(
        &self,
        server: &mut Server,
        unit: &mut Interrupted,
        known: &mut Known,
    ) -> Attempt<Fate> {
        let script = match unit.script().and_then(|script| self.allowed(script, unit)) {
            Ok(script) => script,
            Err(reason) => return Ok(Err(reason)),
        };
        let now_s = self.hub.now_s();
        if self.pool.replay.takes_origins(now_s) {
            origin::take(server, now_s).await?;
        }
        if let Err(reason) = settle(server, &unit.recorder.settings).await? {
            return Ok(Err(reason));
        }
        let asked = format!(
            "SELECT pg_catalog.current_setting('{SETTING}', true), \
             pg_catalog.current_setting('{ISOLATION}')"
        );
        let values = server.ask(asked).await?.last();
        let Some([_, level]) = values.filter(|[replay, _]| !opts_out(replay.as_bytes())) else {
            return Ok(Err(Reason::OptedOut));
        };
        let routines = self.pool.routines.get();
        if let Some(reason) = find_obstacle(&script, &routines, keeps_snapshot(level.as_bytes())) {
            return Ok(Err(reason));
        }
        let mode = self.pool.replay.mode.get();
        let holdings = match mode.judge_holdings(find_holdings(&script, &routines)) {
            Ok(holdings) => holdings,
            Err(reason) => return Ok(Err(reason)),
        };
        let bounds = bounds::find_bounds(server, unit).await?;
        if bounds.is_none() && holdings != Holdings::Nothing {
            return Ok(Err(Reason::Overtaken));
        }
        known.runs += 1;
        let gap = rerun::Gap { holdings, bounds };
        let parsed = rerun::run(server, &script, unit, gap).await?;
        if self.at.is_cancelled.get() {
            return Ok(Err(Reason::Cancelled));
        }
        let parsed = match parsed {
            Ok(parsed) => parsed,
            Err(reason) => return Ok(Err(reason)),
        };
        unit.prepared.retain(|name| parsed.contains_key(name));
        hand_over(server, unit);
        Ok(Ok(Fate::Replayed))
    }

    fn allowed<'a>(&self, script: Script<'a>, unit: &Interrupted) -> Result<Script<'a>, Reason> {
        let commit = &unit.recorder.commit;
        let is_alone = matches!(commit.in_flight(), Some((Kind::Alone, _)));
        if !self.pool.replay.mode.get().runs_again() {
            Err(Reason::OutcomeOnly)
        } else if self.at.is_cancelled.get() {
            Err(Reason::Cancelled)
        } else if !unit.may_run {
            Err(Reason::TooOften)
        } else if commit.is_partly_seen() {
            // Its commit would be under way before the answers are compared.
            Err(Reason::TooLarge)
        } else if !is_alone && !script.is_in_one_block() {
            Err(Reason::Pipelined)
        } else {
            script.exclusion().map_or(Ok(script), Err)
        }
    }
}

/// Moves the unit's recording to its new server, and gives a queued commit a new token.
fn hand_over(server: &mut Server, unit: &mut Interrupted) {
    std::mem::swap(&mut server.prepared, &mut unit.prepared);
    let Some(recorder) = &mut server.recorder else {
        return;
    };
    std::mem::swap(&mut recorder.tape, &mut unit.recorder.tape);
    recorder.settings = Rc::clone(&unit.recorder.settings);
    if let Some((kind, _)) = unit.recorder.commit.in_flight() {
        recorder.mark(kind, &mut server.unsent, &mut server.prepared);
    }
}

/// Applies a client's settings to a server that has none.
async fn settle(server: &mut Server, values: &Rc<Values>) -> Attempt<()> {
    let changes = Settings::new(Rc::clone(values)).changes_from(&Values::new());
    for sql in set_all(&changes) {
        if server.ask(sql).await?.error.is_some() {
            return Ok(Err(Reason::SessionState));
        }
    }
    server.settings = Rc::clone(values);
    Ok(Ok(()))
}

/// Makes an idle server seem to have given this answer.
async fn carry(
    server: &mut Server,
    values: &Rc<Values>,
    answer: &[u8],
    fate: Fate,
) -> Attempt<Option<Fate>> {
    let settled = settle(server, values).await?;
    let after = server.unread.split();
    server.unread.extend_from_slice(answer);
    server.unread.extend_from_slice(&after);
    Ok(settled.map(|()| Some(fate)))
}
