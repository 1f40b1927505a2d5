//! Fails the statements of a client whose server lacks one of its settings (see
//! `Session::needs_refused_setting`).
//!
//! The server gets SQL that it can't parse instead. So it aborts the transaction and skips the rest
//! of the group by itself, and the proxy only replaces the error.

use bytes::BytesMut;
use flightmode_pooler::pending_replies::Requester;
use flightmode_wire::client::{FromClient, Parse};
use flightmode_wire::frame::HEADER;

use crate::relay::Relay;

/// The server's log shows this text.
const FAILS: &[u8] = b"flightmode refuses a statement: a setting of its client is not restored";

impl Relay {
    /// Whether the next message must stay away from the server, for now or for good.
    pub(super) fn is_blocked_by_settings(&mut self, tag: u8, raw: &mut BytesMut) -> bool {
        let replies = self.session.replies();
        if replies.is_skipping() || !matches!(tag, b'Q' | b'P' | b'B' | b'E' | b'F') {
            return false;
        }
        if replies.is_running() {
            // What is running may replace the setting, or bring it back.
            self.send_flush();
            return true;
        }
        let in_group = replies.is_in_group();
        let Some(next) = self.source.whole_messages().next() else {
            return false;
        };
        let (length, message) = (next.len(), FromClient::read(tag, &next[HEADER..]));
        if !message.is_ok_and(|message| self.session.needs_refused_setting(&message)) {
            return false;
        }
        if matches!(tag, b'Q' | b'F') {
            let (instead, mut bytes) = (FromClient::Query(FAILS), Vec::new());
            instead.write(&mut bytes);
            self.take_message(length, raw);
            self.statements.on_query_sent(in_group);
            self.track_in_session(&instead, raw, Requester::Clients);
            self.send_to_server(&bytes);
        } else {
            // After the error, the client's message is skipped with the rest of its group.
            self.statements.on_own_parse_sent(None);
            self.send_own_message(&FromClient::Parse(Parse {
                name: b"",
                sql: FAILS,
                types: &[],
            }));
            self.send_flush();
        }
        true
    }
}
