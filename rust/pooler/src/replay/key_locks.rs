//! Finds the writes that hold a key: one of a unique index or an exclusion constraint, or the row
//! that a foreign key refers to.
//!
//! Others wait for such a key, so a client can use it as a lock. In the gap it is free.
//!
//! Rule: each write to a table with keys holds one, except in two plain forms. One is an INSERT
//! that lets the server draw a part of each key. The other is an UPDATE that sets no column of a
//! key.

use crate::lexer::Token;
use crate::routines::{Routines, WriteKind};
use crate::row_access::stores_values;

/// Whether the statement may hold a key that somebody else could ask for.
pub fn holds_key(words: &[Token], routines: &Routines) -> bool {
    let names = || words.iter().filter_map(Token::name);
    if words[0].is_keyword("set") {
        // A deferred foreign key takes its lock now.
        return words.get(1).is_some_and(|word| word.is_keyword("constraints"));
    } else if !stores_values(words) && !routines.find_access(words).stores {
        return false;
    } else if names().any(|name| routines.hides_keys(&name)) {
        return true;
    }
    match parse_plain_write(words) {
        Some((write, table, columns)) => {
            let mut columns = columns.iter().filter_map(Token::name);
            routines.takes_key(write, &table, b"") || columns.any(|column| routines.takes_key(write, &table, &column))
        }
        None => names().any(|name| routines.has_keys(&name)),
    }
}

/// Reads an UPDATE, or an INSERT that names its columns. Returns the table, and words among which
/// are all the columns that get a value.
fn parse_plain_write<'w, 'a>(words: &'w [Token<'a>]) -> Option<(WriteKind, Vec<u8>, &'w [Token<'a>])> {
    let (write, rest) = match words {
        [insert, into, rest @ ..] if insert.is_keyword("insert") && into.is_keyword("into") => {
            (WriteKind::Insert, rest)
        }
        [update, only, rest @ ..] if update.is_keyword("update") && only.is_keyword("only") => {
            (WriteKind::Update, rest)
        }
        [update, rest @ ..] if update.is_keyword("update") => (WriteKind::Update, rest),
        _ => return None,
    };
    let (table, rest) = match rest {
        [_, Token::Sign(b'.'), _, Token::Sign(b'.'), ..] | [] => return None,
        [_, Token::Sign(b'.'), table, rest @ ..] | [table, rest @ ..] => (table.name()?, rest),
    };
    let end = match (write, rest) {
        (WriteKind::Update, _) => find_filter(rest),
        (WriteKind::Insert, [first, ..]) if first.is_keyword("default") => 0,
        (WriteKind::Insert, [Token::Sign(b'('), ..]) => {
            let end = rest.iter().position(|one| *one == Token::Sign(b')'))?;
            let is_list = !rest[1].is_any_keyword(&["select", "values", "table", "with"])
                && !rest[1..end].contains(&Token::Sign(b'('));
            is_list.then_some(end)?
        }
        (WriteKind::Insert, _) => return None,
    };
    Some((write, table, &rest[..end]))
}

/// The place of an UPDATE's own WHERE or RETURNING, or its end.
fn find_filter(words: &[Token]) -> usize {
    let mut depth = 0_usize;
    let ends_list = |pair: &[Token]| {
        match pair[0] {
            Token::Sign(b'(') => depth += 1,
            Token::Sign(b')') => depth = depth.saturating_sub(1),
            _ => (),
        }
        depth == 0 && pair[0] != Token::Sign(b'.') && pair[1].is_any_keyword(&["where", "returning"])
    };
    (words.windows(2).position(ends_list)).map_or(words.len(), |at| at + 1)
}
