//! Holds the start of an answer back until its end has come (see `pooler::replay::commit`).
//!
//! That serves reads too. A server that is stopped sends what it has buffered with its FATAL error.
//! Once a client has seen that, its read can't run again.

use flightmode_pooler::replay::commit::{HeldAnswer, MOST_HELD, SERVER_BUFFER, scan_answer};

use crate::relay::Relay;

impl Relay {
    /// How many bytes at the end of the server's output the session must not see yet.
    pub(super) fn hold_answer(&mut self) -> usize {
        let is_round = self.phase.has_round();
        let Some(held) = self.phase.server_mut().filter(|held| held.flushed_replies == 0) else {
            return 0;
        };
        let (unread, from) = (&mut held.server.unread, held.passing.map_or(0, |(left, _)| left));
        if from >= unread.len() || matches!(unread[..], [.., b'Z', 0, 0, 0, 5, _]) {
            return 0;
        }
        let requests = self.session.replies().pending_ready_count() + usize::from(is_round);
        let committing = held.server.recorder.as_mut().filter(|one| one.commit.is_some());
        let most = if committing.is_some() { MOST_HELD } else { SERVER_BUFFER };
        match scan_answer(unread, from, requests, most) {
            HeldAnswer::From(at) => unread.len() - at,
            HeldAnswer::Void(range) => {
                let (error, void) = (unread.split_off(range.end), unread.split_off(range.start));
                unread.extend_from_slice(&error);
                if let Some(recorder) = committing {
                    recorder.held = void;
                }
                0
            }
        }
    }
}
