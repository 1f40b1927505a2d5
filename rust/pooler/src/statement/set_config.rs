//! Recognises `SELECT set_config(…)`, which drivers and libraries send instead of SET.
//!
//! Rules
//! - The value comes from the row that the server answers with, because `set_config` returns the
//!   new value. The client's bytes do not tell it: types, formats and casts change them. The
//!   integer 12594 in binary is the two bytes of the text `12`.
//! - The row has neither the name nor `is_local`. These two are read only where the server converts
//!   nothing: from a literal, or from a parameter of the argument's own type.
//! - The other columns must not change the session, and there must be no FROM, WHERE or similar
//!   clause, which could skip or repeat the call.
//!
//! Every other use of `set_config` pins the client, unless it ends with the transaction.

use super::{Pin, StatementKind, classify_setting, make_local};
use crate::keep_warnings::value_for_server;
use crate::lexer::Token;

/// An argument of `set_config`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Argument {
    /// A text that the function receives unchanged.
    Text(Vec<u8>),
    Null,
    /// The parameter with this number, before it is bound.
    Parameter(u16),
    /// Not NULL, and only the server knows its text.
    Unknown,
}

/// A parameter's value in a Bind message.
#[derive(Clone, Copy, Debug)]
pub struct BindValue<'a> {
    /// `None`: NULL.
    pub bytes: Option<&'a [u8]>,
    pub is_binary: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct SetConfigCall {
    /// The column of the answer that has the new value.
    column: usize,
    name: Argument,
    value: Argument,
    is_local: Argument,
}

/// The `set_config` calls of one SELECT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetConfigCalls {
    list: Vec<SetConfigCall>,
    /// The number of columns of the SELECT.
    columns: usize,
    /// The portal was executed before. If it has no row now, the calls have not run again.
    pub is_resumed: bool,
}

/// The key words that end the list of columns.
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

/// The OIDs of "unspecified", `text`, `unknown` and `varchar` (`pg_type.dat`).
const TEXT_TYPES: [u32; 4] = [0, 25, 705, 1043];
const BOOL_TYPE: u32 = 16;

impl SetConfigCalls {
    /// Reads the tokens after SELECT. `None`: the proxy can't follow this statement.
    pub(super) fn parse(tokens: &[Token]) -> Option<Self> {
        let mut calls = Vec::new();
        for (at, column) in split_at_commas(tokens).enumerate() {
            match parse_call(at, column) {
                Some(call) => calls.push(call),
                None if is_stateless_column(column) => (),
                None => return None,
            }
        }
        // Another use of a parameter could make the server infer another type for it.
        let is_reused = |argument: &Argument| {
            let &Argument::Parameter(number) = argument else {
                return false;
            };
            let uses = tokens.iter().filter(|one| **one == Token::Parameter(number));
            uses.count() > 1
        };
        let is_unsure = |call: &SetConfigCall| is_reused(&call.name) || is_reused(&call.is_local);
        let columns = split_at_commas(tokens).count();
        (!calls.is_empty() && !calls.iter().any(is_unsure)).then_some(Self {
            list: calls,
            columns,
            is_resumed: false,
        })
    }

    /// Classifies the statement. A call that must pin does so before it runs, because an error
    /// later in the statement does not undo every setting (`seed`).
    pub(super) fn into_kind(self) -> StatementKind {
        let pins = |call: &SetConfigCall| match &call.name {
            Argument::Text(name) => {
                matches!(classify_setting(name.clone(), None), StatementKind::Pins(_))
            }
            name => !matches!(name, Argument::Parameter(_)),
        };
        if self.list.iter().any(pins) {
            return StatementKind::Pins(Pin::Setting);
        }
        StatementKind::SetConfig(self)
    }

    pub(super) fn has_parameters(&self) -> bool {
        let calls = self.list.iter();
        let mut all = calls.flat_map(|call| [&call.name, &call.value, &call.is_local]);
        all.any(|argument| matches!(argument, Argument::Parameter(_)))
    }

    /// The name and value argument of each call whose name is known.
    pub fn arguments(&self) -> impl Iterator<Item = (&[u8], &Argument)> {
        self.list.iter().filter_map(|call| match &call.name {
            Argument::Text(name) => Some((name.as_slice(), &call.value)),
            _ => None,
        })
    }

