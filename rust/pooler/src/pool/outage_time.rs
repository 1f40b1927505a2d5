//! For how long there was no server for who may write: only that is the cluster's fault, and not the
//! time in a queue.

use super::{Pool, Server, State};

/// See the module.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Absence {
    /// All that are over.
    before_s: f64,
    since_s: Option<f64>,
}

impl Pool {
    /// All in all; what counts is the difference between two times.
    pub fn absent_s(&self, now_s: f64) -> f64 {
        let Absence { before_s, since_s } = self.absence;
        before_s + since_s.map_or(0.0, |since_s| now_s - since_s)
    }

    /// After whatever may have begun or ended one.
    pub(super) fn look_for_absence(&mut self, now_s: f64) {
        // The first that is found will do: each client that has to wait for a server comes by here.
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
