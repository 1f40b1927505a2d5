//! A session's LISTEN state. A client listens through the pool's shared listener, or on its own
//! server.

use super::{Pin, ReleaseMode, Session};
use crate::listen_client::{Channel, ListenState};

impl Session {
    /// The client's channels on the shared listener. `None` if it has none, and no LISTEN is in
    /// flight.
    pub fn listen_state(&self) -> Option<&ListenState> {
        self.listening.as_deref()
    }

    /// Takes the channels of new LISTEN statements. The caller MUST NOT send them to the server
    /// before the shared listener has the channels, or before it has called `pin_for_listen`.
    pub fn take_new_channels(&mut self) -> Vec<Channel> {
        let listening = self.listening.as_mut();
        listening.map_or_else(Vec::new, |listening| listening.take_new_channels())
    }

    /// Pins the client so that it listens on its own server, because the shared listener can't
    /// serve it.
    pub fn pin_for_listen(&mut self) {
        self.pins.insert(Pin::Listen);
    }

    /// Whether the client's own server may be listening, possibly through SQL that the proxy could
    /// not read. Then its notifications are forwarded too.
    pub fn may_listen_on_server(&self) -> bool {
        let listens = |pin: Pin| matches!(pin, Pin::Listen | Pin::Unreadable);
        self.mode == ReleaseMode::Session || self.pins.iter().any(listens)
    }

    /// The client's encoding, as its server reports it.
    pub fn client_encoding(&self) -> Option<&[u8]> {
        let found = self.reported.get(&b"client_encoding"[..]);
        found.map(Vec::as_slice)
    }

    /// Whether, since the last call, a COMMIT was sent for a transaction that changes the channels.
    pub fn take_commit_sent(&mut self) -> bool {
        let listening = self.listening.as_mut();
        listening.is_some_and(|listening| listening.take_commit_sent())
    }

    /// Whether, since the last call, a statement was sent that notifies.
    pub fn take_notify_sent(&mut self) -> bool {
        let listening = self.listening.as_mut();
        listening.is_some_and(|listening| listening.take_notify_sent())
    }

    pub(super) fn update_listen_state(&mut self, change: impl FnOnce(&mut ListenState)) {
        if let Some(listening) = &mut self.listening {
            change(listening);
        }
    }
}