    /// Whether every name and `is_local` can be read from parameters of these types. `types` are
    /// those of the Parse message, four bytes each.
    pub fn accepts_types(&self, types: &[u8]) -> bool {
        let type_of = |argument: &Argument| {
            let &Argument::Parameter(number) = argument else {
                return 0;
            };
            let declared = types.as_chunks().0.get(usize::from(number).wrapping_sub(1));
            declared.map_or(0, |oid| u32::from_be_bytes(*oid))
        };
        self.list.iter().all(|call| {
            let flag = type_of(&call.is_local);
            TEXT_TYPES.contains(&type_of(&call.name)) && (flag == BOOL_TYPE || TEXT_TYPES.contains(&flag))
        })
    }

    /// Classifies the statement with these parameters, whose types it
    /// [`accepts_types`](Self::accepts_types). Of a value, it only reads whether it is NULL.
    pub fn bind_parameters(&self, parameters: &[BindValue]) -> StatementKind {
        let bound = |argument: &Argument, read: fn(&[u8], bool) -> Argument| {
            let &Argument::Parameter(number) = argument else {
                return argument.clone();
            };
            let Some(found) = parameters.get(usize::from(number).wrapping_sub(1)) else {
                return Argument::Unknown;
            };
            let read = |bytes| read(bytes, found.is_binary);
            found.bytes.map_or(Argument::Null, read)
        };
        let calls = self.list.iter().map(|call| SetConfigCall {
            column: call.column,
            // A text has the same bytes in both formats.
            name: bound(&call.name, |name, _| Argument::Text(name.to_ascii_lowercase())),
            value: bound(&call.value, |_, _| Argument::Unknown),
            is_local: bound(&call.is_local, |flag, is_binary| match (flag, is_binary) {
                (word, false) => Argument::Text(word.to_vec()),
                ([0], true) => Argument::Text(b"false".to_vec()),
                ([1], true) => Argument::Text(b"true".to_vec()),
                (_, true) => Argument::Unknown,
            }),
        });
        let list = calls.collect();
        Self { list, ..*self }.into_kind()
    }

    /// What the calls have set, given the server's row. `None`: the proxy can't tell.
    ///
    /// The format of the row does not matter: the function returns `text`.
    pub fn settings_from_row(&self, row: &[Option<&[u8]>]) -> Option<Vec<StatementKind>> {
        if row.len() != self.columns {
            return None;
        }
        let setting = |call: &SetConfigCall| {
            let Argument::Text(name) = &call.name else {
                return None;
            };
            let value = match &call.value {
                // This is a RESET. The row has the server's default, not the client's startup
                // value.
                Argument::Null => None,
                // The proxy has sent the server another value (see `keep_warnings`).
                Argument::Text(wanted) if value_for_server(name, wanted) != wanted => Some(wanted.clone()),
                _ => Some(row[call.column]?.to_vec()),
            };
            let said = classify_setting(name.clone(), value);
            let is_local = as_bool(&call.is_local)?;
            Some(if is_local { make_local(said) } else { said })
        };
        self.list.iter().map(setting).collect()
    }
}

fn as_bool(argument: &Argument) -> Option<bool> {
    let Argument::Text(text) = argument else {
        return None;
    };
    match text.to_ascii_lowercase().as_slice() {
        b"t" | b"true" | b"on" | b"yes" | b"y" | b"1" => Some(true),
        b"f" | b"false" | b"off" | b"no" | b"n" | b"0" => Some(false),
        _ => None,
    }
}

