//! Saves and restores an idle session, so that a new proxy process can take its client over.

use std::rc::Rc;

use flightmode_wire::client::Parse;
use flightmode_wire::server::TxStatus;

use super::client_messages::LexerSettings;
use super::{ReleaseMode, Session};
use crate::guc::{ReportedParameters, SettingValues, Settings};

/// The state of an idle session. The caller transfers the prepared statements, because it has their
/// SQL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavedSession {
    pub settings: SettingValues,
    /// The values that RESET restores.
    pub start: SettingValues,
    /// The parameters that the client has received.
    pub told: SettingValues,
    /// The parameters of the client's last server.
    pub reported: SettingValues,
}

impl Session {
    /// Saves the session. `None` if it is not idle, is pinned, or listens: notifications would be
    /// lost until the new process listens too.
    pub fn save(&self) -> Option<SavedSession> {
        let is_between = self.replies.can_release_server()
            && self.replies.tx_status() == TxStatus::Idle
            && self.pins.is_empty()
            && self.naming.is_empty()
            && self.running.is_empty()
            && !self.failed
            && self.aborted.is_none()
            && self.listening.is_none();
        is_between.then(|| SavedSession {
            settings: self.settings.values().clone(),
            start: self.settings.startup_values().clone(),
            told: self.told.client_values().clone(),
            reported: SettingValues::clone(&self.reported),
        })
    }

    /// Restores a session in the new process, with the client's prepared `statements`.
    pub fn from_saved<'a>(
        mode: ReleaseMode,
        carried: SavedSession,
        statements: impl IntoIterator<Item = Parse<'a>>,
    ) -> Self {
        let mut session = Self::new(mode, SettingValues::new());
        session.settings = Settings::from_takeover(carried.start, carried.settings);
        session.told = ReportedParameters::new(carried.told);
        session.reported = Rc::new(carried.reported);
        session.reading = LexerSettings::from_reported(&session.reported);
        for parse in statements {
            let text = session.classify_parse(parse.sql, parse.types);
            session.statements.insert(parse.name, text);
        }
        session
    }
}
