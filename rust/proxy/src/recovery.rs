//! Finds a server that takes the place of a lost one, in the middle of a client's unit.
//!
//! It runs as a task of its own. It never sends a commit: it returns the server with the commit
//! queued, so that nothing commits for a client that has left. See `pooler::replay` for the rules.

mod outcome;
mod rerun;

use std::future::Future;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use flightmode_pooler::guc::{Settings, Values};
use flightmode_pooler::pool::{ClientId, ServerId};
use flightmode_pooler::prepared::Prepared;
use flightmode_pooler::replay::commit::{answer_to, Kind};
use flightmode_pooler::replay::reason::Reason;
use flightmode_pooler::replay::script::{Script, Sources};
use flightmode_pooler::replay::{opts_out, SETTING};
use flightmode_pooler::route::Wish;

use crate::client_event::{Event, Failed, Granted};
use crate::config::Replay;
use crate::hub::{Hub, PoolOf, Whereabouts};
use crate::prepared::set_all;
use crate::recorder::Recorder;
use crate::server::Server;
use crate::{inbox, origin, replay_state};
use outcome::Doubt;

/// How often a waiting task looks at its server, its client and the clock.
const TICK: Duration = Duration::from_millis(20);
const MOST_RUNS: u32 = 3;

/// A unit whose server is lost.
pub struct Interrupted {
    pub recorder: Box<Recorder>,
    pub prepared: Prepared,
    pub sources: Sources,
    pub standard_strings: bool,
    /// The client's settings if the unit commits.
    pub settings: Rc<Values>,
}

/// The client for which a task works.
pub struct Task {
    pub hub: Rc<Hub>,
    pub pool: Rc<PoolOf>,
    pub client: ClientId,
    pub wish: Wish,
    pub at: Rc<Whereabouts>,
    pub events: inbox::Sender<Event>,
    pub deadline_s: f64,
}

/// What the attempts so far have established.
struct Known {
    /// What the client is told if no attempt succeeds.
    failed: Failed,
    runs: u32,
}

impl Task {
    /// Recovers the unit, and sends the client the result.
    pub async fn recover(self, mut unit: Box<Interrupted>) {
        let failed = match unit.recorder.commit.in_flight() {
            Some(_) => Failed::Unknown,
            None => Failed::Lost,
        };
        let mut known = Known { failed, runs: 0 };
        let reason = loop {
            let Some(mut granted) = self.server().await else {
                break Reason::Timeout;
            };
            let attempt = self.attempt(&mut granted.server, &mut unit, &mut known);
            let done = self.watched(granted.id, attempt).await;
            if let Ok(Ok(result)) = done {
                self.pool.replay.count(result, None);
                // Its statements may have been parsed under other settings than they are shared for.
                if granted.server.prepared.names().next().is_some() {
                    self.pool.machine.borrow_mut().close_after(granted.id);
                }
                return self.give(Ok(granted), false);
            }
            self.at.on_parted();
            self.pool.lost(&self.hub, granted.id);
            match done {
                Ok(Err(reason)) => break reason,
                _ if known.runs >= MOST_RUNS => break Reason::TooOften,
                _ => tokio::time::sleep(TICK).await,
            }
        };
        let result = match known.failed {
            Failed::Lost | Failed::NotCommitted => "retry",
            Failed::Unknown | Failed::Unanswered => "unknown",
        };
        self.pool.replay.count(result, Some(reason));
        self.give(Err(known.failed), false);
    }

    /// Sends the client its server. If it has left, a server that `is_clean` returns to the pool.
    pub fn give(&self, result: Result<Granted, Failed>, is_clean: bool) {
        if let Err(Event::Returned(Ok(granted))) = self.events.send(Event::Returned(result)) {
            match is_clean {
                true => self.pool.checkin(&self.hub, granted.id, granted.server),
                false => self.pool.lost(&self.hub, granted.id),
            }
        }
    }

    /// Runs `work` until it ends, the pool drops its server, or the deadline has passed.
    pub async fn watched<T>(
        &self,
        id: ServerId,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let watch = async {
            while self.pool.node_of(id).is_some() && self.hub.now_s() < self.deadline_s {
                tokio::time::sleep(TICK).await;
            }
        };
        let done = tokio::select! {
            done = work => done?,
            () = watch => return Err(io::ErrorKind::TimedOut.into()),
        };
        let is_there = self.pool.node_of(id).is_some();
        is_there
            .then_some(done)
            .ok_or(io::ErrorKind::TimedOut.into())
    }

