//! Finds the statements that take a table lock which keeps readers or writers out.
//!
//! Each statement holds a weak lock on its tables, and that lock is free in the gap. A second
//! holder leaves no trace in Postgres. So each proxy sets a *mark* on the server for such a
//! statement. No rollback undoes it. A replay that finds a mark from after its unit's start gives
//! up.

use crate::lexer::Token;
use crate::statement::{Pin, StatementKind};

/// Sets the mark. The steward creates the function (`flightmode/postgres/replication_origins.py`).
pub const MARK_INSIDE: &str = "SELECT pg_catalog.flightmode_mark_table_lock()";
/// Sets it in a transaction of its own, which must not wait for a standby.
pub const MARK_ALONE: &str = "SELECT pg_catalog.flightmode_mark_table_lock(), \
    pg_catalog.set_config('synchronous_commit', 'local', true)";

/// The first words of the statements that take such a lock.
const LOCKERS: [&str; 7] = ["alter", "cluster", "create", "drop", "refresh", "reindex", "truncate"];

/// Whether a statement may take such a lock. The functions that it calls are left to `routines`.
pub fn locks_table(words: &[Token], said: &StatementKind) -> bool {
    let first = &words[0];
    if first.is_keyword("lock") {
        let is_weak = |mode: &[Token]| {
            mode[0].is_keyword("in")
                && (mode[1].is_keyword("row") || (mode[1].is_keyword("access") && mode[2].is_keyword("share")))
        };
        !words.windows(3).any(is_weak)
    } else if first.is_keyword("vacuum") {
        words.iter().any(|word| word.is_keyword("full"))
    } else if first.is_keyword("create") && *said == StatementKind::Pins(Pin::Temporary) {
        false
    } else {
        first.is_any_keyword(&LOCKERS) || first.is_any_keyword(&["call", "do"])
    }
}

/// Whether the body of a function names such a statement.
pub fn body_locks_table(words: &[Token]) -> bool {
    (words.iter()).any(|word| word.is_keyword("lock") || word.is_any_keyword(&LOCKERS))
}

/// Whether a query of the proxy may go before these statements, inside a block. That query takes
/// the transaction's snapshot, which must come after a LOCK and after SET TRANSACTION. A block that
/// only locks and ends has no use for its snapshot.
pub fn allows_query_before<'w, 'a: 'w>(mut all: impl Iterator<Item = &'w [Token<'a>]>) -> bool {
    let ends = |words: &[Token]| words[0].is_any_keyword(&["abort", "commit", "end", "rollback"]);
    let first = match all.next() {
        Some(words) if words[0].is_keyword("lock") => {
            (all.find(|words| !words[0].is_keyword("lock"))).filter(|words| ends(words))
        }
        other => other,
    };
    first.is_some_and(takes_snapshot_or_ends)
}

fn takes_snapshot_or_ends(words: &[Token]) -> bool {
    const EARLY: [&str; 10] = [
        "begin",
        "listen",
        "lock",
        "notify",
        "release",
        "reset",
        "savepoint",
        "set",
        "show",
        "start",
    ];
    let returns_to_savepoint = words[0].is_keyword("rollback") && words.iter().any(|word| word.is_keyword("to"));
    !words[0].is_any_keyword(&EARLY) && !returns_to_savepoint
}
