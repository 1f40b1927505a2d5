//! Notices a client that has left while the proxy does not read its socket.
//!
//! Its messages then wait behind a slow request, which would keep its server for ever.

use std::future::Future;
use std::task::Context;
use std::time::Duration;

use flightmode_pooler::hold::ClientActivity;

use super::disconnect::LAST_WORDS;
use super::{HeldServer, Relay, Timer, WakeReason, has_hung_up, start_timer};

/// The time for each request that may write. A short lock or a slow standby must not drop the
/// writes that wait behind it.
pub(super) const WRITE_WITHIN: Duration = Duration::from_secs(5);

/// When to look at the client's socket.
pub(super) struct HangupCheck {
    timer: Timer,
    is_for_reads: bool,
}

impl Relay {
    pub(super) fn poll_hangup(&mut self, reads_client: bool, cx: &mut Context) -> Option<WakeReason> {
        if reads_client || self.phase.server().is_none_or(HeldServer::is_in_setup) {
            self.hangup_check = None;
            return None;
        }
        let is_for_reads = matches!(self.session.activity(), ClientActivity::Read { .. });
        self.hangup_check.take_if(|check| check.is_for_reads != is_for_reads);
        loop {
            let check = self.hangup_check.get_or_insert_with(|| HangupCheck {
                timer: start_timer(if is_for_reads { LAST_WORDS } else { WRITE_WITHIN }),
                is_for_reads,
            });
            if check.timer.as_mut().poll(cx).is_pending() {
                return None;
            }
            self.hangup_check = None;
            if (is_for_reads && self.source.has_terminate()) || self.stream.socket().is_some_and(has_hung_up) {
                return Some(WakeReason::ClientGone);
            }
        }
    }

    /// Gives the next write its own time. Reads in a row share theirs.
    pub(super) fn restart_hangup_check(&mut self) {
        self.hangup_check.take_if(|check| !check.is_for_reads);
    }
}
