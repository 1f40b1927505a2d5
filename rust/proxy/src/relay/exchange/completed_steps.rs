//! Updates the prepared statements after a request has completed or was skipped, and sends the
//! proxy's own replies that waited for it.

use flightmode_pooler::pending_replies::{ReplyAction, RequestKind, SkippedSteps};
use flightmode_pooler::prepared::StatementId;
use flightmode_wire::server::FromServer;

use crate::relay::{Relay, UnconfirmedCommit};

impl Relay {
    pub(super) fn on_steps_done(&mut self, reply: &ReplyAction) {
        match reply.done {
            Some(RequestKind::Parse | RequestKind::Close) if reply.forward => {
                self.statements.on_parse_or_close_done(&self.shard);
            }
            Some(RequestKind::Parse) => self.statements.on_own_parse_done(),
            Some(RequestKind::Query) if reply.forward => self.statements.on_query_done(false),
            _ => (),
        }
        if let Some(failed) = &reply.failed {
            self.on_steps_skipped(failed);
        }
        if !reply.then.is_empty() {
            self.send_local_replies(&reply.then);
        }
        let in_doubt = reply.failed.as_ref().is_some_and(|failed| failed.in_doubt);
        if let (true, Some(held)) = (in_doubt, self.phase.server()) {
            self.pool.machine.borrow_mut().close_at_checkin(held.id);
        }
    }

    fn on_steps_skipped(&mut self, failed: &SkippedSteps) {
        let may_lack_unnamed = self.statements.has_pending() || !failed.dropped_ours.is_empty();
        for (behind, step) in failed.dropped.iter().enumerate() {
            if matches!(step, RequestKind::Parse | RequestKind::Close) {
                let failed = self.statements.on_parse_or_close_failed(behind == 0, &self.shard);
                self.forget_failed_parse(failed);
            } else if *step == RequestKind::Query {
                self.statements.on_query_done(true);
            }
        }
        let ours = failed.dropped_ours.iter();
        for step in ours {
            match step {
                RequestKind::Parse => {
                    let failed = self.statements.on_own_parse_failed();
                    self.forget_failed_parse(failed);
                }
                RequestKind::Close => self.on_close_skipped(),
                _ => (),
            }
        }
        if let Some(held) = self.phase.server_mut() {
            // The unnamed statement may be another client's: its replacement was skipped.
            // Otherwise only the server knows it, while a later group may still skip its Parse.
            held.has_unnamed &= !may_lack_unnamed;
            if held.server.prepared.may_keep_placeholder(failed) {
                self.pool.machine.borrow_mut().close_at_checkin(held.id);
            }
        }
    }

    /// Sends the proxy's own replies, now that the replies before them have been sent.
    fn send_local_replies(&mut self, steps: &[RequestKind]) {
        let mut bytes = Vec::new();
        let is_told = self.unconfirmed_state() == UnconfirmedCommit::Told;
        for step in steps {
            match step {
                RequestKind::Parse | RequestKind::Close => {
                    self.statements.on_parse_or_close_done(&self.shard);
                    match step {
                        _ if is_told => (),
                        RequestKind::Parse => FromServer::ParseComplete.write(&mut bytes),
                        _ => FromServer::CloseComplete.write(&mut bytes),
                    }
                }
                _ => {
                    FromServer::ReadyForQuery(self.session.replies().tx_status()).write(&mut bytes);
                }
            }
        }
        self.to_client.extend_from_slice(&bytes);
    }

    /// The server kept a statement that it was told to close, and the proxy has forgotten it.
    fn on_close_skipped(&mut self) {
        if let Some(held) = self.phase.server_mut()
            && held.server.prepared.on_close_skipped()
        {
            self.pool.machine.borrow_mut().close_at_checkin(held.id);
        }
    }

    pub(super) fn forget_failed_parse(&mut self, failed: Option<StatementId>) {
        if let (Some(id), Some(held)) = (failed, self.phase.server_mut()) {
            held.server.prepared.on_parse_failed(id);
        }
    }
}
