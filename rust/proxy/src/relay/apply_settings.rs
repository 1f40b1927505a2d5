//! A server is brought to its client's settings, and a new primary is waited for: until that is
//! done it hears nothing of its client.

use std::time::Duration;

use flightmode_pooler::guc::Change;
use flightmode_pooler::route::Target;
use flightmode_wire::client::FromClient;
use flightmode_wire::report::Report;
use flightmode_wire::server::FromServer;

use super::{nap, Held, Phase, Relay, Work};
use crate::prepared::set_all;

/// A server that is granted late has as long to answer, whatever is left of the budget.
const SETTLES_WITHIN: Duration = Duration::from_secs(1);
/// Between two questions whether a server has left recovery.
const RECOVERY_PAUSE: Duration = Duration::from_millis(10);

impl Relay {
    /// What the client came with and has reset is its server's own now.  Whether something is to
    /// be put back before the client says more; between two transactions, and not before.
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

    /// Whether the server is asked if what binds the client to it is still there.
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

    /// A server has come, and differs from what its client goes by in this.
    pub(super) fn begin_settling(&mut self, changes: &[Change], asks_value: Option<bool>) {
        let forgets = self.asks_for_anothers_value(asks_value);
        let question = self.asks_for_ground();
        let is_as_it_is = changes.is_empty() && !forgets && question.is_none();
        if is_as_it_is && !self.is_in_recovery() {
            self.tell_reported();
            return self.is_no_longer_held();
        }
        self.settle();
        // Before the client's settings, which may leave it no time.
        if let Some(sql) = question {
            self.send_ours(&FromClient::Query(sql));
        }
        if !changes.is_empty() {
            self.settle_to(changes);
        }
        if forgets {
            self.send_ours(&FromClient::Query(b"DISCARD SEQUENCES"));
        } else if is_as_it_is {
            self.send_ours(&FromClient::Sync);
        }
    }

    /// The server is given these before it hears of its client.
    pub(super) fn settle_to(&mut self, changes: &[Change]) {
        self.settle();
        for sql in set_all(changes) {
            self.send_ours(&FromClient::Query(&sql));
        }
    }

    /// Nothing of the client goes to its server before that has answered.  One that never does is
    /// given up when the budget is over.
    pub(super) fn settle(&mut self) {
        let now_s = self.hub.now_s();
        let left_s = self.held_since_s.unwrap_or(now_s) + self.budget_s() - now_s;
        let left = Duration::try_from_secs_f64(left_s).unwrap_or_default();
        self.work_on(Work::Settling(nap(left.max(SETTLES_WITHIN))));
    }

    fn work_on(&mut self, work: Work) {
        if let Some(held) = self.phase.held_mut() {
            held.work = work;
        }
    }

    /// A server has come.  For how long the client has waited for it: of that, the time in the queue
    /// for servers that served others takes nothing from its patience with the cluster.  But all of it
    /// counts for whom servers die of, or it would go on for ever.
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

    /// Whether the server is to take writes and was a standby when it last spoke.  It says that
    /// it no longer is before its next `ReadyForQuery`, and not a moment earlier.
    pub(super) fn is_in_recovery(&self) -> bool {
        self.wish.target == Target::Primary
            && self
                .phase
                .held()
                .is_some_and(|held| !held.is_stale && held.server.is_standby)
    }

    /// The server has answered what it was asked before it hears of its client.
    pub fn on_settled(&mut self) {
        if self.is_in_recovery() {
            // It is being promoted.  What it would say now may lack what was committed.
            self.work_on(Work::Settling(nap(RECOVERY_PAUSE)));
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

    /// What the server says of itself and the client has heard otherwise.  Not before it has the
    /// client's settings: some drivers close a connection that speaks another encoding for a moment.
    fn tell_reported(&mut self) {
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

    /// A pause between two questions is over, or the budget of a server that has not answered.
    pub(super) fn on_rested(&mut self) {
        let is_asked = self.session.flow().is_running();
        let since_s = self.held_since_s.unwrap_or_else(|| self.hub.now_s());
        if !is_asked && self.hub.now_s() < since_s + self.budget_s() {
            self.settle();
            self.send_ours(&FromClient::Sync);
            return;
        }
        if is_asked {
            // Nothing of the client was sent there, so it loses nothing but its turn.
            self.on_server_gone(true);
        } else {
            self.check_in();
        }
        // Who only had its settings put back has asked for nothing.
        if self.source.has_whole() {
            self.on_expired();
        }
    }

    /// The server does not take its client's settings.
    pub fn on_settings_refused(&mut self, report: &Report) {
        let code = report.sqlstate().unwrap_or("22023").to_owned();
        let words = String::from_utf8_lossy(report.field(b'M').unwrap_or_default()).into_owned();
        let undoes = self.phase.held().is_some_and(|held| held.undoes);
        // It lives: the next one may come at once.
        self.work_on(Work::Open);
        self.on_server_gone(true);
        // Not the client's: the time that the server's last one gave to its statements.
        let is_last_ones = words.ends_with("statement timeout");
        // Its user wanted the statement stopped, which had not even begun, if there is one.
        if code == "57014" && !is_last_ones {
            if self.source.has_whole() {
                self.fail(&code, &words);
            }
        } else if undoes || is_last_ones {
            // It may be the last client's setting that can't be taken back: that costs the server,
            // and this client asks for one that has no such settings.
            tracing::warn!(
                code,
                "dropping a server connection whose settings can't be changed: {words}"
            );
        } else {
            self.end_with(&code, &words);
        }
    }
}
