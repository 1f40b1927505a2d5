//! Measures how long the pool had no server on the primary. Only that time counts as an outage;
//! waiting for a busy server does not.

use super::{Pool, PooledServer, ServerState};

/// The accumulated outage time.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct OutageTime {
    /// The total of the outages that have ended.
    before_s: f64,
    since_s: Option<f64>,
}

impl Pool {
    /// The total outage time so far. Callers use the difference between two readings.
    pub fn outage_s(&self, now_s: f64) -> f64 {
        let OutageTime { before_s, since_s } = self.absence;
        before_s + since_s.map_or(0.0, |since_s| now_s - since_s)
    }

    /// Updates the outage time. Call it after any event that may begin or end an outage.
    pub(super) fn update_outage_time(&mut self, now_s: f64) {
        // Stop at the first open server: this runs for each client that has to wait.
        let serving = self.topology.serving_primary();
        let is_open = |server: &PooledServer| Some(server.node) == serving && server.state != ServerState::Connecting;
        let serves = self.servers.values().any(is_open);
        self.absence = OutageTime {
            before_s: self.outage_s(now_s),
            since_s: (!serves).then_some(now_s),
        };
    }
}
