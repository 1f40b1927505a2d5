//! Counts what a client got other than a success: an error, or no answer at all.

use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::frame::{HEADER, Peer, split_messages};

use super::{Phase, Relay};
use crate::activity::ClientState;
use crate::error_counts::{GAVE_UP, GIVES_UP_S, is_interactive_tool};

impl Relay {
    /// Counts an error that goes to the client. Its transaction is then no success.
    #[cold]
    pub(super) fn count_error(&self, report: &ErrorFields) {
        // Some tools give their name with SET, after the login.
        let name = self.session.settings().values().get(&b"application_name"[..]);
        self.at.activity.on_error();
        self.pool.counts.errors.borrow_mut().record(
            report.sqlstate().unwrap_or("XX000"),
            report.field(b'M').unwrap_or_default(),
            name.is_some_and(|name| is_interactive_tool(name)),
            self.shard.now_s(),
        );
    }

    /// Sends whole messages that the proxy has made, and counts the errors among them.
    pub(super) fn send_own_answer(&mut self, bytes: &[u8]) {
        self.to_client.extend_from_slice(bytes);
        for message in split_messages(Peer::Server, bytes).filter(|message| message[0] == b'E') {
            if let Ok(report) = ErrorFields::read(&message[HEADER..]) {
                self.count_error(&report);
            }
        }
    }

    /// Counts a client that hangs up after a long wait. It shows its user an error of its own.
    #[cold]
    pub(super) fn count_hangup(&self) {
        self.record_progress();
        let (activity, now_s) = (&self.at.activity, self.shard.now_s());
        let (waited_s, message) = match activity.state() {
            ClientState::Waiting => (activity.state_age_s(now_s), "the client gave up waiting for a server"),
            _ => (activity.unanswered_s(now_s), "the client gave up waiting for an answer"),
        };
        if waited_s > GIVES_UP_S && !self.phase.is_ending() {
            self.count_error(&ErrorFields::new("FATAL", GAVE_UP, message));
        }
    }

    /// Keeps a statement from counting as stalled while the server waits for the client: to read
    /// its result, to send the rows of a COPY, or to send the rest of its group.
    pub(super) fn record_progress(&self) {
        let (Phase::Serving(held), replies) = (&self.phase, self.session.replies()) else {
            return self.at.activity.on_progress(self.shard.now_s());
        };
        let awaits_rows = replies.is_in_copy_in() && held.server.is_flushed();
        if awaits_rows || replies.pending_count() == 0 || !self.is_flushed() {
            self.at.activity.on_progress(self.shard.now_s());
        } else if replies.is_in_copy_in() {
            self.at.activity.on_progress(self.heard_s);
        }
    }
}
