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

/// Whether it may put a value where no answer shows it: into a row, a notification or a setting.
pub fn stores_values(words: &[Token]) -> bool {
    const NAMES: [&str; 5] = ["insert", "update", "delete", "pg_notify", "set_config"];
    (words.iter()).any(|word| NAMES.iter().any(|name| word.is_name(name)))
}

/// Whether it may read the rows of a table.
pub fn reads_tables(words: &[Token]) -> bool {
    let compares = |at: usize| match &words[..at] {
        [.., before, last] => before.is_any_keyword(&["is", "not"]) && last.is_keyword("distinct"),
        _ => false,
    };
    words.iter().enumerate().any(|(at, word)| {
        word.is_any_keyword(&["table", "using"])
            || (word.is_keyword("from") && !compares(at) && !is_literal_row_list(&words[at + 1..]))
    })
}

/// Whether a FROM clause is only `unnest(…)` or `(VALUES …)`, as in the bulk inserts of ORMs.
fn is_literal_row_list(clause: &[Token]) -> bool {
    let begins = match clause {
        [name, Token::Sign(b'('), ..] if name.is_keyword("unnest") => true,
        [Token::Sign(b'('), word, ..] => word.is_keyword("values"),
        _ => false,
    };
    if !begins {
        return false;
    }
    let mut depth = 0_usize;
    for token in clause {
        match token {
            Token::Sign(b'(') => depth += 1,
            Token::Sign(b')') if depth > 0 => depth -= 1,
            _ if depth > 0 => (),
            Token::Sign(b',') | Token::Values => return false,
            Token::Sign(b')' | b';') => break,
            word if word.is_keyword("join") => return false,
            word if word.is_any_keyword(&["where", "order", "on", "returning"]) => break,
            _ => (),
        }
    }
    true
}
