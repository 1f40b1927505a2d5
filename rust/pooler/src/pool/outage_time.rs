//! Measures how long the pool had no server on the primary. Only that time counts as an outage;
//! waiting for a busy server does not.

use super::{Pool, Server, State};

/// The accumulated outage time.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Absence {
    /// The total of the outages that have ended.
    before_s: f64,
    since_s: Option<f64>,
}

impl Pool {
    /// The total outage time so far. Callers use the difference between two readings.
    pub fn absent_s(&self, now_s: f64) -> f64 {
        let Absence { before_s, since_s } = self.absence;
        before_s + since_s.map_or(0.0, |since_s| now_s - since_s)
    }

    /// Updates the outage time. Call it after any event that may begin or end an outage.
    pub(super) fn look_for_absence(&mut self, now_s: f64) {
        // Stop at the first open server: this runs for each client that has to wait.
        let serving = self.topology.serving();
        let is_open =
            |server: &Server| Some(server.node) == serving && server.state != State::Connecting;
        let serves = self.servers.values().any(is_open);
        self.absence = Absence {
            before_s: self.absent_s(now_s),
            since_s: (!serves).then_some(now_s),
        };
    }
}
