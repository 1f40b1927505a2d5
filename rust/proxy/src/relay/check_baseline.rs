//! Treats a new client as a new login would: refuses it if Postgres would, and keeps it off servers
//! that logged in under other defaults or rights (see `session_baseline`).

use super::Relay;
use crate::session_baseline::{Baseline, build_query, parse_row};

impl Relay {
    /// The query for the server's baseline, if a check is due.
    pub(super) fn due_baseline_query(&self) -> Option<&'static [u8]> {
        let server = &self.phase.server()?.server;
        let is_due = !self.is_admitted || self.lacks_needed_guard();
        if !is_due || server.baseline.is_none() {
            return None;
        }
        build_query(&server.reported, server.library.is_some())
    }

    fn lacks_needed_guard(&self) -> bool {
        self.rerun_needs_guard() && self.lacks_library()
    }

    /// Handles a row that answers one of the proxy's own queries.
    pub(super) fn on_own_query_row(&mut self, row: &[u8]) {
        if let Some(held) = self.phase.server_mut().filter(|held| held.is_in_setup()) {
            held.baseline = held.baseline.take().or(parse_row(row).map(Box::new));
        }
    }

    /// Judges the server's answer, if it was asked. Returns whether the client may use this server. If
    /// not, the client is disconnected, its request has failed, or it waits for another server.
    pub(super) fn accept_baseline(&mut self) -> bool {
        let now = self.phase.server_mut().and_then(|held| held.baseline.take());
        if let Some((sqlstate, words)) = now.as_ref().and_then(|now| now.refusal).filter(|_| !self.is_admitted) {
            self.check_in();
            self.disconnect(sqlstate, words);
            return false;
        }
        if now.as_ref().is_some_and(|now| self.note_changes(now)) {
            self.pool.renew_servers(&self.shard);
            self.check_in();
            self.request_server();
            return false;
        }
        self.is_admitted = true;
        if self.lacks_needed_guard() && now.is_none_or(|now| now.can_act_outside) {
            self.refuse_rerun();
            return false;
        }
        true
    }

    /// Notes changed tables. Returns whether a new session would begin differently from this server.
    fn note_changes(&mut self, now: &Baseline) -> bool {
        let Some(before) = self.phase.server_mut().and_then(|held| held.server.baseline.as_mut()) else {
            return false;
        };
        if now.tables != before.tables {
            before.tables.clone_from(&now.tables);
            self.pool.stale_plans.set(self.pool.stale_plans.get() + 1);
        }
        now.settings != before.settings
    }
}
