//! A server is lost: what is under way there, and what its client is told.

use flightmode_pooler::session::{Lost, Session};
use flightmode_pooler::transaction::Ledger;

use super::{Relay, MOST_RERUNS};

impl Relay {
    /// The server is gone.  `found`: we saw it first, and the pool has to hear of it.
    pub fn on_server_gone(&mut self, found: bool) {
        self.lose_server(found, Session::on_server_lost);
    }

    /// The same with what it means to the session.
    pub fn lose_server(&mut self, found: bool, meaning: fn(&mut Session, &mut Ledger) -> Lost) {
        let only_reads = self.only_reads();
        if let Some(in_message) = self.forget_server(found) {
            self.on_lost(in_message, only_reads, meaning);
        }
    }

    /// What the loss means to the client.  `in_message`: it has a part of one.
    pub(super) fn on_lost(
        &mut self,
        in_message: bool,
        only_reads: bool,
        meaning: fn(&mut Session, &mut Ledger) -> Lost,
    ) {
        let lost = meaning(&mut self.session, &mut self.hub.ledger.borrow_mut());
        let is_read = only_reads || matches!(lost, Lost::ReadAgain(_));
        match lost {
            // It has half a message: whatever came behind that would be taken for the rest.
            _ if in_message => self.end(),
            Lost::Nothing => (),
            Lost::RunAgain(messages) | Lost::ReadAgain(messages) => {
                let is_enough = self.reruns >= MOST_RERUNS && !messages.is_empty();
                self.reruns += u32::from(!messages.is_empty());
                self.source.again(messages, is_read);
                if is_enough {
                    self.fail(
                        "08006",
                        "every server that ran the statement was lost before it answered",
                    );
                }
            }
            Lost::Tell(bytes) => {
                self.on_told();
                self.to_client.extend_from_slice(&bytes);
            }
            Lost::End(bytes) => {
                self.to_client.extend_from_slice(&bytes);
                self.end();
            }
        }
        self.at
            .pace
            .on_over(self.session.flow().status(), self.hub.now_s());
    }

    /// Close it, and forget what was under way there.  Whether the client has half a message.
    pub fn forget_server(&mut self, found: bool) -> Option<bool> {
        let held = self.phase.take_held()?;
        let (is_unused, in_message) = (held.is_settling(), held.has_part());
        self.at.on_parted();
        drop(held.server);
        self.statements.on_server_lost(&self.hub);
        self.source.forget_part();
        if let Some(hearing) = &mut self.hearing {
            hearing.on_server_lost();
        }
        match (found, is_unused) {
            (true, true) => self.pool.lost_unused(&self.hub, held.id),
            (true, false) => self.pool.lost(&self.hub, held.id),
            (false, _) => (),
        }
        Some(in_message)
    }
}
