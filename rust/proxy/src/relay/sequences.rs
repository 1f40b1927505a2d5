//! Keeps `lastval()` and `currval()` from returning another client's value.
//!
//! These functions depend on the session, which clients share. If others have used the server
//! since, the client gets "not yet defined" (55000), as in a new session. Otherwise it might store
//! another client's id.
//!
//! Only the messages that are buffered when the server is granted are checked: see "What is not
//! done" in docs/development/proxy-pitfalls.md.

use flightmode_pooler::sequences::mentions_lastval_or_currval;
use flightmode_wire::client::FromClient;

use super::Relay;

impl Relay {
    /// Whether the newly granted server needs `DISCARD SEQUENCES`. `may_read_sequence` says whether
    /// the client's statement calls these functions, if that is already known.
    pub(super) fn needs_discard_sequences(&self, asks_value: Option<bool>) -> bool {
        self.phase
            .server()
            .is_some_and(|held| self.is_anothers(held.id, &held.server))
            && asks_value.unwrap_or_else(|| self.source.whole_messages().any(|raw| self.may_read_sequence(raw)))
    }

    fn may_read_sequence(&self, raw: &[u8]) -> bool {
        if raw[0] != b'B' {
            return matches!(raw[0], b'Q' | b'P') && mentions_lastval_or_currval(raw);
        }
        match FromClient::read(raw[0], &raw[5..]) {
            Ok(FromClient::Bind(bind)) if bind.statement.is_empty() => {
                self.statements.unnamed_parse().is_some_and(mentions_lastval_or_currval)
            }
            Ok(FromClient::Bind(bind)) => {
                let id = self.statements.find(bind.statement);
                id.is_some_and(|id| self.shard.catalog.borrow().may_read_sequence(id))
            }
            _ => false,
        }
    }
}
