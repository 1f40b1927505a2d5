//! Prepares a server for its new client: applies the client's settings, and waits for a promotion
//! to finish.
//!
//! This phase is called *settling*. None of the client's messages goes to the server before it
//! ends.

use std::time::Duration;

use flightmode_pooler::guc::SettingChange;
use flightmode_pooler::route::TargetRole;
use flightmode_pooler::session::SetErrorCause;
use flightmode_wire::client::FromClient;
use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::server::FromServer;

use super::{HeldServer, Phase, Relay, ServerWork, start_timer};
use crate::set_queries::build_set_queries;

/// The least time that a server gets to answer, even if the client's budget is nearly spent.
const SETTLES_WITHIN: Duration = Duration::from_secs(1);
/// The pause between two checks whether a server has left recovery.
const RECOVERY_PAUSE: Duration = Duration::from_millis(10);

impl Relay {
    /// Applies the startup settings again that a RESET has removed, but only between transactions.
    /// Returns whether the client must wait for that.
    pub fn try_reapply_settings(&mut self) -> bool {
        let is_between = self.session.replies().can_release_server() && !self.source.is_mid_message();
        if !self.session.settings().needs_reapply() || self.phase.server().is_none() || !is_between {
            return false;
        }
        let changes = self.session.settings_to_reapply();
        self.session.on_reapplied();
        if !changes.is_empty() {
            self.apply_settings(&changes);
        }
        self.phase.is_in_setup()
    }

    /// Begins to prepare a newly granted server. `changes` are the settings in which it differs
    /// from the client, after a DISCARD ALL if it `resets`.
    pub(super) fn begin_server_setup(&mut self, changes: &[SettingChange], resets: bool) {
        if let (true, Some(held)) = (self.session.lacks_settings(), self.phase.server()) {
            self.pool.machine.borrow_mut().close_at_checkin(held.id);
        }
        let question = self.due_baseline_query();
        let is_as_it_is = changes.is_empty() && !resets && question.is_none();
        if is_as_it_is && !self.is_in_recovery() {
            self.send_parameter_changes();
            return self.end_hold();
        }
        self.run_setup_queries();
        if resets {
            self.send_own_message(&FromClient::Query(b"DISCARD ALL"));
        }
        // Ask before applying the client's settings, which may include a short `statement_timeout`.
        if let Some(sql) = question {
            self.send_own_message(&FromClient::Query(sql));
        }
        if !changes.is_empty() {
            self.session.on_restore_sent(changes, question.is_some());
            self.apply_settings(changes);
        }
        if resets {
            self.check_for_lasting_state();
        }
        if is_as_it_is {
            self.send_own_message(&FromClient::Sync);
        }
    }

    /// Applies these settings before the client's next message.
    pub(super) fn apply_settings(&mut self, changes: &[SettingChange]) {
        self.run_setup_queries();
        for sql in build_set_queries(changes, !self.lacks_library()) {
            self.send_own_message(&FromClient::Query(&sql));
        }
    }

    /// Holds the client's messages back until the server has answered. If it does not answer within
    /// the client's budget, it is given up.
    pub(super) fn run_setup_queries(&mut self) {
        let now_s = self.shard.now_s();
        let left_s = self.held_since_s.unwrap_or(now_s) + self.hold_budget_s() - now_s;
        let left = Duration::try_from_secs_f64(left_s).unwrap_or_default();
        self.set_server_work(ServerWork::Settling(start_timer(left.max(SETTLES_WITHIN))));
    }

    fn set_server_work(&mut self, work: ServerWork) {
        if let Some(held) = self.phase.server_mut() {
            held.work = work;
        }
    }

    /// Ends the wait for a server, and returns its duration. Time spent waiting for busy servers
    /// does not count against the hold budget. After a server has died, all of the wait counts, or
    /// the retries could go on for ever.
    pub(super) fn end_wait(&mut self) -> f64 {
        let Phase::Waiting(waiting) = self.phase else {
            return 0.0;
        };
        self.phase = Phase::Idle;
        let now_s = self.shard.now_s();
        let waited_s = now_s - waiting.since_s;
        if let (Some(before_s), Some(since_s)) = (waiting.absent_s, &mut self.held_since_s) {
            let absent_s = self.pool.machine.borrow().outage_s(now_s) - before_s;
            *since_s += waited_s - absent_s;
        }
        waited_s
    }

