//! Forwards long messages in parts instead of buffering them, such as the rows of a COPY or a
//! result.

use flightmode_pooler::pending_replies::Requester;
use flightmode_wire::client::FromClient;
use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::server::FromServer;

use crate::relay::Relay;

impl Relay {
    pub(super) fn forward_row_start(&mut self) -> bool {
        let wanted = self.phase.server().is_some() && !self.session.is_aborted();
        let bytes = self.source.take_row_start(wanted);
        if let (true, Some(held)) = (wanted, self.phase.server_mut()) {
            let mut budget = self.shard.budget.borrow_mut();
            let row = FromClient::CopyData(&[]);
            self.session
                .on_client_message(&row, &[], Requester::Clients, &mut budget);
            held.server.unsent.extend_from_slice(&bytes);
        }
        true
    }

    /// Forwards more of a long `CopyData`. Returns whether any bytes were available.
    pub(super) fn forward_row_part(&mut self) -> bool {
        let Some((bytes, wanted)) = self.source.take_row_part() else {
            return false;
        };
        if let (true, Some(held)) = (wanted, self.phase.server_mut()) {
            held.server.unsent.extend_from_slice(&bytes);
        }
        !bytes.is_empty()
    }

    pub(super) fn on_long_reply(&mut self, message: &FromServer, length: usize) {
        let heard = self.session.on_reply(message, &mut self.shard.budget.borrow_mut());
        match (heard, self.phase.server_mut()) {
            (Ok(heard), Some(held)) => held.passing = Some((length, heard.reply.forward)),
            _ => self.on_protocol_error("unexpected reply"),
        }
    }
}

/// An empty stand-in for a server's message that may be forwarded in parts. Such a message
/// completes no step, and the session can do without its content.
pub(super) fn placeholder_message(tag: u8) -> Option<FromServer<'static>> {
    Some(match tag {
        b'D' => FromServer::DataRow(&[]),
        b'd' => FromServer::CopyData(&[]),
        b'V' => FromServer::FunctionCallResponse(&[]),
        b'N' => FromServer::Notice(ErrorFields::new("NOTICE", "00000", "")),
        _ => return None,
    })
}
