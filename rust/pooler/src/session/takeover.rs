//! Saves and restores an idle session, so that a new proxy process can take its client over.

use std::rc::Rc;

use flightmode_wire::client::Parse;
use flightmode_wire::server::TxStatus;

use super::client_messages::Reading;
use super::{Mode, Session};
use crate::guc::{Reported, Settings, Values};

/// The state of an idle session. The caller transfers the prepared statements, because it has their
/// SQL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Carried {
    pub settings: Values,
    /// The values that RESET restores.
    pub start: Values,
    /// The parameters that the client has received.
    pub told: Values,
    /// The parameters of the client's last server.
    pub reported: Values,
}

impl Session {
    /// Saves the session. `None` if it is not idle, is pinned, or listens: notifications would be
    /// lost until the new process listens too.
    pub fn carried(&self) -> Option<Carried> {
        let is_between = self.flow.is_free()
            && self.flow.status() == TxStatus::Idle
            && self.pins.is_empty()
            && self.naming.is_empty()
            && self.running.is_empty()
            && !self.failed
            && self.aftermath.is_none()
            && self.listening.is_none();
        is_between.then(|| Carried {
            settings: self.settings.values().clone(),
            start: self.settings.start().clone(),
            told: self.told.told().clone(),
            reported: Values::clone(&self.reported),
        })
    }

    /// Restores a session in the new process, with the client's prepared `statements`.
    pub fn of_carried<'a>(
        mode: Mode,
        carried: Carried,
        statements: impl IntoIterator<Item = Parse<'a>>,
    ) -> Self {
        let mut session = Self::new(mode, Values::new());
        session.settings = Settings::carried(carried.start, carried.settings);
        session.told = Reported::new(carried.told);
        session.reported = Rc::new(carried.reported);
        session.reading = Reading::of(&session.reported);
        for parse in statements {
            let text = session.read_prepared(parse.sql, parse.types);
            session.statements.insert(parse.name, text);
        }
        session
    }
}
