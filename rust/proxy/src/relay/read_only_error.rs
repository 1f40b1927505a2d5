//! Handles a supposed primary that refuses a write as a standby does (25006). The topology is then
//! out of date.
//!
//! If the server reports `in_hot_standby = off`, the error comes from the client's own read-only
//! transaction. So this applies only to servers that report `on`, or that do not report it (before
//! Postgres 14). A server that is known to be in recovery gets no writer in the first place
//! (`Relay::on_setup_done`).

use flightmode_pooler::route::TargetRole;
use flightmode_pooler::session::Session;
use flightmode_wire::error_fields::ErrorFields;

use super::Relay;

impl Relay {
    pub fn is_refused_by_standby(&self, report: &ErrorFields) -> bool {
        let is_primary_to_us = self.routing.target == TargetRole::Primary;
        is_primary_to_us
            && report.sqlstate() == Some("25006")
            && self.phase.server().is_some_and(|held| {
                let said = held.server.reported.get(&b"in_hot_standby"[..]);
                !held.is_stale && said.is_none_or(|said| said != b"off")
            })
    }

    /// Marks the node as unusable until the next topology update. The client's statement is rerun
    /// elsewhere, or the client is told to retry its transaction.
    pub fn on_write_refused(&mut self) {
        let Some(held) = self.phase.server() else {
            return;
        };
        self.pool.clone().on_found_in_recovery(&self.shard, held.id);
        self.lose_server(true, Session::on_write_refused);
    }
}
