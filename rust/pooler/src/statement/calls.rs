//! Finds the functions that a statement calls, and the session state that a function's body leaves.

use std::rc::Rc;

use super::read_only::is_harmless_call;
use super::set::sets_until_the_end;
use super::{is_session_lock, keeps_something, Pin};
use crate::lexer::{tokens, Token};

/// The first words of the statements that only read or change rows.
pub(super) const DATA: [&str; 8] = [
    "select", "insert", "update", "delete", "merge", "with", "values", "table",
];
/// Words before a parenthesis that are no user's function, and that writes often have.
const USUAL: [&str; 5] = ["conflict", "nextval", "returning", "set", "set_config"];

/// Adds the names of the functions that this statement calls, except for the harmless built-in ones.
pub(super) fn add_calls(words: &[Token], calls: &mut Vec<Rc<[u8]>>) {
    match words {
        [first, rest @ ..] if first.is("do") => {
            for token in rest {
                if let Token::Text(body) = token {
                    add_all(&tokens(body, true).unwrap_or_default(), calls);
                }
            }
        }
        [first, ..] if first.is_any(&DATA) || first.is("call") => add_all(words, calls),
        _ => (),
    }
}

fn add_all(words: &[Token], calls: &mut Vec<Rc<[u8]>>) {
    for at in (0..words.len()).filter(|at| words.get(at + 1) == Some(&Token::Sign(b'('))) {
        let is_table = match &words[..at] {
            [.., before, _, Token::Sign(b'.')] | [.., before] => before.is("into"),
            [] => false,
        };
        let word = &words[at];
        // The proxy knows the built-in functions that leave state by their names.
        let is_known = word.is_any(&USUAL) || (word.name_begins("pg_") && is_lock(word));
        if !is_table && !is_known && !is_harmless_call(words, at) {
            let name = word.name().map(Rc::from);
            calls.extend(name.filter(|name| !calls.contains(name)));
        }
    }
}

fn is_lock(word: &Token) -> bool {
    word.name_begins("pg_advisory_") || word.name_begins("pg_try_advisory_")
}

/// The pins that a function with this body needs. A function that releases a lock counts too, so
/// that the server is asked again.
pub fn state_in_body(words: &[Token]) -> Vec<Pin> {
    let mut pins = Vec::new();
    for (at, word) in words.iter().enumerate() {
        let begins = at.checked_sub(1).is_none_or(|before| {
            let before = &words[before];
            *before == Token::Sign(b';') || before.is_any(&["begin", "then", "else", "loop"])
        });
        let next = words.get(at + 1);
        let is_next = |names: &[&str]| next.is_some_and(|next| next.is_any(names));
        let is_local = is_next(&["local", "constraints", "transaction"]);
        if is_session_lock(word) || word.name_begins("pg_advisory_unlock") {
            pins.push(Pin::AdvisoryLock);
        } else if begins && word.is_any(&["set", "reset"]) && !is_local {
            pins.push(Pin::Setting);
        } else if word.is_any(&["temp", "temporary"]) && is_next(&["table", "view", "sequence"]) {
            pins.push(Pin::Temporary);
        } else if keeps_something(word) || (begins && word.is_any(&["listen", "load"])) {
            pins.push(Pin::Function);
        }
    }
    if !sets_until_the_end(words) {
        pins.push(Pin::Setting);
    }
    pins
}
