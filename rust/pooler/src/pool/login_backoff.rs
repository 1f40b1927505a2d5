//! Slows down logins when servers die before they have served a statement.
//!
//! The cause may be the node, or the settings of the client that got the server. If the same client
//! also had the previous such server, the client is the likelier cause. Then only that client
//! pauses.

use super::{ClientId, Pool, PoolAction, ServerId, ServerState};

/// The client that had the last such server.
#[derive(Clone, Copy, Debug)]
pub(super) struct BackoffClient {
    client: ClientId,
    /// The client gets no server before this time.
    rests_until_s: Option<f64>,
}

impl Pool {
    /// Like `on_closed`, for a server that has not served. Adds a pause, or a thousand logins a
    /// second could fail in the same way.
    pub fn on_closed_unused(&mut self, server: ServerId, now_s: f64) -> Vec<PoolAction> {
        if let Some(found) = self.servers.get(&server) {
            let until_s = now_s + self.limits.retry_s;
            let client = match found.state {
                ServerState::Busy(client) => Some(client),
                _ => None,
            };
            if client.is_none() || client != self.suspect.map(|suspect| suspect.client) {
                self.retry_at_s.insert(found.node, until_s);
            }
            self.suspect = client.map(|client| BackoffClient {
                client,
                rests_until_s: Some(until_s),
            });
        }
        self.on_closed(server, now_s)
    }

    pub(super) fn is_backing_off(&self, client: ClientId) -> bool {
        let is = |suspect: BackoffClient| suspect.client == client && suspect.rests_until_s.is_some();
        self.suspect.is_some_and(is)
    }

    pub(super) fn backoff_until_s(&self) -> Option<f64> {
        self.suspect?.rests_until_s
    }

    /// Ends the client's pause when it is over.
    pub(super) fn end_backoff(&mut self, now_s: f64, acts: &mut Vec<PoolAction>) {
        if self.backoff_until_s().is_none_or(|until_s| now_s < until_s) {
            return;
        }
        if let Some(suspect) = &mut self.suspect {
            suspect.rests_until_s = None;
        }
        self.serve_waiters(now_s, acts);
    }
}
