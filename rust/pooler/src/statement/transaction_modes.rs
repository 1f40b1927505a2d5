//! Reads the transaction modes of BEGIN and SET SESSION CHARACTERISTICS (manual, "BEGIN").

use super::{Pin, Said};
use crate::lexer::Token;

/// A mode's key words, and the setting and value that make it the session's default.
type Mode = (&'static [&'static str], &'static str, &'static str);

const ISOLATION: &str = "default_transaction_isolation";
const READ_ONLY: &str = "default_transaction_read_only";
const DEFERRABLE: &str = "default_transaction_deferrable";

const MODES: [Mode; 8] = [
    (
        &["isolation", "level", "serializable"],
        ISOLATION,
        "serializable",
    ),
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
pub(super) fn modes(mut rest: &[Token]) -> Option<Vec<Mode>> {
    let mut found = Vec::new();
    while !rest.is_empty() {
        let comes_next = |(words, ..): &&Mode| {
            let mut both = rest.iter().zip(words.iter());
            rest.len() >= words.len() && both.all(|(token, word)| token.is(word))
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
pub(super) fn characteristics(rest: &[Token]) -> Said {
    let modes = match rest {
        [word, transaction, rest @ ..] if word.is("as") && transaction.is("transaction") => {
            modes(rest)
        }
        _ => None,
    };
    let set = |(_, name, value): Mode| Said::Set {
        name: name.into(),
        value: Some(value.into()),
    };
    match modes.as_deref() {
        Some([mode]) => set(*mode),
        Some(modes @ [_, ..]) => Said::Sets(modes.iter().copied().map(set).collect()),
        _ => Said::Pins(Pin::Setting),
    }
}
