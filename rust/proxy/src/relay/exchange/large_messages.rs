//! What is too long to be kept as a whole goes on in parts: rows, of a COPY or of an answer.

use flightmode_pooler::pending_replies::Whose;
use flightmode_wire::client::FromClient;
use flightmode_wire::report::Report;
use flightmode_wire::server::FromServer;

use crate::relay::Relay;

impl Relay {
    pub(super) fn take_long(&mut self) -> bool {
        let wanted = self.phase.held().is_some() && !self.session.is_in_aftermath();
        let bytes = self.source.take_long(wanted);
        if let (true, Some(held)) = (wanted, self.phase.held_mut()) {
            let mut ledger = self.hub.ledger.borrow_mut();
            let row = FromClient::CopyData(&[]);
            self.session
                .on_message(&row, &[], Whose::Clients, &mut ledger);
            held.server.unsent.extend_from_slice(&bytes);
        }
        true
    }

    /// More of a long row; whether there was any.
    pub(super) fn take_part(&mut self) -> bool {
        let Some((bytes, wanted)) = self.source.take_part() else {
            return false;
        };
        if let (true, Some(held)) = (wanted, self.phase.held_mut()) {
            held.server.unsent.extend_from_slice(&bytes);
        }
        !bytes.is_empty()
    }

    pub(super) fn on_long_reply(&mut self, message: &FromServer, length: usize) {
        let heard = self
            .session
            .on_reply(message, &mut self.hub.ledger.borrow_mut());
        match (heard, self.phase.held_mut()) {
            (Ok(heard), Some(held)) => held.passing = Some((length, heard.reply.forward)),
            _ => self.on_nonsense("unexpected reply"),
        }
    }
}

/// What goes on in parts if it is long: nothing has to be read in it, and no step ends with it.
pub(super) fn long(tag: u8) -> Option<FromServer<'static>> {
    Some(match tag {
        b'D' => FromServer::DataRow(&[]),
        b'd' => FromServer::CopyData(&[]),
        b'V' => FromServer::FunctionCallResponse(&[]),
        b'N' => FromServer::Notice(Report::new("NOTICE", "00000", "")),
        _ => return None,
    })
}
