//! Prepares a server for its new client: applies the client's settings, and waits for a promotion
//! to finish.
//!
//! This phase is called *settling*. None of the client's messages goes to the server before it
//! ends.

use std::time::Duration;

use flightmode_pooler::guc::Change;
use flightmode_pooler::route::Target;
use flightmode_pooler::session::Blame;
use flightmode_wire::client::FromClient;
use flightmode_wire::report::Report;
use flightmode_wire::server::FromServer;

use super::{timer, Held, Phase, Relay, Work};
use crate::prepared::set_all;

/// The least time that a server gets to answer, even if the client's budget is nearly spent.
const SETTLES_WITHIN: Duration = Duration::from_secs(1);
/// The pause between two checks whether a server has left recovery.
const RECOVERY_PAUSE: Duration = Duration::from_millis(10);

impl Relay {
    /// Applies the startup settings again that a RESET has removed, but only between transactions.
    /// Returns whether the client must wait for that.
    pub fn puts_back(&mut self) -> bool {
        let is_between = self.session.flow().is_free() && !self.source.is_inside();
        if !self.session.settings().has_strays() || self.phase.held().is_none() || !is_between {
            return false;
        }
        let changes = self.session.strays();
        self.session.on_put_back();
        if !changes.is_empty() {
            self.settle_to(&changes);
        }
        self.phase.is_settling()
    }

    /// Asks the server whether the client's pins are still needed. Returns whether it has asked.
    pub(super) fn asks_what_is_left(&mut self) -> bool {
        let is_quiet = self.phase.held().is_some_and(Held::is_quiet);
        if !self.session.is_in_doubt() || !is_quiet || !self.source.is_empty() {
            return false;
        }
        let Some(sql) = self.session.question() else {
            return false;
        };
        self.settle();
        self.send_ours(&FromClient::Query(&sql));
        true
    }

    /// Begins to prepare a newly granted server. `changes` are the settings in which it differs
    /// from the client.
    pub(super) fn begin_settling(&mut self, changes: &[Change], asks_value: Option<bool>) {
        if let (true, Some(held)) = (self.session.lacks_settings(), self.phase.held()) {
            self.pool.machine.borrow_mut().close_after(held.id);
        }
        let forgets = self.asks_for_anothers_value(asks_value);
        let question = self.asks_for_ground();
        let is_as_it_is = changes.is_empty() && !forgets && question.is_none();
        if is_as_it_is && !self.is_in_recovery() {
            self.tell_reported();
            return self.is_no_longer_held();
        }
        self.settle();
        // Ask before applying the client's settings, which may include a short `statement_timeout`.
        if let Some(sql) = question {
            self.send_ours(&FromClient::Query(sql));
        }
        if !changes.is_empty() {
            self.session.on_restoring(changes, question.is_some());
            self.settle_to(changes);
        }
        if forgets {
            self.send_ours(&FromClient::Query(b"DISCARD SEQUENCES"));
        } else if is_as_it_is {
            self.send_ours(&FromClient::Sync);
        }
    }

    /// Applies these settings before the client's next message.
    pub(super) fn settle_to(&mut self, changes: &[Change]) {
        self.settle();
        for sql in set_all(changes) {
            self.send_ours(&FromClient::Query(&sql));
        }
    }

    /// Holds the client's messages back until the server has answered. If it does not answer within
    /// the client's budget, it is given up.
    pub(super) fn settle(&mut self) {
        let now_s = self.hub.now_s();
        let left_s = self.held_since_s.unwrap_or(now_s) + self.budget_s() - now_s;
        let left = Duration::try_from_secs_f64(left_s).unwrap_or_default();
        self.work_on(Work::Settling(timer(left.max(SETTLES_WITHIN))));
    }

    fn work_on(&mut self, work: Work) {
        if let Some(held) = self.phase.held_mut() {
            held.work = work;
        }
    }

    /// Ends the wait for a server, and returns its duration. Time spent waiting for busy servers
    /// does not count against the hold budget. After a server has died, all of the wait counts, or
    /// the retries could go on for ever.
    pub(super) fn on_waited(&mut self) -> f64 {
        let Phase::Waiting(waiting) = self.phase else {
            return 0.0;
        };
        self.phase = Phase::Idle;
        let now_s = self.hub.now_s();
        let waited_s = now_s - waiting.since_s;
        if let (Some(before_s), Some(since_s)) = (waiting.absent_s, &mut self.held_since_s) {
            let absent_s = self.pool.machine.borrow().absent_s(now_s) - before_s;
            *since_s += waited_s - absent_s;
        }
        waited_s
    }

