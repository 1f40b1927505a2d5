//! Keeps a client connected although a server refuses one of its settings.
//!
//! A value that was valid at its SET may not be valid later: its role may have been dropped. The
//! client then gets a server without that setting, on which it can only change settings, and begin
//! or end transactions.
//!
//! Rules
//! - The proxy never drops the setting. Without its role, a client would have more privileges.
//! - Any other statement fails until the client has replaced the setting.
//! - The proxy tries the setting again at the next server, so the client recovers by itself once
//!   the value is valid.
//! - A refused value of the startup packet is not handled here. Postgres would refuse the login.

use std::collections::VecDeque;

use flightmode_wire::client::FromClient;
use flightmode_wire::error_fields::ErrorFields;

use super::Session;
use crate::guc::{SettingChange, SettingValues};
use crate::statement::{Statement, StatementKind};

/// The settings that the client's server is being given, and those that servers have refused.
#[derive(Debug, Default)]
pub(super) struct SettingsRestore {
    /// The changes that the server has not confirmed yet, in the order in which it runs them.
    unapplied: VecDeque<SettingChange>,
    refused: Vec<RefusedSetting>,
    /// The error that the client gets instead of the server's next one.
    owed: Option<Vec<u8>>,
}

#[derive(Debug)]
struct RefusedSetting {
    name: Vec<u8>,
    value: Vec<u8>,
    /// The whole `ErrorResponse`.
    error: Vec<u8>,
}

/// What an error in the proxy's own SET means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetErrorCause {
    /// The client's value is not valid any more. Its next server goes without it.
    Value,
    /// An earlier client may have left the cause on this server.
    Server,
    /// The error is not about a value that the client has set since its login.
    Other,
}

impl Session {
    /// The changes for a new server that has the settings `server`, without the refused values.
    pub fn changes_for_server(&mut self, server: &SettingValues) -> Vec<SettingChange> {
        let mut changes = self.settings.changes_from(server);
        if let Some(restoring) = &mut self.restoring {
            restoring.unapplied.clear();
            restoring.owed = None;
            changes.retain_mut(|(name, value)| {
                if !restoring.refused.iter().any(|one| one.name == *name) {
                    return true;
                }
                // The previous client's value must still go.
                *value = self.settings.startup_values().get(name).cloned();
                server.get(name) != value.as_ref()
            });
        }
        changes
    }

    /// Notes that these changes are sent to a new server. `find_select_end`: one SELECT precedes
    /// them.
    pub fn on_restore_sent(&mut self, changes: &[SettingChange], after_select: bool) {
        let unapplied = &mut self.restoring.get_or_insert_default().unapplied;
        unapplied.extend(after_select.then(|| (Vec::new(), Some(Vec::new()))));
        unapplied.extend(changes.iter().cloned());
    }

    /// Handles the command tag of one of the proxy's own statements.
    pub(super) fn on_restore_done(&mut self, tag: &[u8]) {
        let Some(restoring) = self.restoring.as_mut().filter(|_| tag != b"DISCARD ALL") else {
            return;
        };
        // A value may be set after a RESET of its own.
        let is_done = |(_, value): &SettingChange| value.is_some() != (tag == b"RESET");
        if restoring.unapplied.front().is_some_and(is_done) {
            restoring.unapplied.pop_front();
        }
    }

    /// Handles an error in one of the proxy's own statements. `is_used`: the server has had a
    /// client.
    pub fn on_restore_failed(&mut self, report: &ErrorFields, is_used: bool) -> SetErrorCause {
        let Some(restoring) = &mut self.restoring else {
            return SetErrorCause::Other;
        };
        let Some((name, Some(value))) = restoring.unapplied.pop_front() else {
            return SetErrorCause::Other;
        };
        let code = report.sqlstate().unwrap_or("22023");
        // An earlier client's role may lack a privilege, and its temporary table fixes
        // `temp_buffers`.
        let is_identity = matches!(&name[..], b"role" | b"session_authorization");
        if is_used && (name == b"temp_buffers" || (code == "42501" && !is_identity)) {
            return SetErrorCause::Server;
        }
        let is_own =
            self.settings.get(&name) == Some(&value) && self.settings.startup_values().get(&name) != Some(&value);
        // 57014 is a cancel request or a timeout.
        if !is_own || code == "57014" {
            return SetErrorCause::Other;
        }
        let error = build_setting_error(&name, code, report);
        restoring.refused.push(RefusedSetting { name, value, error });
        SetErrorCause::Value
    }

