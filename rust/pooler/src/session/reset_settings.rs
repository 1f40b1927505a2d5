//! Restores a client's startup settings after a RESET has set the server's defaults (see `guc`).

use super::Session;
use crate::guc::SettingChange;
use crate::startup_parameters::is_reported_as;
use crate::statement::set_config::Argument;
use crate::statement::{Statement, StatementKind};

impl Session {
    /// The startup settings that must be applied again. Apply them between transactions, because a
    /// ROLLBACK would undo them.
    pub fn settings_to_reapply(&self) -> Vec<SettingChange> {
        let is_there = |(name, value): &SettingChange| {
            let value = value.as_deref();
            value.is_some_and(|value| is_reported_as(&self.reported, name, value))
        };
        let mut changes = self.settings.to_reapply();
        changes.retain(|listed| !is_there(listed));
        changes
    }

    /// Whether a statement in flight resets startup settings or removes prepared statements. Later
    /// messages must wait, because their meaning depends on its outcome.
    pub fn has_reset_in_flight(&self) -> bool {
        let start = self.settings.startup_values();
        let takes = |said: &StatementKind| match said {
            StatementKind::ResetAll => !start.is_empty(),
            StatementKind::Set { name, value: None } => start.contains_key(name),
            StatementKind::SetConfig(calls) => calls
                .arguments()
                .any(|(name, value)| *value == Argument::Null && start.contains_key(name)),
            _ => false,
        };
        let takes_settings = |statement: &Statement| statement.said.parts().iter().any(takes);
        self.is_deallocating() || self.statements_in_flight().any(takes_settings)
    }

    /// Whether a statement in flight removes prepared statements.
    pub fn is_deallocating(&self) -> bool {
        self.statements_in_flight()
            .any(|one| matches!(one.said, StatementKind::DiscardAll | StatementKind::Deallocate(_)))
    }

    /// The name that an Execute of this portal deallocates.
    pub fn name_to_deallocate(&self, portal: &[u8]) -> Option<&[u8]> {
        match &self.portals.get(portal)?.statements.first()?.said {
            StatementKind::Deallocate(name) => name.as_deref(),
            _ => None,
        }
    }

    /// Empties `to_reapply`, after it was applied or the client got another server.
    pub fn on_reapplied(&mut self) {
        self.settings.on_reapplied();
    }
}
