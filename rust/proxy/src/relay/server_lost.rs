//! Handles the loss of a client's server: reruns the request, or sends the client an error.

use flightmode_pooler::session::{LossAction, Session};
use flightmode_pooler::transaction::RerunBudget;
use flightmode_wire::error_fields::ErrorFields;

use super::{MOST_RERUNS, Relay};

impl Relay {
    /// Handles a lost server. `found`: the relay has noticed it first, so the pool must be told.
    pub fn on_server_gone(&mut self, found: bool) {
        self.lose_server(found, Session::on_server_lost);
    }

    /// Like `on_server_gone`. `meaning` decides what the loss means for the session.
    pub fn lose_server(&mut self, found: bool, meaning: impl FnOnce(&mut Session, &mut RerunBudget) -> LossAction) {
        let only_reads = self.is_read_only_rerun();
        if let Some(in_message) = self.discard_server(found) {
            self.apply_loss_action(in_message, only_reads, meaning);
        }
    }

    /// Carries out the session's verdict. `in_message`: the client has received only part of a
    /// message.
    pub(super) fn apply_loss_action(
        &mut self,
        in_message: bool,
        only_reads: bool,
        meaning: impl FnOnce(&mut Session, &mut RerunBudget) -> LossAction,
    ) {
        let lost = meaning(&mut self.session, &mut self.shard.budget.borrow_mut());
        let is_read = only_reads || matches!(lost, LossAction::ReadAgain(_));
        match lost {
            // The client would read any further bytes as the rest of that message.
            _ if in_message => {
                let words = "the server was lost in the middle of its answer";
                self.count_error(&ErrorFields::new("FATAL", "08006", words));
                self.end_session();
            }
            LossAction::Nothing => (),
            LossAction::RunAgain(messages) | LossAction::ReadAgain(messages) => {
                let is_enough = self.reruns >= MOST_RERUNS && !messages.is_empty();
                self.reruns += u32::from(!messages.is_empty());
                self.source.queue_rerun(messages, is_read);
                if is_enough {
                    self.fail_request(
                        "08006",
                        "every server that ran the statement was lost before it answered",
                    );
                }
            }
            LossAction::Tell(bytes) => {
                self.reset_retries();
                self.send_own_answer(&bytes);
            }
            LossAction::End(bytes) => {
                self.send_own_answer(&bytes);
                self.end_session();
            }
        }
        self.at
            .activity
            .end_uncounted(self.session.replies().tx_status(), self.shard.now_s());
    }

    /// Closes the server, and forgets what was in flight there. Returns whether the client has a
    /// partial message, or `None` if it had no server.
    pub fn discard_server(&mut self, found: bool) -> Option<bool> {
        let held = self.phase.take_server()?;
        let (is_unused, in_message) = (held.is_in_setup(), held.is_mid_message());
        drop(held.server);
        self.forget_in_flight();
        match (found, is_unused) {
            (true, true) => self.pool.remove_lost_unused(&self.shard, held.id),
            (true, false) => self.pool.remove_lost(&self.shard, held.id),
            (false, _) => (),
        }
        Some(in_message)
    }

    pub(super) fn forget_in_flight(&mut self) {
        self.at.detach_server();
        self.statements.on_server_lost(&self.shard);
        self.source.discard_row();
        if let Some(subscriber) = &mut self.subscriber {
            subscriber.on_server_lost();
        }
    }
}