    /// Whether the client's server goes without one of its settings. Such a server MUST NOT serve
    /// another client, and each message must pass `needs_refused_setting`.
    pub fn lacks_settings(&self) -> bool {
        let restoring = self.restoring.as_ref();
        restoring.is_some_and(|restoring| !restoring.refused.is_empty())
    }

    /// Whether this message needs a setting that the server lacks. The caller must then make the
    /// server fail instead, and pass on `take_refusal`. Call it only while nothing is running.
    pub fn needs_refused_setting(&mut self, message: &FromClient) -> bool {
        let text = match *message {
            FromClient::Query(sql) => Some(self.classify_query(sql)),
            FromClient::Parse(parse) => Some(self.classify_parse(parse.sql, parse.types)),
            FromClient::Bind(bind) => Some(self.find_statement(bind.statement)),
            FromClient::Execute { portal, .. } => self.portals.get(portal).cloned(),
            FromClient::FunctionCall(_) => None,
            _ => return false,
        };
        let Some(restoring) = &mut self.restoring else {
            return false;
        };
        let needed = restoring.refused.iter().find(|one| {
            let is_replaced = self.settings.effective_value(&one.name) != Some(&one.value);
            match &text {
                Some(text) => runs_under_setting(&text.statements, &one.name, is_replaced),
                None => !is_replaced,
            }
        });
        restoring.owed = needed.map(|one| one.error.clone());
        restoring.owed.is_some()
    }

    /// Takes the error for the message that `needs_refused_setting` has stopped.
    pub fn take_refusal(&mut self) -> Option<Vec<u8>> {
        self.restoring.as_mut()?.owed.take()
    }

    /// Forgets the refused values that a committed transaction has replaced.
    pub(super) fn forget_replaced(&mut self) {
        if let Some(restoring) = &mut self.restoring {
            let holds = |one: &RefusedSetting| self.settings.get(&one.name) == Some(&one.value);
            restoring.refused.retain(holds);
        }
    }

    /// Notes that the client has given its server back. The next one is offered all settings.
    pub fn on_checked_in(&mut self) {
        self.restoring = None;
    }
}

/// Whether one of these statements would run while the refused value of `setting` holds.
fn runs_under_setting(statements: &[Statement], setting: &[u8], mut is_replaced: bool) -> bool {
    statements.iter().any(|statement| {
        match &statement.said {
            // If this one fails, the server skips the rest.
            StatementKind::Set { name, .. } | StatementKind::SetLocal { name, .. } => {
                is_replaced |= name == setting;
            }
            // These may bring the refused value back.
            StatementKind::Commit
            | StatementKind::Rollback
            | StatementKind::RollbackTo(_)
            | StatementKind::PrepareTransaction => {
                is_replaced = false;
            }
            StatementKind::Sets(_)
            | StatementKind::SetConfig(_)
            | StatementKind::ResetAll
            | StatementKind::DiscardAll
            | StatementKind::Deallocate(_)
            | StatementKind::Begin
            | StatementKind::SetTransaction
            | StatementKind::Savepoint(_)
            | StatementKind::Release(_) => (),
            _ => return !is_replaced,
        }
        false
    })
}

fn build_setting_error(name: &[u8], code: &str, report: &ErrorFields) -> Vec<u8> {
    let name = String::from_utf8_lossy(name);
    let why = String::from_utf8_lossy(report.field(b'M').unwrap_or_default());
    let message = format!("could not restore this session's setting \"{name}\": {why}");
    let hint = format!("The statement did not run. Set another value, or run RESET {name}.");
    let mut error = Vec::new();
    ErrorFields::new("ERROR", code, &message)
        .with_field(b'H', &hint)
        .write_error(&mut error);
    error
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::statement::classify_statements;

    #[test]
    fn no_statement_runs_while_the_refused_value_holds() {
        for (sql, is_replaced, is_refused) in [
            ("SELECT 1", false, true),
            ("SELECT 1", true, false),
            ("BEGIN; RESET ROLE; COMMIT", false, false),
            ("SET ROLE other; SELECT 1", false, false),
            ("SET work_mem = 64; SELECT 1", false, true),
            ("RESET ALL; SELECT 1", false, true),
            ("SET LOCAL ROLE other; COMMIT; SELECT 1", false, true),
            ("ROLLBACK TO before; SELECT 1", true, true),
        ] {
            let statements = classify_statements(sql.as_bytes(), true).unwrap();
            assert_eq!(
                runs_under_setting(&statements, b"role", is_replaced),
                is_refused,
                "{sql}"
            );
        }
    }
}
