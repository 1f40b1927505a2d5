//! Settings that a client came with and that its server has reset to its own (see `guc`).

use super::Session;
use crate::guc::Change;
use crate::startup_parameters::is_as;
use crate::statement::{Said, Statement};

impl Session {
    /// What the client came with and a RESET has taken from its server: to be given to it again
    /// between two transactions (in one, a ROLLBACK would take it back).
    pub fn strays(&self) -> Vec<Change> {
        let is_there = |(name, value): &Change| {
            let value = value.as_deref();
            value.is_some_and(|value| is_as(&self.reported, name, value))
        };
        let mut changes = self.settings.strays();
        changes.retain(|stray| !is_there(stray));
        changes
    }

    /// Whether something is under way that takes settings or prepared statements back: what is said
    /// behind it means what it means only then.
    pub fn takes_back(&self) -> bool {
        let start = self.settings.start();
        let takes = |said: &Said| match said {
            Said::ResetAll => !start.is_empty(),
            Said::Set { name, value: None } => start.contains_key(name),
            _ => false,
        };
        let takes_settings = |statement: &Statement| statement.said.parts().iter().any(takes);
        self.takes_names() || self.left().any(takes_settings)
    }

    /// Whether something is under way that takes prepared statements away.
    pub fn takes_names(&self) -> bool {
        self.left()
            .any(|one| matches!(one.said, Said::DiscardAll | Said::Deallocate(_)))
    }

    /// It was, or there is another server.
    pub fn on_put_back(&mut self) {
        self.settings.on_put_back();
    }
}
