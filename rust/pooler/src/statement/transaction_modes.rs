//! Reads the transaction modes of BEGIN and SET SESSION CHARACTERISTICS (manual, "BEGIN").

use super::{Pin, StatementKind};
use crate::lexer::Token;

/// A mode's key words, and the setting and value that make it the session's default.
type TransactionMode = (&'static [&'static str], &'static str, &'static str);

const ISOLATION: &str = "default_transaction_isolation";
const READ_ONLY: &str = "default_transaction_read_only";
const DEFERRABLE: &str = "default_transaction_deferrable";

const MODES: [TransactionMode; 8] = [
    (&["isolation", "level", "serializable"], ISOLATION, "serializable"),
    (
        &["isolation", "level", "repeatable", "read"],
        ISOLATION,
        "repeatable read",
    ),
    (
        &["isolation", "level", "read", "committed"],
        ISOLATION,
        "read committed",
    ),
    (
        &["isolation", "level", "read", "uncommitted"],
        ISOLATION,
        "read uncommitted",
    ),
    (&["read", "write"], READ_ONLY, "off"),
    (&["read", "only"], READ_ONLY, "on"),
    (&["not", "deferrable"], DEFERRABLE, "off"),
    (&["deferrable"], DEFERRABLE, "on"),
];

/// Reads a list of modes, with or without commas. `None` if it contains anything else.
pub(super) fn parse_modes(mut rest: &[Token]) -> Option<Vec<TransactionMode>> {
    let mut found = Vec::new();
    while !rest.is_empty() {
        let comes_next = |(words, ..): &&TransactionMode| {
            let mut both = rest.iter().zip(words.iter());
            rest.len() >= words.len() && both.all(|(token, word)| token.is_keyword(word))
        };
        let mode = MODES.iter().find(comes_next)?;
        found.push(*mode);
        rest = &rest[mode.0.len()..];
        match rest {
            [Token::Sign(b','), next @ ..] if !next.is_empty() => rest = next,
            _ => (),
        }
    }
    Some(found)
}

/// Reads what follows `SET SESSION CHARACTERISTICS`.
pub(super) fn parse_characteristics(rest: &[Token]) -> StatementKind {
    let modes = match rest {
        [word, transaction, rest @ ..] if word.is_keyword("as") && transaction.is_keyword("transaction") => {
            parse_modes(rest)
        }
        _ => None,
    };
    let set = |(_, name, value): TransactionMode| StatementKind::Set {
        name: name.into(),
        value: Some(value.into()),
    };
    match modes.as_deref() {
        Some([mode]) => set(*mode),
        Some(modes @ [_, ..]) => StatementKind::Sets(modes.iter().copied().map(set).collect()),
        _ => StatementKind::Pins(Pin::Setting),
    }
}
