//! Whether a statement only reads, as far as its text says.
//!
//! Rule: a call is harmless only if it is known to be.  A read that is taken for a write costs its
//! client a doubt when the server is lost; a write that is taken for a read would be called safe
//! to retry.

use std::sync::LazyLock;

use crate::lexer::Token;
use crate::transaction::Effect;

/// What writes without a name that tells it is not seen: see [`Effect::LooksRead`].
pub fn effect(words: &[Token]) -> Effect {
    if words[0].is("show") {
        return Effect::ReadOnly;
    }
    let begins = words[0].is_any(&["select", "values", "table", "with"]);
    let writes = words.iter().any(|token| {
        token.is_any(&[
            "insert", "update", "delete", "merge", "into", "call", "nextval", "setval",
            // `FOR SHARE` writes into the rows that it locks.
            "share",
        ])
    });
    if begins && !writes && (0..words.len()).all(|at| is_harmless_call(words, at)) {
        Effect::LooksRead
    } else {
        Effect::MayWrite
    }
}

/// The same of a SELECT with calls of `set_config` that are followed: these write nothing.
pub fn effect_of_setting(words: &[Token]) -> Effect {
    let is_harmless = |at: usize| words[at].is_name("set_config") || is_harmless_call(words, at);
    if (0..words.len()).all(is_harmless) {
        Effect::ReadOnly
    } else {
        Effect::MayWrite
    }
}

/// Whether the token at `at`, if it is called, is a function that is known and changes nothing.
fn is_harmless_call(words: &[Token], at: usize) -> bool {
    let is_called = words.get(at + 1) == Some(&Token::Sign(b'('));
    if !is_called {
        return true;
    }
    if asks_for_right(&words[at..]) {
        return false;
    }
    match (&words[at], &words[..at]) {
        (Token::Word(name), [.., Token::Word(schema), Token::Sign(b'.')]) => {
            schema.eq_ignore_ascii_case(b"pg_catalog") && is_known(name)
        }
        (Token::Word(_) | Token::Quoted(_), [.., Token::Sign(b'.')]) | (Token::Quoted(_), _) => {
            false
        }
        (Token::Word(name), _) => is_key_word(words, at) || is_known(name),
        _ => true,
    }
}

/// `current_setting('transaction_read_only')`: where it runs again it would be told of that server.
fn asks_for_right(call: &[Token]) -> bool {
    match call {
        [function, _, argument, ..] if function.is_name("current_setting") => match argument {
            Token::Text(setting) => setting.to_ascii_lowercase().ends_with(b"read_only"),
            _ => true,
        },
        _ => false,
    }
}

fn is_known(name: &[u8]) -> bool {
    let name = name.to_ascii_lowercase();
    FUNCTIONS
        .binary_search_by(|known| known.as_bytes().cmp(&name))
        .is_ok()
}

/// Functions of Postgres that change nothing, in their order, a line each; without those whose names
/// people like for functions of their own (`log`, `broadcast`).  A test holds them
/// against the catalogue of a real server (`tests/integration/proxy/test_reads.py`).
static FUNCTIONS: LazyLock<Vec<&str>> =
    LazyLock::new(|| include_str!("functions.txt").lines().collect());

/// Whether it stands before a parenthesis as a part of the grammar, and calls nothing.
fn is_key_word(words: &[Token], at: usize) -> bool {
    let (word, before) = (&words[at], at.checked_sub(1).map(|at| &words[at]));
    let follows = |names: &[&str]| before.is_some_and(|before| before.is_any(names));
    word.is_any(NEVER_FUNCTIONS)
        || (word.is_any(&["filter", "over"]) && before == Some(&Token::Sign(b')')))
        || (word.is("by") && follows(&["group", "order", "partition"]))
        || (word.is_any(&["rollup", "cube"]) && follows(&["by"]))
        || (word.is("sets") && follows(&["grouping"]))
        || (word.is("materialized") && follows(&["as", "not"]))
        || (word.is("timestamptz") && before == Some(&Token::Sign(b':')))
        || (word.is_any(&["like", "ilike", "join"]) && before.is_some_and(ends_operand))
}

/// Behind it comes no function's name.
fn ends_operand(token: &Token) -> bool {
    match token {
        Token::Sign(sign) => matches!(sign, b')' | b']'),
        Token::Word(_) => token.is("not") || !token.is_any(NEVER_FUNCTIONS),
        Token::Values => false,
        _ => true,
    }
}

/// Key words that Postgres takes for no function's name without quotes, neither the user's own.
///
/// Source: Postgres manual, "SQL Key Words": reserved, or "cannot be function or type".
const NEVER_FUNCTIONS: &[&str] = &[
    "all",
    "and",
    "any",
    "array",
    "as",
    "between",
    "bit",
    "case",
    "cast",
    "char",
    "character",
    "coalesce",
    "decimal",
    "distinct",
    "else",
    "except",
    "exists",
    "from",
    "greatest",
    "group",
    "having",
    "in",
    "intersect",
    "interval",
    "lateral",
    "least",
    "limit",
    "not",
    "nullif",
    "numeric",
    "offset",
    "on",
    "or",
    "select",
    "some",
    "then",
    "time",
    "timestamp",
    "trim",
    "union",
    "using",
    "values",
    "varchar",
    "when",
    "where",
    "with",
];
