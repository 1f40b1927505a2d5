//! What looks like a read may have written all the same: by a view, an operator, or a function of the
//! user's own that has the name of a known one.
//!
//! So it runs again where it can't write.  If it wants to, it may have done so at the server that was
//! lost, and its client is told of the doubt.

use super::{Session, Step};
use crate::statement::Said;
use crate::transaction::Effect;

/// How what has only read, by its text, may run again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Again {
    /// As it was: nothing of it can have been committed.
    Same,
    /// At a server that does not write.
    Reading,
    /// Not at all: something in it needs the right to write, or gives it back.
    Never,
}

/// Whether it sets whether transactions may write.
fn gives_right(said: &Said) -> bool {
    match said {
        Said::Set { name, .. } | Said::SetLocal { name, .. } => {
            name == b"default_transaction_read_only"
        }
        _ => false,
    }
}

impl Session {
    /// Whether what looks like a read, and has not to run again, may have been committed: its rows come
    /// before that, so nobody knows.
    pub(super) fn may_have_written(&self) -> bool {
        // Nothing is committed before the end of a text or group.
        self.unit.effect() == Effect::LooksRead && self.flow.ready_owed() > 0
    }

    /// For what is under way now.
    pub(super) fn again(&self) -> Again {
        // Nothing is committed before the end of a text or group.
        if self.unit.effect() != Effect::LooksRead || self.flow.ready_owed() == 0 {
            return Again::Same;
        }
        // Whether it goes on in a transaction, or in a group, that may want to write; has the right
        // to write given back; or asks whether it has it.
        let mut needs_right = self.flow.is_in_group();
        let (mut is_open, mut is_alone) = (false, false);
        // One that fails skips the rest of its text, and not what was sent behind that.
        let is_one_text = self.flow.ready_owed() == 1;
        let all = self.running.iter().flat_map(|running| {
            let all = running.left().iter().enumerate();
            all.map(|(at, one)| (at == 0 && running.step == Step::Query, one))
        });
        for (is_first, one) in all {
            match &one.said {
                Said::Begin => {
                    is_open = is_one_text || (is_first && one.effect == Effect::ReadOnly);
                    needs_right = true;
                }
                Said::Rollback => is_open = false,
                Said::ResetAll | Said::DiscardAll | Said::SetTransaction => needs_right = true,
                said @ (Said::Set { .. } | Said::SetLocal { .. } | Said::Sets(_)) => {
                    needs_right |= said.parts().iter().any(gives_right);
                }
                // SHOW.
                Said::Other if one.effect == Effect::ReadOnly => needs_right = true,
                _ => is_alone |= !is_open && one.effect == Effect::LooksRead,
            }
        }
        match is_alone {
            false => Again::Same,
            true if needs_right => Again::Never,
            true => Again::Reading,
        }
    }
}
