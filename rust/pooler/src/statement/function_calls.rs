//! Finds the functions that a statement calls.

use std::rc::Rc;

use super::read_only::is_harmless_call;
use crate::lexer::{Token, tokenize};

/// The first words of the statements that only read or change rows.
pub(super) const DATA: [&str; 8] = [
    "select", "insert", "update", "delete", "merge", "with", "values", "table",
];
/// Words before a parenthesis that are no user's function, and that writes often have.
const USUAL: [&str; 5] = ["conflict", "nextval", "returning", "set", "set_config"];

/// Adds the names of the functions that this statement calls, except for the harmless built-in
/// ones.
pub(super) fn add_calls(words: &[Token], calls: &mut Vec<Rc<[u8]>>) {
    match words {
        [first, rest @ ..] if first.is_keyword("do") => {
            for token in rest {
                if let Token::Text(body) = token {
                    add_all_calls(&tokenize(body, true).unwrap_or_default(), calls);
                }
            }
        }
        [first, ..] if first.is_any_keyword(&DATA) || first.is_keyword("call") => {
            add_all_calls(words, calls);
        }
        _ => (),
    }
}

fn add_all_calls(words: &[Token], calls: &mut Vec<Rc<[u8]>>) {
    for at in (0..words.len()).filter(|at| words.get(at + 1) == Some(&Token::Sign(b'('))) {
        let is_table = match &words[..at] {
            [.., before, _, Token::Sign(b'.')] | [.., before] => before.is_keyword("into"),
            [] => false,
        };
        let word = &words[at];
        // The proxy knows the built-in functions that leave state by their names.
        let is_known = word.is_any_keyword(&USUAL) || (word.has_name_prefix("pg_") && is_lock(word));
        if !is_table && !is_known && !is_harmless_call(words, at) {
            let name = word.name().map(Rc::from);
            calls.extend(name.filter(|name| !calls.contains(name)));
        }
    }
}

fn is_lock(word: &Token) -> bool {
    word.has_name_prefix("pg_advisory_") || word.has_name_prefix("pg_try_advisory_")
}
