//! `SELECT set_config(…)`: how drivers and libraries say SET, with values that are written or bound.
//!
//! Rule: what is followed is a SELECT of one row whose columns are such calls and others that change
//! nothing of the session.  With a FROM, a WHERE or the like nobody here knows whether it has that row.

use super::{set_to, until_the_end, Pin, Said};
use crate::lexer::Token;

/// One of its three arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Given {
    Text(Vec<u8>),
    Null,
    /// The parameter of that number.
    Bound(u16),
}

/// A call whose arguments are not all in the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    name: Given,
    value: Given,
    is_local: Given,
}

/// What ends the list of columns.
const CLAUSES: [&str; 14] = [
    "from",
    "where",
    "group",
    "having",
    "window",
    "union",
    "intersect",
    "except",
    "order",
    "limit",
    "offset",
    "fetch",
    "for",
    "into",
];

/// What the columns behind SELECT set; `None`: it can't be followed.
pub(super) fn set_by_calls(columns: &[Token]) -> Option<Said> {
    let mut calls = Vec::new();
    for column in apart(columns) {
        match call(column) {
            Some(call) => calls.push(call),
            None if is_calm(column) => (),
            None => return None,
        }
    }
    if calls.is_empty() {
        return None;
    }
    Some(settled(&calls, &|_| None).unwrap_or(Said::SetBound(calls)))
}

/// What the calls set, with the value of each parameter; `None`: one is not known.
pub fn settled(calls: &[Call], value_of: &dyn Fn(u16) -> Option<Given>) -> Option<Said> {
    let given = |given: &Given| match given {
        Given::Bound(number) => value_of(*number),
        given => Some(given.clone()),
    };
    let mut all = Vec::new();
    for call in calls {
        let (name, value) = (given(&call.name)?, given(&call.value)?);
        all.push(match (name, is_true(&given(&call.is_local)?)) {
            (Given::Text(name), Some(is_local)) => {
                let value = match value {
                    Given::Text(value) => Some(value),
                    Given::Null | Given::Bound(_) => None,
                };
                let said = set_to(name.to_ascii_lowercase(), value);
                if is_local {
                    until_the_end(said)
                } else {
                    said
                }
            }
            // The server refuses it.
            _ => Said::Pins(Pin::Setting),
        });
    }
    Some(together(all))
}

/// Several settings as one thing that is said.
pub(super) fn together(mut all: Vec<Said>) -> Said {
    let is_followed = |said: &Said| {
        matches!(
            said,
            Said::Set { .. } | Said::SetLocal { .. } | Said::SetTransaction
        )
    };
    if all.len() == 1 {
        return all.remove(0);
    }
    let odd = all.iter().position(|said| !is_followed(said));
    odd.map(|at| all.remove(at)).unwrap_or(Said::Sets(all))
}

/// A bool as it is written, or bound in text or in binary.
fn is_true(given: &Given) -> Option<bool> {
    let Given::Text(text) = given else {
        return None;
    };
    match text.to_ascii_lowercase().as_slice() {
        [1] | b"t" | b"true" | b"on" | b"yes" | b"y" | b"1" => Some(true),
        [0] | b"f" | b"false" | b"off" | b"no" | b"n" | b"0" => Some(false),
        _ => None,
    }
}

/// The parts between commas that no parenthesis holds.
fn apart<'a, 'b>(tokens: &'a [Token<'b>]) -> impl Iterator<Item = &'a [Token<'b>]> {
    let mut depth = 0_usize;
    tokens.split(move |token| {
        match token {
            Token::Sign(b'(' | b'[') => depth += 1,
            Token::Sign(b')' | b']') => depth = depth.saturating_sub(1),
            _ => (),
        }
        depth == 0 && *token == Token::Sign(b',')
    })
}

/// `set_config(…)`, or with `pg_catalog.` before it and an `AS name` behind.
fn call(column: &[Token]) -> Option<Call> {
    let column = match column {
        [column @ .., named, _] if named.is("as") => column,
        column => column,
    };
    let column = match column {
        [schema, Token::Sign(b'.'), column @ ..] if schema.is_name("pg_catalog") => column,
        column => column,
    };
    let [function, Token::Sign(b'('), arguments @ .., Token::Sign(b')')] = column else {
        return None;
    };
    let mut arguments = apart(arguments).map(argument);
    let call = Call {
        name: arguments.next()??,
        value: arguments.next()??,
        is_local: arguments.next()??,
    };
    (function.is_name("set_config") && arguments.next().is_none()).then_some(call)
}

fn argument(tokens: &[Token]) -> Option<Given> {
    const COLONS: Token = Token::Sign(b':');
    let value = match tokens {
        // Any other type would write it in a way of its own.
        [value, COLONS, COLONS, kind] if kind.is_any(&["text", "varchar", "bool", "boolean"]) => {
            value
        }
        [value] => value,
        _ => return None,
    };
    match value {
        Token::Text(text) => Some(Given::Text(text.clone())),
        Token::Parameter(number) => Some(Given::Bound(*number)),
        word if word.is("null") => Some(Given::Null),
        Token::Word(word) if value.is_any(&["true", "false"]) => Some(Given::Text(word.to_vec())),
        _ => None,
    }
}

/// Whether a column leaves nothing in the session and the list of columns goes on behind it.
fn is_calm(column: &[Token]) -> bool {
    let mut depth = 0_usize;
    column.iter().all(|token| {
        match token {
            Token::Sign(b'(') => depth += 1,
            Token::Sign(b')') => depth = depth.saturating_sub(1),
            _ => (),
        }
        !(super::leaves_something(token) || (depth == 0 && token.is_any(&CLAUSES)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::statement::read;

    fn said(sql: &str) -> Said {
        read(sql.as_bytes(), true).unwrap().remove(0).said
    }

    fn set(name: &str, value: Option<&str>) -> Said {
        set_to(name.into(), value.map(Into::into))
    }

    #[test]
    fn a_call_among_other_columns_is_a_setting() {
        let jit = "SELECT current_setting('jit') AS cur, set_config('jit', 'off', false) AS new";
        assert_eq!(said(jit), set("jit", Some("off")));
        let both = "SELECT set_config('a', 'b', false), set_config('C', NULL, true)";
        let local = until_the_end(set("c", None));
        assert_eq!(said(both), Said::Sets(vec![set("a", Some("b")), local]));
    }

    #[test]
    fn a_value_that_is_bound_is_known_when_it_is_bound() {
        let Said::SetBound(calls) = said("SELECT set_config($2, $1::text, false)") else {
            panic!("it is bound");
        };
        let bound = |number| match number {
            1 => Some(Given::Text(b"UTC".to_vec())),
            2 => Some(Given::Text(b"TimeZone".to_vec())),
            _ => None,
        };
        assert_eq!(settled(&calls, &bound), Some(set("timezone", Some("UTC"))));
        assert_eq!(settled(&calls, &|_| None), None);
    }

    #[test]
    fn what_may_have_no_row_or_more_than_settings_is_not_followed() {
        for sql in [
            "SELECT set_config('x', 'y', false) WHERE false",
            "SELECT set_config('x', 'y', false) LIMIT 0",
            "SELECT set_config('x', $1 || 'y', false)",
            "SELECT set_config('x', 'y', false), setseed(0.5)",
            "SELECT (SELECT set_config('x', 'y', false))",
            "SELECT DISTINCT set_config('x', 'y', false)",
            "SELECT set_config('seed', '0.5', false), set_config('x', 'y', false)",
        ] {
            assert_eq!(said(sql), Said::Pins(Pin::Setting), "{sql}");
        }
    }
}
