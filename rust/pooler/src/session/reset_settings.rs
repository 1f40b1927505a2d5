//! Restores a client's startup settings after a RESET has set the server's defaults (see `guc`).

use super::Session;
use crate::guc::{ENCODING, STARTUP, SettingChange, SettingValues};
use crate::startup_parameters::{is_reported_as, predict_reported_value};
use crate::statement::set_config::Argument;
use crate::statement::{Statement, StatementKind, classify_setting, quote_name};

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
        let resets_any = |one: &Statement| start.keys().any(|name| resets(&one.said, name));
        self.is_deallocating() || self.statements_in_flight().any(resets_any)
    }

    /// The startup values that a server must get in its login, so that each RESET returns to them. Unless
    /// it `is_exact`, it leaves out those that change no result, so that more clients can share a server.
    pub fn values_for_login(&self, is_exact: bool) -> Vec<(Vec<u8>, Vec<u8>)> {
        let matters = |name: &[u8], value: &[u8]| match name {
            _ if name == b"application_name" || name.ends_with(b"_libraries") || !is_resettable(name) => false,
            _ if is_exact => true,
            ENCODING => predict_reported_value(name, value, b"").is_none_or(|known| known != b"UTF8"),
            _ => name != b"client_min_messages" && !name.ends_with(b"_timeout"),
        };
        let mut all = self.settings.startup_values().clone();
        all.retain(|name, value| matters(name, value));
        all.into_iter().collect()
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

fn resets(said: &StatementKind, setting: &[u8]) -> bool {
    match said {
        StatementKind::ResetAll => !matches!(setting, b"role" | b"session_authorization"),
        StatementKind::Set { name, value: None } | StatementKind::SetLocal { name, value: None } => {
            name == setting || (name == b"session_authorization" && setting == b"role")
        }
        StatementKind::SetConfig(calls) => calls.arguments().any(|call| call == (setting, &Argument::Null)),
        _ => false,
    }
}

fn is_resettable(name: &[u8]) -> bool {
    let is_setting = matches!(classify_setting(name.to_vec(), None), StatementKind::Set { .. });
    is_setting && !name.is_empty() && name != STARTUP.as_bytes()
}

/// The setting that tells the library what to set after a RESET: quoted names and values, in turns.
pub fn list_startup_values(start: &SettingValues) -> Option<(Vec<u8>, Vec<u8>)> {
    let words: Vec<_> = start
        .iter()
        .filter(|(name, _)| is_resettable(name))
        .flat_map(|(name, value)| [quote_name(name), quote_name(value)])
        .collect();
    (!words.is_empty()).then(|| (STARTUP.into(), words.join(&b',')))
}
