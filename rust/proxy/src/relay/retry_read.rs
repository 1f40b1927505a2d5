//! Reruns an apparent read in read-only mode, because it may already have run on a lost server.
//!
//! The server of the rerun is closed afterwards. Restoring its write access would have to be
//! reliable in every case. A new server costs a few milliseconds, and this is rare.

use flightmode_pooler::guc::Change;
use flightmode_pooler::pool::ServerId;
use flightmode_wire::report::Report;

use super::{Relay, Right};

const SETTING: &[u8] = b"default_transaction_read_only";

impl Relay {
    /// Marks the server to be closed after use, and returns the setting that makes it read-only.
    pub(super) fn keep_from_writing(&self, id: ServerId) -> Change {
        self.pool.machine.borrow_mut().close_after(id);
        (SETTING.to_vec(), Some(b"on".to_vec()))
    }

    /// Whether the client's server is read-only for a rerun.
    pub fn only_reads(&self) -> bool {
        self.phase
            .held()
            .is_some_and(|held| held.right == Right::OnlyReads)
    }

    /// Whether the client's next message must wait for the rerun. Gives the server up when the
    /// rerun is over.
    pub fn waits_for_reread(&mut self) -> bool {
        if !self.only_reads() || self.source.has_again() {
            return false;
        }
        let runs = !self.session.flow().is_free() || self.source.is_inside();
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
    pub fn is_of_rereading(&self, name: &[u8]) -> bool {
        name == SETTING && self.only_reads()
    }

    /// Whether the rerun has tried to write. Then the first run may have written.
    pub fn is_found_to_write(&self, report: &Report) -> bool {
        self.only_reads() && report.sqlstate() == Some("25006")
    }
}
