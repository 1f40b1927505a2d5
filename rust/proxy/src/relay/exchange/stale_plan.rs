//! Reruns a prepared statement whose cached plan has gone stale.

use flightmode_wire::error_fields::ErrorFields;

use crate::relay::Relay;

/// How many servers are tried before the client gets the error.
const MOST_STALE_PLANS: u32 = 20;

impl Relay {
    /// Handles a shared statement that was prepared before a table changed. Returns whether the
    /// request is rerun on another server. If not, the client gets the error.
    pub(super) fn on_stale_plan(&mut self) -> bool {
        self.pool.forget_prepared();
        let Some(held) = self.phase.server_mut() else {
            return false;
        };
        held.server.prepared.clear();
        self.pool.machine.borrow_mut().close_at_checkin(held.id);
        if self.stale_plans >= MOST_STALE_PLANS {
            return false;
        }
        let again = self.session.on_stale_plan(&mut self.shard.budget.borrow_mut());
        let Some(messages) = again else { return false };
        self.stale_plans += 1;
        let only_reads = self.is_read_only_rerun();
        self.discard_server(true);
        self.source.queue_rerun(messages, only_reads);
        true
    }
}

/// Whether this is "cached plan must not change result type", in any language.
pub(super) fn is_stale_plan(report: &ErrorFields) -> bool {
    report.sqlstate() == Some("0A000") && report.field(b'R') == Some(b"RevalidateCachedQuery")
}