/// Splits at the commas outside of parentheses and brackets.
fn split_at_commas<'a, 'b>(tokens: &'a [Token<'b>]) -> impl Iterator<Item = &'a [Token<'b>]> {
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

/// Reads the column `[pg_catalog.]set_config(…) [AS name]`.
fn parse_call(at: usize, column: &[Token]) -> Option<SetConfigCall> {
    let column = match column {
        [column @ .., named, _] if named.is_keyword("as") => column,
        column => column,
    };
    let column = match column {
        [schema, Token::Sign(b'.'), column @ ..] if schema.is_name("pg_catalog") => column,
        column => column,
    };
    let [function, Token::Sign(b'('), arguments @ .., Token::Sign(b')')] = column else {
        return None;
    };
    let mut arguments = split_at_commas(arguments).map(parse_argument);
    let call = SetConfigCall {
        column: at,
        name: match arguments.next()?? {
            Argument::Text(name) => Argument::Text(name.to_ascii_lowercase()),
            name => name,
        },
        value: arguments.next()??,
        is_local: arguments.next()??,
    };
    (function.is_name("set_config") && arguments.next().is_none()).then_some(call)
}

/// Reads a literal or parameter, with at most one cast to the argument's own type. Any other
/// expression could be NULL without the proxy knowing it, or change a name.
fn parse_argument(tokens: &[Token]) -> Option<Argument> {
    const COLON: Token = Token::Sign(b':');
    let value = match tokens {
        [value, COLON, COLON, kind] if kind.is_any_keyword(&["text", "varchar", "bool", "boolean"]) => value,
        [value] => value,
        _ => return None,
    };
    match value {
        Token::Text(text) => Some(Argument::Text(text.clone())),
        Token::Parameter(number) => Some(Argument::Parameter(*number)),
        word if word.is_keyword("null") => Some(Argument::Null),
        word if word.is_any_keyword(&["true", "false"]) => word.name().map(Argument::Text),
        _ => None,
    }
}

/// Whether a column leaves no state in the session, and does not end the list of columns.
fn is_stateless_column(column: &[Token]) -> bool {
    let mut depth = 0_usize;
    column.iter().all(|token| {
        match token {
            Token::Sign(b'(') => depth += 1,
            Token::Sign(b')') => depth = depth.saturating_sub(1),
            _ => (),
        }
        !(super::may_change_session(token) || (depth == 0 && token.is_any_keyword(&CLAUSES)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::statement::classify_statements;

    fn said(sql: &str) -> StatementKind {
        classify_statements(sql.as_bytes(), true).unwrap().remove(0).said
    }

    fn calls(said: StatementKind) -> SetConfigCalls {
        match said {
            StatementKind::SetConfig(calls) => calls,
            other => panic!("{other:?} is not followed"),
        }
    }

    fn set(name: &str, value: Option<&str>) -> StatementKind {
        classify_setting(name.into(), value.map(Into::into))
    }

    fn binary(bytes: &[u8]) -> BindValue<'_> {
        BindValue {
            bytes: Some(bytes),
            is_binary: true,
        }
    }

    #[test]
    fn each_call_takes_its_value_from_its_own_column() {
        let sql = "SELECT 1, set_config('A', 'b', false) AS new, set_config('c', NULL, true)";
        let calls = calls(said(sql));
        let row = [Some(&b"1"[..]), Some(b"shown"), Some(b"default")];
        let expected = vec![set("a", Some("shown")), make_local(set("c", None))];
        assert_eq!(calls.settings_from_row(&row), Some(expected));
        assert_eq!(calls.settings_from_row(&row[1..]), None);
    }

    #[test]
    fn a_bound_value_comes_from_the_answer_and_not_from_its_bytes() {
        let prepared = calls(said("SELECT set_config($2, $1::text, $3)"));
        let bound = calls(prepared.bind_parameters(&[binary(b"12"), binary(b"App.Tenant"), binary(&[0])]));
        let expected = vec![set("app.tenant", Some("12594"))];
        assert_eq!(bound.settings_from_row(&[Some(b"12594")]), Some(expected));
        assert_eq!(prepared.bind_parameters(&[]), StatementKind::Pins(Pin::Setting));
    }

    #[test]
    fn a_name_or_flag_is_read_only_where_the_server_converts_nothing() {
        let prepared = calls(said("SELECT set_config($1::text, 'x', $2::bool)"));
        let types = |oids: [u32; 2]| oids.map(u32::to_be_bytes).concat();
        assert!(prepared.accepts_types(&[]) && prepared.accepts_types(&types([1043, 16])));
        assert!(!prepared.accepts_types(&types([1042, 16])) && !prepared.accepts_types(&types([25, 23])));
        // In binary, the letter `f` is a byte other than zero, and so it is true.
        let bound = calls(prepared.bind_parameters(&[binary(b"a.b"), binary(b"f")]));
        assert_eq!(bound.settings_from_row(&[Some(b"x")]), None);
    }

    #[test]
    fn a_statement_that_can_not_be_followed_pins() {
        let long_name = format!("SELECT set_config('a.{}', 'y', false)", "b".repeat(64));
        for sql in [
            "SELECT set_config('x', 'y', false) WHERE false",
            "SELECT set_config('x', 'y', false) LIMIT 0",
            "SELECT set_config('x', $1 || 'y', false)",
            "SELECT set_config('x', 'y', false), setseed(0.5)",
            "SELECT (SELECT set_config('x', 'y', false))",
            "SELECT DISTINCT set_config('x', 'y', false)",
            "SELECT set_config('seed', '0.5', false), set_config('x', 'y', false)",
            "SELECT $1::char(9), set_config($1, 'y', false)",
            "SELECT set_config(N'x ', 'y', false)",
            &long_name,
        ] {
            assert_eq!(said(sql), StatementKind::Pins(Pin::Setting), "{sql}");
        }
    }
}
