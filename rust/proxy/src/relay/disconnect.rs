//! Ends a client's wait, statement or connection.

use flightmode_pooler::session::Waits;
use tokio::time::timeout;

use super::takeover::Bound;
use super::{
    on_budget_over, server, Duration, FromClient, FromServer, Held, Listens, Phase, Rc, Relay,
    Report, TxStatus, CANCEL_ABANDONED,
};

/// How long a statement may keep running after its client has left.
const LAST_WORDS: Duration = Duration::from_secs(1);
/// Pipelined messages arrive within this time, even if a packet had to be sent again.
const MOMENT_S: f64 = 0.5;

impl Relay {
    /// Fails the client's request, because it got no server in time.
    pub(super) fn on_expired(&mut self) {
        let now_s = self.hub.now_s();
        let held_s = now_s - self.held_since_s.take().unwrap_or(now_s);
        self.hub.on_waited(held_s, false);
        let failure = on_budget_over(self.source.has_again(), held_s);
        let has_primary = self.hub.topology.borrow().serving().is_some();
        let message = match (self.pause(), self.pool.failure.borrow().as_ref()) {
            (Some(words), _) => words,
            (None, Some(words)) if has_primary => {
                format!("no server connection was available for {held_s:.0} s ({words})")
            }
            (None, Some(words)) => format!("{} ({words})", failure.message),
            (None, None) if has_primary => {
                format!("all servers of this pool have been in use for {held_s:.0} s")
            }
            (None, None) => failure.message.to_string(),
        };
        self.fail(failure.sqlstate, &message);
    }

    /// The error message for a paused database. `None` if it is not paused.
    pub(super) fn pause(&self) -> Option<String> {
        let name = &self.pool.key.database;
        let words = || format!("database \"{name}\" is paused: run RESUME at the proxy's console");
        self.hub.is_paused(name).then(words)
    }

    /// Handles the primary's permanent refusal of the client's user or database.
    pub(super) fn on_denied(&mut self, sqlstate: &str, message: &str) {
        // After a password change, the client must log in again instead (see `hub::credentials`).
        let is_outdated = self.pool.outdated_since_s.get().is_some() && sqlstate == "28P01";
        let in_vain = self.pool.machine.borrow().waits_in_vain(self.id);
        if self.phase.is_waiting() && in_vain && !is_outdated {
            self.pool.leave(self.id);
            self.fail_by(Report::new("ERROR", sqlstate, message));
        }
    }

    /// Fails the statement or group that waits for a server. The connection stays open.
    pub fn fail(&mut self, sqlstate: &str, message: &str) {
        let hint = if self.source.is_to_be_read() {
            "Retry if the statement only reads; else first check whether the change was applied."
        } else {
            "Try again; run `flightmode status` to see what the cluster is waiting for."
        };
        self.fail_by(Report::new("ERROR", sqlstate, message).with(b'H', hint));
    }

    fn fail_by(&mut self, report: Report) {
        match self.phase {
            Phase::Waiting(_) => self.phase = Phase::Idle,
            Phase::Idle | Phase::Skipping => (),
            // The event concerns a wait that has already ended.
            Phase::Serving(_) | Phase::Lent(_) | Phase::ServerEnded(_) | Phase::Ending(_) => return,
        }
        self.held_since_s = None;
        self.on_told();
        let dropped = self.source.drop_statement();
        let raw = dropped.as_deref();
        match raw.map_or(Ok(FromClient::Sync), |raw| {
            FromClient::read(raw[0], &raw[5..])
        }) {
            Ok(said) => self.refuse(&said, report),
            Err(wrong) => self.end_with("08P01", &wrong.to_string()),
        }
    }

    /// Resets the hold budget and the retry counts, because the client has its answer.
    pub(super) fn on_told(&mut self) {
        self.was_held_s = 0.0;
        self.stale_plans = 0;
        self.reruns = 0;
        self.reread = None;
        self.at.is_cancelled.set(false);
    }

    /// Answers a message with an error, without a server. The rest of its group is skipped.
    fn refuse(&mut self, said: &FromClient, report: Report) {
        let mut bytes = Vec::new();
        self.session.on_unserved(said);
        let mut status = TxStatus::Idle;
        match said {
            FromClient::Query(_) | FromClient::FunctionCall(_) | FromClient::Sync => {
                let Some(after) = self.session.on_unserved_over(self.waits()) else {
                    return self.end_by(report);
                };
                status = after;
                report.write_error(&mut bytes);
                FromServer::ReadyForQuery(status).write(&mut bytes);
            }
            _ => {
                report.write_error(&mut bytes);
                self.phase = Phase::Skipping;
            }
        }
        self.answer(&bytes);
        self.at.pace.on_over(status, self.hub.now_s());
    }

    /// Whether the client is waiting for this answer, or has pipelined more.
    pub(super) fn waits(&self) -> Waits {
        if !self.source.is_empty() {
            Waits::No
        } else if self.hub.now_s() - self.heard_s >= MOMENT_S {
            Waits::Yes
        } else {
            Waits::Unknown
        }
    }

    pub(super) fn leave(&mut self) {
        self.pool.leave(self.id);
        self.forget_hearing();
        self.statements.forget(&self.hub);
        if let Some(held) = self.phase.take_held() {
            self.abandon(held, LAST_WORDS);
        }
        self.events.close();
        while let Some(event) = self.events.try_recv() {
            self.refuse_event(event);
        }
        let _ = self
            .session
            .on_server_lost(&mut self.hub.ledger.borrow_mut());
        self.hub.memory.account(self.kept, 0);
        self.hub.on_left(self.id);
    }

    /// Closes a server whose client has left. A running statement gets `within` to finish, as it
    /// could without a proxy: some clients send a statement and leave. After that it is cancelled.
    pub(super) fn abandon(&self, mut held: Held, within: Duration) {
        self.at.on_parted();
        let (hub, pool) = (Rc::clone(&self.hub), Rc::clone(&self.pool));
        let target = pool.node_of(held.id).and_then(|node| hub.target_of(node));
        let (Some(target), Some(key), true) =
            (target, &held.server.key, self.session.flow().is_running())
        else {
            return pool.lost(&hub, held.id);
        };
        let (key, owed) = (key.clone(), self.session.flow().ready_owed());
        let inside = held.passing.map_or(0, |(left, _)| left);
        // Keep the process alive until this task has ended.
        let bound = Bound::new(&hub);
        tokio::task::spawn_local(async move {
            let end = held.server.finish(inside, owed);
            let may_end = owed > 0 && within > Duration::ZERO;
            let has_ended = may_end && timeout(within, end).await.is_ok();
            if !has_ended {
                // The server is closed even if the cancel request fails.
                if let Err(wrong) = server::cancel(&target, &key, CANCEL_ABANDONED).await {
                    tracing::debug!("could not cancel the statement of a lost client: {wrong}");
                }
            }
            pool.lost(&hub, held.id);
            drop(bound);
        });
    }

    /// Handles Terminate. Between transactions, the server of an unpinned client returns to the
    /// pool.
    pub fn on_terminate(&mut self) {
        self.on_hung_up();
        self.to_client.clear();
        let has_state = self.session.pins().next().is_some() || self.session.has_called();
        let is_clean = self.session.flow().is_free() && !has_state;
        let is_quiet = |held: &Held| {
            held.server.has_sent() && held.listens != Listens::Yes && !held.is_settling()
        };
        if is_clean && self.phase.held().is_some_and(is_quiet) {
            self.check_in();
        } else if let Some(held) = self.phase.take_held() {
            self.abandon(held, LAST_WORDS);
        }
        self.end();
    }
}
