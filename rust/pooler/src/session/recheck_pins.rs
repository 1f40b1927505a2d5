//! Asks the server whether a client's pins are still needed.
//!
//! A client closes a cursor, releases a lock, or loses a temporary table with its transaction. The
//! SQL does not tell whether that was the last object of its kind, but the server knows.
//!
//! The proxy asks only between transactions, only for a pinned client, and only after a statement
//! that may have changed the answer. Other clients pay nothing.

use super::{PinSet, ReleaseMode, Session};
use crate::statement::Pin;

/// For each pin, a query that has rows while the pin is needed. Operators are schema-qualified,
/// because a client may define its own.
const SIGNS: [(Pin, &str); 4] = [
    (
        Pin::Temporary,
        // The objects that are dropped with the session (`RemoveTempRelations`). 2615 is
        // `pg_namespace`.
        "pg_catalog.pg_depend WHERE refclassid OPERATOR(pg_catalog.=) 2615::pg_catalog.oid \
         AND refobjid OPERATOR(pg_catalog.=) pg_catalog.pg_my_temp_schema()",
    ),
    (
        Pin::AdvisoryLock,
        "pg_catalog.pg_locks WHERE locktype OPERATOR(pg_catalog.=) 'advisory'::pg_catalog.text \
         AND pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid()",
    ),
    (Pin::HeldCursor, "pg_catalog.pg_cursors WHERE is_holdable"),
    (Pin::SqlPrepare, "pg_catalog.pg_prepared_statements WHERE from_sql"),
];

fn can_recheck(pin: Pin) -> bool {
    SIGNS.iter().any(|(known, _)| *known == pin)
}

impl Session {
    /// Notes that this pin may no longer be needed, or may never have been.
    pub(super) fn schedule_pin_check(&mut self, pin: Pin) {
        if can_recheck(pin) && self.pins.contains(pin) {
            self.doubted.insert(pin);
        }
    }

    /// Whether any pin is waiting for a check.
    pub fn needs_pin_check(&self) -> bool {
        !self.doubted.is_empty()
    }

    /// The simple query that checks the pins now. `None` if another pin would remain anyway.
    pub fn pin_check_query(&mut self) -> Option<Vec<u8>> {
        if self.doubted.is_empty() || self.mode == ReleaseMode::Session || !self.replies.can_release_server() {
            return None;
        }
        let doubted = self.doubted.intersection(self.pins);
        if doubted.is_empty() || doubted != self.pins {
            return None;
        }
        self.doubted = PinSet::default();
        self.asked = doubted;
        // The row count has one bit for each pin that is still needed.
        let parts = SIGNS.iter().enumerate().filter(|(_, (pin, _))| doubted.contains(*pin));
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

    /// Whether such a query is in flight.
    pub fn is_checking_pins(&self) -> bool {
        !self.asked.is_empty()
    }

    /// Removes the pins that the answer's command tag shows to be unneeded.
    pub(super) fn on_pin_check_result(&mut self, tag: &[u8]) {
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

    /// Ends the check, whether or not it succeeded.
    pub(super) fn end_pin_check(&mut self) {
        self.asked = PinSet::default();
    }
}
