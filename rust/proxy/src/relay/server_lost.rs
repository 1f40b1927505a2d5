//! Handles the loss of a client's server: reruns the request, or sends the client an error.

use flightmode_pooler::session::{Lost, Session};
use flightmode_pooler::transaction::Ledger;
use flightmode_wire::report::Report;

use super::{Relay, MOST_RERUNS};

impl Relay {
    /// Handles a lost server. `found`: the relay has noticed it first, so the pool must be told.
    pub fn on_server_gone(&mut self, found: bool) {
        self.lose_server(found, Session::on_server_lost);
    }

    /// Like `on_server_gone`. `meaning` decides what the loss means for the session.
    pub fn lose_server(&mut self, found: bool, meaning: fn(&mut Session, &mut Ledger) -> Lost) {
        let only_reads = self.only_reads();
        if let Some(in_message) = self.forget_server(found) {
            self.on_lost(in_message, only_reads, meaning);
        }
    }

    /// Carries out the session's verdict. `in_message`: the client has received only part of a
    /// message.
    pub(super) fn on_lost(
        &mut self,
        in_message: bool,
        only_reads: bool,
        meaning: fn(&mut Session, &mut Ledger) -> Lost,
    ) {
        let lost = meaning(&mut self.session, &mut self.hub.ledger.borrow_mut());
        let is_read = only_reads || matches!(lost, Lost::ReadAgain(_));
        match lost {
            // The client would read any further bytes as the rest of that message.
            _ if in_message => {
                let words = "the server was lost in the middle of its answer";
                self.count_error(&Report::new("FATAL", "08006", words));
                self.end();
            }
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
                self.answer(&bytes);
            }
            Lost::End(bytes) => {
                self.answer(&bytes);
                self.end();
            }
        }
        self.at
            .pace
            .on_over(self.session.flow().status(), self.hub.now_s());
    }

    /// Closes the server, and forgets what was in flight there. Returns whether the client has a
    /// partial message, or `None` if it had no server.
    pub fn forget_server(&mut self, found: bool) -> Option<bool> {
        let held = self.phase.take_held()?;
        let (is_unused, in_message) = (held.is_settling(), held.has_part());
        drop(held.server);
        self.forget_in_flight();
        match (found, is_unused) {
            (true, true) => self.pool.lost_unused(&self.hub, held.id),
            (true, false) => self.pool.lost(&self.hub, held.id),
            (false, _) => (),
        }
        Some(in_message)
    }

    pub(super) fn forget_in_flight(&mut self) {
        self.at.on_parted();
        self.statements.on_server_lost(&self.hub);
        self.source.forget_part();
        if let Some(hearing) = &mut self.hearing {
            hearing.on_server_lost();
        }
    }
}
