//! Reads from the words of a statement or a function's body what it does with rows.
//!
//! Rule: err on the safe side. A word counts wherever it stands, also as the name of a column.

use crate::lexer::Token;

/// Whether it may take a lock that makes others wait, by asking for it or by changing old rows.
pub fn takes_locks(words: &[Token]) -> bool {
    const WORDS: [&str; 6] = ["lock", "share", "update", "delete", "merge", "truncate"];
    let is_advisory = |word: &Token| word.has_name_prefix("pg_advisory_") || word.has_name_prefix("pg_try_advisory_");
    (words.iter()).any(|word| word.is_any_keyword(&WORDS) || is_advisory(word))
}

/// Whether it may open a cursor, which keeps its snapshot for later statements.
pub fn opens_cursor(words: &[Token]) -> bool {
    (words.iter()).any(|word| word.is_any_keyword(&["cursor", "refcursor", "open"]))
}

/// Whether it may put a value where no answer shows it: into a row, a sequence, a notification or a setting.
pub fn stores_values(words: &[Token]) -> bool {
    const NAMES: [&str; 6] = ["insert", "update", "delete", "nextval", "pg_notify", "set_config"];
    (words.iter()).any(|word| NAMES.iter().any(|name| word.is_name(name)))
}

/// Whether it may have DDL.
pub fn changes_schema(words: &[Token]) -> bool {
    const WORDS: [&str; 9] = [
        "alter", "analyze", "cluster", "create", "drop", "grant", "refresh", "reindex", "revoke",
    ];
    let comments = |two: &[Token]| two[0].is_keyword("comment") && two[1].is_keyword("on");
    words.iter().any(|word| word.is_any_keyword(&WORDS)) || words.windows(2).any(comments)
}
