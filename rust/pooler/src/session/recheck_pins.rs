//! Reasons to keep a server that may be over: the server is asked whether they are.
//!
//! Intuition: a cursor is closed, a lock is given back, a temporary table goes with its transaction.
//! Whether that was the last of its kind the text does not tell, and the server knows.
//!
//! Rule: it is asked between two transactions, by a client that has such a reason, after something
//! that may have changed the answer.  All others pay nothing.

use super::{Mode, Pins, Session};
use crate::statement::Pin;

/// What is there as long as the reason is.  Operators are named in full: a client may have its own.
const SIGNS: [(Pin, &str); 4] = [
    (
        Pin::Temporary,
        // What goes when the session ends (`RemoveTempRelations`); 2615 is `pg_namespace`.
        "pg_catalog.pg_depend WHERE refclassid OPERATOR(pg_catalog.=) 2615::pg_catalog.oid \
         AND refobjid OPERATOR(pg_catalog.=) pg_catalog.pg_my_temp_schema()",
    ),
    (
        Pin::AdvisoryLock,
        "pg_catalog.pg_locks WHERE locktype OPERATOR(pg_catalog.=) 'advisory'::pg_catalog.text \
         AND pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid()",
    ),
    (Pin::HeldCursor, "pg_catalog.pg_cursors WHERE is_holdable"),
    (
        Pin::SqlPrepare,
        "pg_catalog.pg_prepared_statements WHERE from_sql",
    ),
];

fn can_be_asked(pin: Pin) -> bool {
    SIGNS.iter().any(|(known, _)| *known == pin)
}

impl Session {
    /// The reason may be over, or never have been one.
    pub(super) fn doubt(&mut self, pin: Pin) {
        if can_be_asked(pin) && self.pins.contains(pin) {
            self.doubted.insert(pin);
        }
    }

    /// Whether there may be something to ask.
    pub fn is_in_doubt(&self) -> bool {
        !self.doubted.is_empty()
    }

    /// What the server is to be asked now, by a simple query; nothing, if another reason would be
    /// left whatever it answers.
    pub fn question(&mut self) -> Option<Vec<u8>> {
        if self.doubted.is_empty() || self.mode == Mode::Session || !self.flow.is_free() {
            return None;
        }
        let doubted = self.doubted.and(self.pins);
        if doubted.is_empty() || doubted != self.pins {
            return None;
        }
        self.doubted = Pins::default();
        self.asked = doubted;
        // The number of rows has a bit for each that is there still.
        let parts = SIGNS
            .iter()
            .enumerate()
            .filter(|(_, (pin, _))| doubted.contains(*pin));
        let parts: Vec<_> = parts
            .map(|(at, (_, sign))| {
                let rows = 1 << at;
                format!(
                    "SELECT FROM pg_catalog.generate_series(1, {rows}) \
                     WHERE EXISTS (SELECT FROM {sign})"
                )
            })
            .collect();
        Some(parts.join(" UNION ALL ").into_bytes())
    }

    /// Whether the server has such a question to answer.
    pub fn is_asking(&self) -> bool {
        !self.asked.is_empty()
    }

    /// The tag of the answer.
    pub(super) fn on_told_what_is_left(&mut self, tag: &[u8]) {
        let rows = tag.strip_prefix(b"SELECT ").map(String::from_utf8_lossy);
        let Some(Ok(left)) = rows.map(|rows| rows.parse::<u32>()) else {
            return;
        };
        for (at, (pin, _)) in SIGNS.iter().enumerate() {
            if self.asked.contains(*pin) && left & (1 << at) == 0 {
                self.pins.remove(*pin);
            }
        }
    }

    /// The answer is over, whatever it was.
    pub(super) fn on_answer_over(&mut self) {
        self.asked = Pins::default();
    }
}
