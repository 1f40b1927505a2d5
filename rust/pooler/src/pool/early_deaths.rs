//! Slows down logins when servers die before they have served a statement.
//!
//! The cause may be the node, or the settings of the client that got the server. If the same client
//! also had the previous such server, the client is the likelier cause. Then only that client
//! pauses.

use super::{Act, ClientId, Pool, ServerId, State};

/// The client that had the last such server.
#[derive(Clone, Copy, Debug)]
pub(super) struct Suspect {
    client: ClientId,
    /// The client gets no server before this time.
    rests_until_s: Option<f64>,
}

impl Pool {
    /// Like `closed`, for a server that has not served. Adds a pause, or a thousand logins a second
    /// could fail in the same way.
    pub fn closed_unused(&mut self, server: ServerId, now_s: f64) -> Vec<Act> {
        if let Some(found) = self.servers.get(&server) {
            let until_s = now_s + self.limits.retry_s;
            let client = match found.state {
                State::Busy(client) => Some(client),
                _ => None,
            };
            if client.is_none() || client != self.suspect.map(|suspect| suspect.client) {
                self.retry_at_s.insert(found.node, until_s);
            }
            self.suspect = client.map(|client| Suspect {
                client,
                rests_until_s: Some(until_s),
            });
        }
        self.closed(server, now_s)
    }

    pub(super) fn rests(&self, client: ClientId) -> bool {
        let is = |suspect: Suspect| suspect.client == client && suspect.rests_until_s.is_some();
        self.suspect.is_some_and(is)
    }

    pub(super) fn rests_until_s(&self) -> Option<f64> {
        self.suspect?.rests_until_s
    }

    /// Ends the client's pause when it is over.
    pub(super) fn end_rest(&mut self, now_s: f64, acts: &mut Vec<Act>) {
        if self.rests_until_s().is_none_or(|until_s| now_s < until_s) {
            return;
        }
        if let Some(suspect) = &mut self.suspect {
            suspect.rests_until_s = None;
        }
        self.serve(acts);
    }
}
