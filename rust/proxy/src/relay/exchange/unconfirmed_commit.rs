//! Forwards a server's replies, but never reports an unconfirmed commit as a success.
//!
//! Only a server without the proxy's library lets a cancel request end a commit's wait.

use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::server::FromServer;

use crate::relay::{Relay, UnconfirmedCommit};

impl Relay {
    /// Forwards a reply to the client.
    ///
    /// The server's warning precedes the tag of the committing statement. If a group commits at its
    /// Sync, the tags are already sent, and the error follows them, as a constraint's error would.
    pub(super) fn forward_reply(&mut self, message: &FromServer, bytes: &[u8]) {
        let is_ready = matches!(message, FromServer::ReadyForQuery(_));
        let is_news = matches!(
            message,
            FromServer::Notice(_) | FromServer::ParameterStatus { .. } | FromServer::Notification { .. }
        );
        let unconfirmed = self.unconfirmed_state();
        if unconfirmed == UnconfirmedCommit::Told && !is_ready && !is_news {
            return;
        }
        let is_tag = matches!(message, FromServer::CommandComplete(_));
        if unconfirmed == UnconfirmedCommit::Noted && (is_tag || is_ready) {
            self.set_unconfirmed(UnconfirmedCommit::Told);
            self.send_own_answer(&write_unconfirmed_error());
        } else if !is_ready {
            if let FromServer::Error(report) = message {
                self.count_error(report);
            }
            self.to_client.extend_from_slice(bytes);
        }
        if is_ready {
            self.set_unconfirmed(UnconfirmedCommit::No);
            self.to_client.extend_from_slice(bytes);
            self.reset_retries();
        }
    }

    pub(super) fn unconfirmed_state(&self) -> UnconfirmedCommit {
        let held = self.phase.server();
        held.map_or(UnconfirmedCommit::No, |held| held.unconfirmed)
    }

    pub(super) fn set_unconfirmed(&mut self, unconfirmed: UnconfirmedCommit) {
        if let Some(held) = self.phase.server_mut() {
            held.unconfirmed = unconfirmed;
        }
    }
}

/// The error for a commit that a failover could lose.
fn write_unconfirmed_error() -> Vec<u8> {
    let words = "committed locally, but no standby has confirmed it: the commit may be lost";
    let mut told = Vec::new();
    ErrorFields::new("ERROR", "08007", words)
        .with_field(b'H', "Check if the change was applied before you retry.")
        .write_error(&mut told);
    told
}
