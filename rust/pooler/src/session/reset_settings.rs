//! Restores a client's startup settings after a RESET has set the server's defaults (see `guc`).

use super::Session;
use crate::guc::Change;
use crate::startup_parameters::is_as;
use crate::statement::set_config::Argument;
use crate::statement::{Said, Statement};

impl Session {
    /// The startup settings that must be applied again. Apply them between transactions, because a
    /// ROLLBACK would undo them.
    pub fn strays(&self) -> Vec<Change> {
        let is_there = |(name, value): &Change| {
            let value = value.as_deref();
            value.is_some_and(|value| is_as(&self.reported, name, value))
        };
        let mut changes = self.settings.strays();
        changes.retain(|stray| !is_there(stray));
        changes
    }

    /// Whether a statement in flight resets startup settings or removes prepared statements. Later
    /// messages must wait, because their meaning depends on its outcome.
    pub fn takes_back(&self) -> bool {
        let start = self.settings.start();
        let takes = |said: &Said| match said {
            Said::ResetAll => !start.is_empty(),
            Said::Set { name, value: None } => start.contains_key(name),
            Said::SetConfig(calls) => calls
                .arguments()
                .any(|(name, value)| *value == Argument::Null && start.contains_key(name)),
            _ => false,
        };
        let takes_settings = |statement: &Statement| statement.said.parts().iter().any(takes);
        self.takes_names() || self.left().any(takes_settings)
    }

    /// Whether a statement in flight removes prepared statements.
    pub fn takes_names(&self) -> bool {
        self.left()
            .any(|one| matches!(one.said, Said::DiscardAll | Said::Deallocate(_)))
    }

    /// The name that an Execute of this portal deallocates.
    pub fn deallocated_by(&self, portal: &[u8]) -> Option<&[u8]> {
        match &self.portals.get(portal)?.statements.first()?.said {
            Said::Deallocate(name) => name.as_deref(),
            _ => None,
        }
    }

    /// Forgets the strays, after they were applied again or the client got another server.
    pub fn on_put_back(&mut self) {
        self.settings.on_put_back();
    }
}
