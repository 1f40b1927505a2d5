//! Asks a server without the library which pins a client needs.
//!
//! The SQL does not tell whether it has closed the last cursor, or what its functions have done.
//! The proxy asks between transactions, and only after such a statement.

use super::{PinSet, ReleaseMode, Session};
use crate::statement::Pin;

/// For each pin, a query that has rows while the pin is needed. 2615 is `pg_namespace`. No query
/// lists the custom settings, so the bodies of the called functions stand for them.
const SIGNS: [(Pin, &str); 5] = [
    (
        Pin::Temporary,
        "pg_depend WHERE refclassid = 2615 AND refobjid = pg_my_temp_schema()",
    ),
    (
        Pin::AdvisoryLock,
        "pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()",
    ),
    (Pin::HeldCursor, "pg_cursors WHERE is_holdable"),
    (Pin::SqlPrepare, "pg_prepared_statements WHERE from_sql"),
    (
        Pin::Function,
        r"(WITH RECURSIVE bodies AS NOT MATERIALIZED (
            SELECT proname, lower(concat(prosrc, pg_get_function_sqlbody(oid))) AS body FROM pg_proc WHERE oid >= 16384
        ), called AS (SELECT body FROM bodies WHERE proname ~ '^(NAMES)$'
            UNION SELECT b.body FROM bodies b JOIN called c ON strpos(c.body, lower(proname)) > 0
        ) TABLE called) AS c WHERE body ~ $$\m(execute|setseed|set_limit|dblink_connect|listen|load)\M$$
            OR body ~ $$set_config(?![^;]*true\s*\))|(^|;|begin|then|else|loop)\s*(re)?set\s(?!\s*local)$$",
    ),
];

impl Session {
    /// Notes that this pin may no longer be needed, or may never have been.
    pub(super) fn schedule_pin_check(&mut self, pin: Pin) {
        if SIGNS[..4].iter().any(|(known, _)| *known == pin) && self.pins.contains(pin) {
            self.doubted.insert(pin);
        }
    }

    /// The simple query that checks the pins now. `None` if its answer would change nothing.
    pub fn pin_check_query(&mut self) -> Option<Vec<u8>> {
        if !self.replies.can_release_server() {
            return None;
        }
        // A dot matches any character. So the names need no quoting, in any encoding.
        let letter = |byte: &u8| {
            if byte.is_ascii_alphanumeric() || *byte == b'_' {
                char::from(*byte).into()
            } else {
                String::from(".?")
            }
        };
        let names: Vec<String> = self
            .called_functions()
            .map(|name| name.iter().take(63).map(letter).collect())
            .collect();
        let mut asked = self.doubted.intersection(self.pins);
        if self.called.take().is_some() && !self.pins.contains(Pin::Function) {
            for (pin, _) in SIGNS {
                asked.insert(pin);
            }
        } else if asked.is_empty() || asked != self.pins || self.mode == ReleaseMode::Session {
            return None;
        }
        self.pins.extend(asked);
        (self.doubted, self.asked) = (PinSet::default(), asked);
        // The row count has one bit for each pin that is still needed.
        let parts = SIGNS.iter().enumerate().filter(|(_, (pin, _))| asked.contains(*pin));
        let parts: Vec<_> = parts
            .map(|(at, (_, sign))| {
                format!("SELECT FROM generate_series(1, 1 << {at}) WHERE EXISTS (SELECT FROM {sign})")
            })
            .collect();
        let sql = parts.join(" UNION ALL ").replace("NAMES", &names.join("|"));
        Some(format!("SET LOCAL search_path = pg_catalog, pg_temp; SET LOCAL jit = off; {sql}").into_bytes())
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
