//! A session's LISTEN state. A client listens through the pool's shared listener, or on its own
//! server.

use super::{Mode, Pin, Session};
use crate::listen_client::{Channel, Listening};

impl Session {
    /// The client's channels on the shared listener. `None` if it has none, and no LISTEN is in
    /// flight.
    pub fn listening(&self) -> Option<&Listening> {
        self.listening.as_deref()
    }

    /// Takes the channels of new LISTEN statements. The caller MUST NOT send them to the server
    /// before the shared listener has the channels, or before it has called `listens_itself`.
    pub fn take_asked(&mut self) -> Vec<Channel> {
        let listening = self.listening.as_mut();
        listening.map_or_else(Vec::new, |listening| listening.take_asked())
    }

    /// Pins the client so that it listens on its own server, because the shared listener can't
    /// serve it.
    pub fn listens_itself(&mut self) {
        self.pins.insert(Pin::Listen);
    }

    /// Whether the client's own server may be listening, possibly through SQL that the proxy could
    /// not read. Then its notifications are forwarded too.
    pub fn may_listen_itself(&self) -> bool {
        let listens = |pin: Pin| matches!(pin, Pin::Listen | Pin::Unreadable);
        self.mode == Mode::Session || self.pins.iter().any(listens)
    }

    /// The client's encoding, as its server reports it.
    pub fn encoding(&self) -> Option<&[u8]> {
        let found = self.reported.get(&b"client_encoding"[..]);
        found.map(Vec::as_slice)
    }

    /// Whether, since the last call, a COMMIT was sent for a transaction that changes the channels.
    pub fn take_commits(&mut self) -> bool {
        let listening = self.listening.as_mut();
        listening.is_some_and(|listening| listening.take_commits())
    }

    /// Whether, since the last call, a statement was sent that notifies.
    pub fn take_notifies(&mut self) -> bool {
        let listening = self.listening.as_mut();
        listening.is_some_and(|listening| listening.take_notifies())
    }

    pub(super) fn on_listening(&mut self, change: impl FnOnce(&mut Listening)) {
        if let Some(listening) = &mut self.listening {
            change(listening);
        }
    }
}