    /// Waits for a server on the primary. `None` after the deadline, or if the client has left.
    async fn server(&self) -> Option<Granted> {
        let (sender, mut events) = inbox::inbox();
        let wait_s = self.deadline_s - self.hub.now_s();
        if wait_s <= 0.0 || self.events.is_closed() {
            return None;
        }
        let (hub, client) = (&self.hub, self.client);
        let mut granted = self.pool.checkout(hub, client, &sender, self.wish, wait_s);
        while granted.is_none() {
            match tokio::time::timeout(TICK, events.recv()).await {
                Ok(Some(Event::Granted(found))) => granted = Some(found),
                Ok(Some(Event::Ahead(_))) => (),
                Err(_) if !self.events.is_closed() || !events.is_empty() => (),
                _ => {
                    self.pool.leave(client);
                    return None;
                }
            }
        }
        // A cancel request now reaches this server.
        granted.inspect(|granted| {
            self.at.server.set(Some(granted.id));
            self.at.key.borrow_mut().clone_from(&granted.server.key);
        })
    }

    /// Tries one server. An I/O error means that another may be tried.
    async fn attempt(
        &self,
        server: &mut Server,
        unit: &mut Interrupted,
        known: &mut Known,
    ) -> io::Result<Result<&'static str, Reason>> {
        let (backend, commit) = (unit.recorder.backend, unit.recorder.commit.in_flight());
        if let Some(error) = server.ask("DISCARD ALL").await?.error {
            return Err(io::Error::other(error));
        }
        server.prepared.clear();
        let (pid, started) = backend.process.unwrap_or_default();
        if !outcome::fence(server, pid, started).await? {
            return Ok(Err(Reason::NoRecord));
        }
        let script = Script::read(&unit.recorder.tape, &unit.sources, unit.standard_strings);
        if let Some(request) = script.as_ref().ok().and_then(Script::rollback) {
            let answer = answer_to(request, b"ROLLBACK");
            return carry(server, &unit.recorder.settings, &answer, "rolled_back").await;
        }
        if let (Some((_, token)), Ok(origin)) = (commit, backend.origin) {
            let floor = backend.floor;
            let doubt = Doubt {
                origin,
                token,
                floor,
            };
            let Some(has_committed) = outcome::has_committed(server, doubt).await? else {
                return Ok(Err(Reason::NoRecord));
            };
            if has_committed {
                known.failed = Failed::Unanswered;
                return match unit.recorder.commit.answer() {
                    Some(answer) => carry(server, &unit.settings, &answer, "committed").await,
                    None => Ok(Err(Reason::AnswerLost)),
                };
            }
        }
        let Some(routines) = replay_state::read(server).await? else {
            return Ok(Err(Reason::Effects));
        };
        // A foreign server commits before this one does. So "absent" is not the whole outcome.
        let has_effects = match &script {
            Ok(script) => script.has_effects(&routines),
            Err(_) => routines.has_any_effects(),
        };
        if has_effects {
            return Ok(Err(Reason::Effects));
        } else if commit.is_some() {
            known.failed = Failed::NotCommitted;
        }
        let script = match script.and_then(|script| self.allowed(script, unit)) {
            Ok(script) => script,
            Err(reason) => return Ok(Err(reason)),
        };
        origin::check(server, self.hub.now_s()).await?;
        if let Err(reason) = settle(server, &unit.recorder.settings).await? {
            return Ok(Err(reason));
        }
        let asked = format!("SELECT pg_catalog.current_setting('{SETTING}', true)");
        let value = server.ask(asked).await?.last();
        if value.is_none_or(|[value]| opts_out(value.as_bytes())) {
            return Ok(Err(Reason::OptedOut));
        }
        known.runs += 1;
        let Some(parsed) = rerun::run(server, &script, unit).await? else {
            return Ok(Err(Reason::Differs));
        };
        unit.prepared.retain(|name| parsed.contains_key(name));
        hand_over(server, unit, commit.map(|(kind, _)| kind));
        Ok(Ok("replayed"))
    }

    fn allowed<'a>(&self, script: Script<'a>, unit: &Interrupted) -> Result<Script<'a>, Reason> {
        let commit = &unit.recorder.commit;
        let is_alone = matches!(commit.in_flight(), Some((Kind::Alone, _)));
        if self.pool.replay.mode.get() != Replay::Full {
            Err(Reason::OutcomeOnly)
        } else if self.at.is_cancelled.get() {
            Err(Reason::Cancelled)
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
fn hand_over(server: &mut Server, unit: &mut Interrupted, commit: Option<Kind>) {
    std::mem::swap(&mut server.prepared, &mut unit.prepared);
    let Some(recorder) = &mut server.recorder else {
        return;
    };
    std::mem::swap(&mut recorder.tape, &mut unit.recorder.tape);
    recorder.settings = Rc::clone(&unit.recorder.settings);
    if let Some(kind) = commit {
        recorder.mark(kind, &mut server.unsent, &mut server.prepared);
    }
}

/// Applies a client's settings to a server that has none.
async fn settle(server: &mut Server, values: &Rc<Values>) -> io::Result<Result<(), Reason>> {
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
    result: &'static str,
) -> io::Result<Result<&'static str, Reason>> {
    let settled = settle(server, values).await?;
    let after = server.unread.split();
    server.unread.extend_from_slice(answer);
    server.unread.extend_from_slice(&after);
    Ok(settled.map(|()| result))
}
