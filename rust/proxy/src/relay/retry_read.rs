//! Reruns an apparent read in read-only mode, because it may already have run on a lost server.
//!
//! The server of the rerun is closed afterwards. Restoring its write access would have to be
//! reliable in every case. A new server costs a few milliseconds, and this is rare.
//!
//! Read-only mode does not stop a foreign table or dblink. So the library guards each rerun.

use flightmode_pooler::guc::SettingChange;
use flightmode_pooler::pool::ServerId;
use flightmode_pooler::replay::effects::{GUARD, count_guarded_requests};
use flightmode_pooler::replay::reason::NoReplayReason;
use flightmode_wire::error_fields::ErrorFields;

use super::{AccessMode, Relay};
use crate::replay_state::ReplayOutcome;
use crate::server::ServerConn;

const SETTING: &[u8] = b"default_transaction_read_only";
/// More requests than any rerun has.
const UNTIL_CLOSED: &[u8] = b"1000000";

impl Relay {
    /// Marks the server to be closed after use, and returns the setting that makes it read-only.
    pub(super) fn make_read_only(&self, id: ServerId) -> SettingChange {
        self.pool.machine.borrow_mut().close_at_checkin(id);
        (SETTING.to_vec(), Some(b"on".to_vec()))
    }

    /// Whether a read waits for its rerun, and must not act outside the database again.
    pub(super) fn rerun_needs_guard(&self) -> bool {
        self.source.is_rerun_read_only() || (self.read_may_have_acted && self.source.has_rerun())
    }

    /// The setting that makes the library guard each request of the rerun, if it needs that. The guard
    /// counts requests, so it must be the last thing that the proxy sends of its own.
    pub(super) fn build_guard(&self, server: &ServerConn) -> Option<SettingChange> {
        if !self.rerun_needs_guard() || server.library.is_none() {
            return None;
        }
        let requests = if self.source.is_rerun_read_only() {
            UNTIL_CLOSED.to_vec()
        } else {
            count_guarded_requests(self.source.rerun_tags())
        };
        Some((GUARD.to_vec(), Some(requests)))
    }

    /// Fails a rerun that no library can guard.
    pub(super) fn refuse_rerun(&mut self) {
        (self.pool.replay).record(ReplayOutcome::Unknown, Some(NoReplayReason::Effects), 1);
        self.check_in();
        let words = "the server was lost, and the statement may have had effects outside the database";
        self.fail_request("08007", words);
    }

    /// Whether the client's server is read-only for a rerun.
    pub fn is_read_only_rerun(&self) -> bool {
        self.phase
            .server()
            .is_some_and(|held| held.right == AccessMode::OnlyReads)
    }

    /// Whether the client's next message must wait for the rerun. Gives the server up when the
    /// rerun is over.
    pub fn waits_for_reread(&mut self) -> bool {
        if !self.is_read_only_rerun() || self.source.has_rerun() {
            return false;
        }
        let runs = !self.session.replies().can_release_server() || self.source.is_mid_message();
        if !runs && self.session.pins().next().is_some() {
            // The rerun has pinned the client, for example by LISTEN. It must learn that this state
            // is lost.
            self.on_server_gone(true);
        } else if !runs {
            self.was_held_s = 0.0;
            self.check_in();
        }
        runs || self.phase.is_ending()
    }

    /// Whether this parameter is the rerun's own setting, which the client must not see.
    pub fn is_rerun_setting(&self, name: &[u8]) -> bool {
        name == SETTING && self.is_read_only_rerun()
    }

    /// Whether the rerun has tried to write. Then the first run may have written.
    pub fn has_rerun_written(&self, report: &ErrorFields) -> bool {
        self.is_read_only_rerun() && report.sqlstate() == Some("25006")
    }
}
