//! Answers messages that reach no server: after an error of the proxy, or in a transaction that a
//! failover has aborted.

use flightmode_pooler::pending_replies::Requester;
use flightmode_wire::client::FromClient;
use flightmode_wire::frame::HEADER;
use flightmode_wire::server::{FromServer, TxStatus};

use crate::relay::{Phase, Relay};

impl Relay {
    /// Whether the next query is a ROLLBACK followed by more statements. It ends the aborted
    /// transaction and goes to a server, where the ROLLBACK does nothing.
    pub(super) fn try_leave_aborted(&mut self, tag: u8) -> bool {
        let first = self.source.whole_messages().next();
        let message = first.filter(|_| tag == b'Q');
        match message.map(|raw| FromClient::read(tag, &raw[HEADER..])) {
            Some(Ok(FromClient::Query(sql))) => self.session.try_leave_aborted(sql),
            _ => false,
        }
    }

    pub(super) fn answer_without_server(&mut self, raw: &[u8]) {
        let Ok(message) = FromClient::read(raw[0], &raw[5..]) else {
            return self.disconnect("08P01", "malformed message");
        };
        let mut bytes = Vec::new();
        if message == FromClient::Terminate {
            self.on_terminate();
        } else if !matches!(self.phase, Phase::Skipping) {
            if self.session.answer_while_aborted(&message, &mut bytes) {
                self.on_prepared_without_server(&message, raw);
            }
            self.send_own_answer(&bytes);
            if !self.session.is_aborted() {
                self.at.activity.end_uncounted(TxStatus::Idle, self.shard.now_s());
            }
        } else if message == FromClient::Sync {
            self.phase = Phase::Idle;
            self.track_in_session(&message, raw, Requester::Local);
            let Some(status) = self.session.end_unserved_request(self.awaits_error()) else {
                return self.disconnect("57P03", "the statement was refused, so no transaction was started");
            };
            FromServer::ReadyForQuery(status).write(&mut bytes);
            self.send_own_answer(&bytes);
        } else {
            self.session.on_unserved_message(&message);
        }
    }
}
