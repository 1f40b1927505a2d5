//! Ends a client's wait, statement or connection.

use flightmode_pooler::session::AwaitsError;

use super::{
    Duration, ErrorFields, FromClient, FromServer, HeldServer, Phase, Relay, ServerListens, TxStatus,
    hold_timeout_error,
};

/// How long a statement may keep running after its client has left.
pub(super) const LAST_WORDS: Duration = Duration::from_secs(1);
/// Pipelined messages arrive within this time, even if a packet had to be sent again.
const MOMENT_S: f64 = 0.5;

impl Relay {
    /// Fails the client's request, because it got no server in time.
    pub(super) fn on_wait_timeout(&mut self) {
        let now_s = self.shard.now_s();
        let held_s = now_s - self.held_since_s.take().unwrap_or(now_s);
        self.shard.record_hold(held_s, false);
        let failure = hold_timeout_error(self.source.has_rerun(), held_s);
        let has_primary = self.shard.topology.borrow().serving_primary().is_some();
        let message = match (self.pause_message(), self.pool.failure.borrow().as_ref()) {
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
        self.fail_request(failure.sqlstate, &message);
    }

    /// The error message for a paused database. `None` if it is not paused.
    pub(super) fn pause_message(&self) -> Option<String> {
        let name = &self.pool.key.database;
        let words = || format!("database \"{name}\" is paused: run RESUME at the proxy's console");
        self.shard.is_paused(name).then(words)
    }

    /// Handles the primary's permanent refusal of the client's user or database.
    pub(super) fn on_login_denied(&mut self, sqlstate: &str, message: &str) {
        // After a password change, the client must log in again instead (see
        // `shard_state::credentials`).
        let is_outdated = self.pool.outdated_since_s.get().is_some() && sqlstate == "28P01";
        let in_vain = self.pool.machine.borrow().is_wait_hopeless(self.id);
        if self.phase.is_waiting() && in_vain && !is_outdated {
            self.pool.dequeue_client(self.id);
            self.fail_request_with(ErrorFields::new("ERROR", sqlstate, message));
        }
    }

    /// Fails the statement or group that waits for a server. The connection stays open.
    pub fn fail_request(&mut self, sqlstate: &str, message: &str) {
        let hint = if self.source.is_rerun_read_only() {
            "Retry if the statement only reads; else first check whether the change was applied."
        } else {
            "Try again; run `flightmode status` to see what the cluster is waiting for."
        };
        self.fail_request_with(ErrorFields::new("ERROR", sqlstate, message).with_field(b'H', hint));
    }

    fn fail_request_with(&mut self, report: ErrorFields) {
        match self.phase {
            Phase::Waiting(_) => self.phase = Phase::Idle,
            Phase::Idle | Phase::Skipping => (),
            // The event concerns a wait that has already ended.
            Phase::Serving(_) | Phase::Recovering | Phase::ServerEnded(_) | Phase::Ending(_) => return,
        }
        self.held_since_s = None;
        self.reset_retries();
        let dropped = self.source.drop_statement();
        let raw = dropped.as_deref();
        match raw.map_or(Ok(FromClient::Sync), |raw| FromClient::read(raw[0], &raw[5..])) {
            Ok(said) => self.refuse_message(&said, report),
            Err(wrong) => self.disconnect("08P01", &wrong.to_string()),
        }
    }

    /// Resets the hold budget and the retry counts, because the client has its answer.
    pub(super) fn reset_retries(&mut self) {
        self.was_held_s = 0.0;
        self.stale_plans = 0;
        self.reruns = 0;
        self.read_may_have_acted = false;
        self.at.is_cancelled.set(false);
    }

    /// Answers a message with an error, without a server. The rest of its group is skipped.
    fn refuse_message(&mut self, said: &FromClient, report: ErrorFields) {
        let mut bytes = Vec::new();
        self.session.on_unserved_message(said);
        let mut status = TxStatus::Idle;
        match said {
            FromClient::Query(_) | FromClient::FunctionCall(_) | FromClient::Sync => {
                let Some(after) = self.session.end_unserved_request(self.awaits_error()) else {
                    return self.disconnect_with(report);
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
        self.send_own_answer(&bytes);
        self.at.activity.end_uncounted(status, self.shard.now_s());
    }

    /// Whether the client is waiting for this answer, or has pipelined more.
    pub(super) fn awaits_error(&self) -> AwaitsError {
        if !self.source.is_empty() {
            AwaitsError::No
        } else if self.shard.now_s() - self.heard_s >= MOMENT_S {
            AwaitsError::Yes
        } else {
            AwaitsError::Unknown
        }
    }

    pub(super) fn clean_up_client(&mut self) {
        self.pool.dequeue_client(self.id);
        self.unsubscribe_all();
        self.statements.release_all(&self.shard);
        if let Some(held) = self.phase.take_server() {
            self.abandon_server(held, LAST_WORDS);
        }
        self.events.close();
        while let Some(event) = self.events.try_recv() {
            self.discard_event(event);
        }
        let _ = self.session.on_server_lost(&mut self.shard.budget.borrow_mut());
        self.shard.memory.record_usage(self.kept, 0);
        self.shard.on_client_left(self.id);
    }

    /// Handles Terminate. Between transactions, the server of an unpinned client returns to the
    /// pool.
    pub fn on_terminate(&mut self) {
        self.count_hangup();
        self.to_client.clear();
        let has_state = self.session.pins().next().is_some() || self.session.has_unchecked_calls();
        let is_clean = self.session.replies().can_release_server() && !has_state;
        let is_quiet =
            |held: &HeldServer| held.server.is_flushed() && held.listens != ServerListens::Yes && !held.is_in_setup();
        if is_clean && self.phase.server().is_some_and(is_quiet) {
            self.check_in();
        } else if let Some(held) = self.phase.take_server() {
            self.abandon_server(held, LAST_WORDS);
        }
        self.end_session();
    }
}