    pub(super) fn end_hold(&mut self) {
        if let Some(since_s) = self.held_since_s.take() {
            self.was_held_s = self.shard.now_s() - since_s;
        }
    }

    /// Whether the client needs a primary, and its server last reported being a standby. A promoted
    /// server reports the change only before its next `ReadyForQuery`.
    pub(super) fn is_in_recovery(&self) -> bool {
        self.routing.target == TargetRole::Primary
            && self
                .phase
                .server()
                .is_some_and(|held| !held.is_stale && held.server.is_standby)
    }

    /// Continues after the server has answered the proxy's own queries.
    pub fn on_setup_done(&mut self) {
        if let Some(held) = self.phase.server_mut() {
            held.server.state.changed.clear();
        }
        if self.is_in_recovery() {
            // It is still being promoted, and a read now could miss committed data.
            self.set_server_work(ServerWork::Settling(start_timer(RECOVERY_PAUSE)));
            let node = self.phase.server().and_then(|held| self.pool.node_of(held.id));
            if let Some(node) = node {
                self.shard.report_in_recovery(node);
            }
        } else if self.accept_baseline() {
            self.set_server_work(ServerWork::Open);
            self.send_parameter_changes();
            self.end_hold();
        }
    }

    /// Sends the client the parameters in which this server differs. Call it only after the
    /// settings are applied: some drivers disconnect if the encoding changes even briefly.
    pub(super) fn send_parameter_changes(&mut self) {
        let Some(held) = self.phase.server() else {
            return;
        };
        for (name, value) in self.session.on_server_assigned(&held.server.reported) {
            let mut bytes = Vec::new();
            let (name, value) = (name.as_slice(), value.as_slice());
            FromServer::ParameterStatus { name, value }.write(&mut bytes);
            self.to_client.extend_from_slice(&bytes);
        }
    }

    /// Handles the settling timer: either the pause between two recovery checks is over, or the
    /// server has not answered in time.
    pub(super) fn on_setup_timer(&mut self) {
        let is_asked = self.session.replies().is_running();
        let since_s = self.held_since_s.unwrap_or_else(|| self.shard.now_s());
        if !is_asked && self.shard.now_s() < since_s + self.hold_budget_s() {
            // Any request makes the server report its promotion. A lone Sync would use up the guard.
            if let Some(guard) = self.phase.server().and_then(|held| self.build_guard(&held.server)) {
                return self.apply_settings(&[guard]);
            }
            self.run_setup_queries();
            self.send_own_message(&FromClient::Sync);
            return;
        }
        if is_asked {
            // None of the client's messages was sent, so it loses only this server.
            self.on_server_gone(true);
        } else {
            self.check_in();
        }
        // A client whose settings were only being restored has no request to fail.
        if self.source.has_whole_message() {
            self.on_wait_timeout();
        }
    }

    /// Handles a server that rejects the client's settings.
    pub fn on_settings_refused(&mut self, report: &ErrorFields) {
        let code = report.sqlstate().unwrap_or("22023").to_owned();
        let words = String::from_utf8_lossy(report.field(b'M').unwrap_or_default()).into_owned();
        let undoes = self.phase.server().is_some_and(|held| held.undoes);
        let is_used = |held: &HeldServer| held.server.last_client.is_some();
        let is_used = self.phase.server().is_some_and(is_used);
        let blame = self.session.on_restore_failed(report, is_used);
        // The server did not die, so the next login needs no pause.
        self.set_server_work(ServerWork::Open);
        self.on_server_gone(true);
        // A statement timeout here comes from the settings of the server's previous client.
        let is_last_ones = words.ends_with("statement timeout");
        // A cancel request has hit the proxy's query. Fail the client's statement, if one is
        // waiting.
        if code == "57014" && !is_last_ones {
            if self.source.has_whole_message() {
                self.fail_request(&code, &words);
            }
        } else if blame == SetErrorCause::Value {
            tracing::info!(code, "a client's setting can't be restored: {words}");
        } else if undoes || is_last_ones || blame == SetErrorCause::Server {
            // Perhaps the previous client's setting can't be reset. Only the server is dropped, and
            // this client asks for another.
            tracing::warn!(
                code,
                "dropping a server connection whose settings can't be changed: {words}"
            );
        } else {
            self.disconnect(&code, &words);
        }
    }
}