    pub(super) fn is_no_longer_held(&mut self) {
        if let Some(since_s) = self.held_since_s.take() {
            self.was_held_s = self.hub.now_s() - since_s;
        }
    }

    /// Whether the client needs a primary, and its server last reported being a standby. A promoted
    /// server reports the change only before its next `ReadyForQuery`.
    pub(super) fn is_in_recovery(&self) -> bool {
        self.wish.target == Target::Primary
            && self
                .phase
                .held()
                .is_some_and(|held| !held.is_stale && held.server.is_standby)
    }

    /// Continues after the server has answered the proxy's own queries.
    pub fn on_settled(&mut self) {
        if self.is_in_recovery() {
            // It is still being promoted, and a read now could miss committed data.
            self.work_on(Work::Settling(timer(RECOVERY_PAUSE)));
            let node = self
                .phase
                .held()
                .and_then(|held| self.pool.node_of(held.id));
            if let Some(node) = node {
                self.hub.tell_in_recovery(node);
            }
        } else if self.stands_on_old_ground() {
            self.check_in();
            self.get_server();
        } else {
            self.work_on(Work::Open);
            self.tell_reported();
            self.is_no_longer_held();
        }
    }

    /// Sends the client the parameters in which this server differs. Call it only after the
    /// settings are applied: some drivers disconnect if the encoding changes even briefly.
    pub(super) fn tell_reported(&mut self) {
        let Some(held) = self.phase.held() else {
            return;
        };
        for (name, value) in self.session.on_server(&held.server.reported) {
            let mut bytes = Vec::new();
            let (name, value) = (name.as_slice(), value.as_slice());
            FromServer::ParameterStatus { name, value }.write(&mut bytes);
            self.to_client.extend_from_slice(&bytes);
        }
    }

    /// Handles the settling timer: either the pause between two recovery checks is over, or the
    /// server has not answered in time.
    pub(super) fn on_rested(&mut self) {
        let is_asked = self.session.flow().is_running();
        let since_s = self.held_since_s.unwrap_or_else(|| self.hub.now_s());
        if !is_asked && self.hub.now_s() < since_s + self.budget_s() {
            self.settle();
            self.send_ours(&FromClient::Sync);
            return;
        }
        if is_asked {
            // None of the client's messages was sent, so it loses only this server.
            self.on_server_gone(true);
        } else {
            self.check_in();
        }
        // A client whose settings were only being restored has no request to fail.
        if self.source.has_whole() {
            self.on_expired();
        }
    }

    /// Handles a server that rejects the client's settings.
    pub fn on_settings_refused(&mut self, report: &Report) {
        let code = report.sqlstate().unwrap_or("22023").to_owned();
        let words = String::from_utf8_lossy(report.field(b'M').unwrap_or_default()).into_owned();
        let undoes = self.phase.held().is_some_and(|held| held.undoes);
        let is_used = |held: &Held| held.server.last_client.is_some();
        let is_used = self.phase.held().is_some_and(is_used);
        let blame = self.session.on_not_restored(report, is_used);
        // The server did not die, so the next login needs no pause.
        self.work_on(Work::Open);
        self.on_server_gone(true);
        // A statement timeout here comes from the settings of the server's previous client.
        let is_last_ones = words.ends_with("statement timeout");
        // A cancel request has hit the proxy's query. Fail the client's statement, if one is
        // waiting.
        if code == "57014" && !is_last_ones {
            if self.source.has_whole() {
                self.fail(&code, &words);
            }
        } else if blame == Blame::Value {
            tracing::info!(code, "a client's setting can't be restored: {words}");
        } else if undoes || is_last_ones || blame == Blame::Server {
            // Perhaps the previous client's setting can't be reset. Only the server is dropped, and
            // this client asks for another.
            tracing::warn!(
                code,
                "dropping a server connection whose settings can't be changed: {words}"
            );
        } else {
            self.end_with(&code, &words);
        }
    }
}
