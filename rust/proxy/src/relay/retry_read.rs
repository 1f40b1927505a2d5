//! What looks like a read, and may have been carried out at a server that was lost, runs again at one
//! that is kept from writing.
//!
//! Rule: such a server serves nobody after that.  To give it the right to write back would have to
//! work whatever happens meanwhile; a new one costs some milliseconds, and this is rare.

use flightmode_pooler::guc::Change;
use flightmode_pooler::pool::ServerId;
use flightmode_wire::report::Report;

use super::{Relay, Right};

const SETTING: &[u8] = b"default_transaction_read_only";

impl Relay {
    /// The setting that does it; from here on the server is to be closed and not given back.
    pub(super) fn keep_from_writing(&self, id: ServerId) -> Change {
        self.pool.machine.borrow_mut().close_after(id);
        (SETTING.to_vec(), Some(b"on".to_vec()))
    }

    /// Whether the server that is held is one of those.
    pub fn only_reads(&self) -> bool {
        self.phase
            .held()
            .is_some_and(|held| held.right == Right::OnlyReads)
    }

    /// Whether what the client says next has to wait for the end of what runs again.  If that is
    /// over, the next one gets a server of its own.
    pub fn waits_for_reread(&mut self) -> bool {
        if !self.only_reads() || self.source.has_again() {
            return false;
        }
        let runs = !self.session.flow().is_free() || self.source.is_inside();
        if !runs && self.session.pins().next().is_some() {
            // Such as a LISTEN: it has to hear that this is gone.
            self.on_server_gone(true);
        } else if !runs {
            self.was_held_s = 0.0;
            self.check_in();
        }
        runs || self.phase.is_ending()
    }

    /// The client has not asked for this setting, and its next server has another.
    pub fn is_of_rereading(&self, name: &[u8]) -> bool {
        name == SETTING && self.only_reads()
    }

    /// It wants to write: it may have done so before.
    pub fn is_found_to_write(&self, report: &Report) -> bool {
        self.only_reads() && report.sqlstate() == Some("25006")
    }
}
