//! Keeps `lastval()` and `currval()` from returning another client's value.
//!
//! These functions depend on the session, which clients share. If others have used the server
//! since, the client gets "not yet defined" (55000), as in a new session. Otherwise it might store
//! another client's id.
//!
//! Only the messages that are buffered when the server is granted are checked: see "What is not
//! done" in docs/development/proxy-pitfalls.md.

use flightmode_pooler::sequences::names_value;
use flightmode_wire::client::FromClient;

use super::{Held, Relay};

impl Relay {
    /// Whether the newly granted server needs `DISCARD SEQUENCES`. `asks_value` says whether the
    /// client's statement calls these functions, if that is already known.
    pub(super) fn asks_for_anothers_value(&self, asks_value: Option<bool>) -> bool {
        let is_anothers = |held: &Held| {
            let last = held.server.last_client;
            last.is_some() && (last, Some(held.id)) != (Some(self.id), self.last_server)
        };
        self.phase.held().is_some_and(is_anothers)
            && asks_value
                .unwrap_or_else(|| self.source.messages().any(|raw| self.asks_for_value(raw)))
    }

    fn asks_for_value(&self, raw: &[u8]) -> bool {
        if raw[0] != b'B' {
            return matches!(raw[0], b'Q' | b'P') && names_value(raw);
        }
        match FromClient::read(raw[0], &raw[5..]) {
            Ok(FromClient::Bind(bind)) if bind.statement.is_empty() => {
                self.statements.unnamed().is_some_and(names_value)
            }
            Ok(FromClient::Bind(bind)) => {
                let id = self.statements.find(bind.statement);
                id.is_some_and(|id| self.hub.catalog.borrow().asks_value(id))
            }
            _ => false,
        }
    }
}
