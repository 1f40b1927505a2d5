//! Decides how a read is rerun after its server is lost.
//!
//! A statement that looks like a read may still write: through a view, an operator, or a user's
//! function with a built-in function's name. So it is rerun read-only. If it then tries to write,
//! it may have done so on the lost server, and the client is told that the outcome is unknown.

use super::{Session, Step};
use crate::statement::Said;
use crate::transaction::Effect;

/// How statements that look like reads may be rerun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Again {
    /// Unchanged, because nothing can have been committed.
    Same,
    /// In read-only mode.
    Reading,
    /// Not at all: a statement needs write access, changes the read-only mode, or may show it.
    Never,
}

/// Whether the statement changes the read-only mode, or another mode of its transaction.
fn gives_right(said: &Said) -> bool {
    match said {
        Said::Set { name, .. } | Said::SetLocal { name, .. } => {
            name == b"default_transaction_read_only"
        }
        Said::SetConfig(calls) => calls.arguments().any(|(name, _)| {
            name == b"default_transaction_read_only" || name.starts_with(b"transaction_")
        }),
        _ => false,
    }
}

impl Session {
    /// Whether an apparent read may have committed a write. Rows are sent before the commit, so
    /// they don't tell.
    pub(super) fn may_have_written(&self) -> bool {
        // Nothing commits before the end of a query or group.
        self.unit.effect() == Effect::LooksRead && self.flow.ready_owed() > 0
    }

    /// How the statements in flight may be rerun.
    pub(super) fn again(&self) -> Again {
        // Nothing commits before the end of a query or group.
        if self.unit.effect() != Effect::LooksRead || self.flow.ready_owed() == 0 {
            return Again::Same;
        }
        // Read-only mode is unsuitable if the transaction or group continues and may write later,
        // or if a statement changes or shows that mode.
        let mut needs_right = self.flow.is_in_group();
        let (mut is_open, mut is_alone) = (false, false);
        // An error skips the rest of its own query, but not the pipelined queries after it.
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
                said @ (Said::Set { .. }
                | Said::SetLocal { .. }
                | Said::Sets(_)
                | Said::SetConfig(_)) => {
                    needs_right |= said.parts().iter().any(gives_right);
                }
                // This is SHOW.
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
