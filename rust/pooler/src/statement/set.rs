//! Reads the name and value from every form of SET and RESET.

use super::transaction_modes::parse_characteristics;
use super::{Pin, StatementKind, classify_setting, make_local, may_be_truncated};
use crate::lexer::Token;

pub(super) fn parse_set(rest: &[Token]) -> StatementKind {
    match rest {
        [first, rest @ ..] if first.is_keyword("local") => make_local(parse_set_target(rest)),
        rest => parse_set_target(rest),
    }
}

/// Reads what follows `SET [LOCAL]`. It is separate from `parse_set`, so that a repeated LOCAL
/// can't cause deep recursion.
fn parse_set_target(rest: &[Token]) -> StatementKind {
    match rest {
        [first, ..] if first.is_any_keyword(&["transaction", "constraints"]) => StatementKind::SetTransaction,
        [first, second, rest @ ..] if first.is_keyword("session") && second.is_keyword("characteristics") => {
            parse_characteristics(rest)
        }
        [first, second, value @ ..] if first.is_keyword("session") && second.is_keyword("authorization") => {
            parse_set_value(b"session_authorization", value)
        }
        [first, rest @ ..] if first.is_keyword("session") => parse_set_session(rest),
        rest => parse_set_session(rest),
    }
}

fn parse_set_session(rest: &[Token]) -> StatementKind {
    match rest {
        [first, second, value @ ..] if first.is_keyword("time") && second.is_keyword("zone") => parse_time_zone(value),
        [first, value @ ..] if first.is_keyword("names") => parse_set_value(b"client_encoding", value),
        [first, value @ ..] if first.is_keyword("role") && !is_to_or_equals(value) => parse_set_value(b"role", value),
        [first, value @ ..] if first.is_keyword("schema") => parse_set_value(b"search_path", value),
        rest => {
            let end = rest
                .iter()
                .position(|token| is_to_or_equals(std::slice::from_ref(token)));
            match end.and_then(|end| Some((parse_setting_name(&rest[..end])?, &rest[end + 1..]))) {
                Some((name, value)) => parse_set_value(&name, value),
                None => StatementKind::Pins(Pin::Setting),
            }
        }
    }
}

fn parse_time_zone(value: &[Token]) -> StatementKind {
    match value {
        [local] if local.is_keyword("local") => classify_setting(b"timezone".to_vec(), None),
        [interval, Token::Text(offset), unit @ ..]
            if interval.is_keyword("interval") && is_utc_offset(offset) && is_hours(unit) =>
        {
            // The server builds the same text (`flatten_set_variable_args`).
            let value = [b"INTERVAL '", &offset[..], b"'"].concat();
            classify_setting(b"timezone".to_vec(), Some(value))
        }
        value => parse_set_value(b"timezone", value),
    }
}

/// Whether this is an offset in hours and minutes, such as `+01:00`.
fn is_utc_offset(text: &[u8]) -> bool {
    let signed = text.strip_prefix(b"+").or(text.strip_prefix(b"-"));
    match signed.unwrap_or(text) {
        [hours @ .., b':', ten, one] => {
            (1..=2).contains(&hours.len()) && hours.iter().chain([ten, one]).all(u8::is_ascii_digit)
        }
        _ => false,
    }
}

fn is_hours(unit: &[Token]) -> bool {
    match unit {
        [] => true,
        [hour, to, minute] => hour.is_keyword("hour") && to.is_keyword("to") && minute.is_keyword("minute"),
        _ => false,
    }
}

fn is_to_or_equals(tokens: &[Token]) -> bool {
    tokens
        .first()
        .is_some_and(|token| token.is_keyword("to") || *token == Token::Sign(b'='))
}

/// Reads `name` or `name.name`, in lower case, because setting names ignore case.
fn parse_setting_name(tokens: &[Token]) -> Option<Vec<u8>> {
    match tokens {
        [name] => Some(name.name()?.to_ascii_lowercase()),
        [class, Token::Sign(b'.'), name] => Some([class.name()?, name.name()?].join(&b'.').to_ascii_lowercase()),
        _ => None,
    }
}

fn parse_set_value(name: &[u8], value: &[Token]) -> StatementKind {
    let name = name.to_vec();
    if matches!(value, [token] if token.is_keyword("default")) {
        return classify_setting(name, None);
    }
    match flatten_values(&name, value) {
        Some(flat) => classify_setting(name, Some(flat)),
        None => StatementKind::Pins(Pin::Setting),
    }
}

/// Joins a list of values into the text that `set_config` takes (`flatten_set_variable_args`).
fn flatten_values(name: &[u8], value: &[Token]) -> Option<Vec<u8>> {
    const QUOTED_LISTS: [&[u8]; 4] = [
        b"search_path",
        b"temp_tablespaces",
        b"session_preload_libraries",
        b"local_preload_libraries",
    ];
    let is_quoted = QUOTED_LISTS.contains(&name);
    let elements = value.split(|token| *token == Token::Sign(b','));
    let texts: Option<Vec<Vec<u8>>> = elements
        .map(|element| match element {
            [Token::Sign(b'-'), Token::Number(digits)] => match normalize_integer(digits) {
                zero if zero == b"0" => Some(zero),
                digits => Some([b"-", &digits[..]].concat()),
            },
            [Token::Number(digits)] | [Token::Sign(b'+'), Token::Number(digits)] => Some(normalize_integer(digits)),
            [Token::Text(text)] if is_quoted => Some(quote_name(text)),
            [Token::Text(text)] => Some(text.clone()),
            [word] if is_quoted => identifier_text(word).map(|name| quote_name(&name)),
            [word] => identifier_text(word),
            _ => None,
        })
        .collect();
    texts.map(|texts| texts.join(&b", "[..]))
}

/// The text of an identifier. `None`: the server may truncate it, or fold a capital letter that is
/// not ASCII, which depends on its encoding and locale.
fn identifier_text(token: &Token) -> Option<Vec<u8>> {
    let name = token.name()?;
    let is_folded = std::str::from_utf8(&name).is_ok_and(|text| text.to_lowercase() == text);
    let is_exact = is_folded || matches!(token, Token::Quoted(_));
    (is_exact && !may_be_truncated(&name)).then_some(name)
}

/// Normalises an integer as the server does: `60_000` is 60000, and `010` is 10. As the text of a
/// value, they would mean something else. A fraction, or a number beyond 32 bits, stays as written.
fn normalize_integer(written: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(written).replace('_', "").to_ascii_lowercase();
    let whole = match text.strip_prefix("0x") {
        Some(digits) => i32::from_str_radix(digits, 16),
        None => text.parse::<i32>(),
    };
    whole.map_or_else(|_| written.to_vec(), |whole| whole.to_string().into_bytes())
}

/// Quotes a name as the server does, so that SHOW gives the same text. The server also quotes key
/// words, which this does not.
pub fn quote_name(name: &[u8]) -> Vec<u8> {
    let is_plain = |byte: &u8| matches!(byte, b'a'..=b'z' | b'_' | b'0'..=b'9');
    if name.first().is_some_and(|first| !first.is_ascii_digit()) && name.iter().all(is_plain) {
        return name.to_vec();
    }
    let mut quoted = vec![b'"'];
    for byte in name {
        quoted.push(*byte);
        if *byte == b'"' {
            quoted.push(b'"');
        }
    }
    quoted.push(b'"');
    quoted
}

pub(super) fn parse_reset(rest: &[Token]) -> StatementKind {
    let default = |name: &[u8]| classify_setting(name.to_vec(), None);
    match rest {
        [all] if all.is_keyword("all") => StatementKind::ResetAll,
        [time, zone] if time.is_keyword("time") && zone.is_keyword("zone") => default(b"timezone"),
        [first, second] if first.is_keyword("session") && second.is_keyword("authorization") => {
            default(b"session_authorization")
        }
        [first, ..] if first.is_keyword("transaction") => StatementKind::SetTransaction,
        rest => parse_setting_name(rest).map_or(StatementKind::Pins(Pin::Setting), |name| default(&name)),
    }
}

/// Whether each `set_config` has a literal `true` as its last argument, so that its effect ends
/// with the transaction. Applications select a tenant for row-level security in this way, and that
/// must not pin.
pub(super) fn sets_only_locally(words: &[Token]) -> bool {
    // For each open parenthesis, whether it belongs to a `set_config`.
    let mut open = Vec::new();
    for (at, token) in words.iter().enumerate() {
        let (before, behind) = (&words[..at], &words[at + 1..]);
        let goes_on = match token {
            Token::Sign(b'(') => {
                let sets = before.last().is_some_and(|name| name.is_name("set_config"));
                open.push(sets);
                !(sets && is_seed_setting(behind))
            }
            Token::Sign(b')') if open.pop() == Some(true) => {
                matches!(before, [.., Token::Sign(b','), last] if last.is_keyword("true"))
            }
            name if name.is_name("set_config") => behind.first() == Some(&Token::Sign(b'(')),
            name => !name.is_name("setseed"),
        };
        if !goes_on {
            return false;
        }
    }
    true
}

/// Whether the first argument is `seed`, the one setting that outlasts its transaction anyway.
fn is_seed_setting(arguments: &[Token]) -> bool {
    matches!(arguments, [Token::Text(name), ..] if name.eq_ignore_ascii_case(b"seed"))
}

#[cfg(test)]
mod tests {
    use super::{Pin, StatementKind};
    use crate::statement::classify_statements;
    use crate::transaction::Effect;

    #[test]
    fn pitfall_02_a_call_that_sets_until_the_end_of_its_transaction_pins_nothing() {
        let local = [
            "SELECT set_config('app.tenant', $1, true)",
            "select pg_catalog.set_config($1, $2, TRUE), set_config('b', lower($3 || 'x'), true)",
            "WITH t AS (SELECT set_config('x', set_config('y', 'z', true), true)) TABLE t",
            "SELECT set_config('x', 'y', true) FROM t",
        ];
        let pinning = [
            "SELECT set_config('x', set_config('y', 'z', false), true)",
            "SELECT set_config('x', $1, not true)",
            "SELECT set_config('x', $1, true), setseed(0.5)",
            "SELECT set_config('x', $1, true), pg_notify('a', 'b')",
            "SELECT set_config, true",
        ];
        let local = local.map(|sql| (sql, StatementKind::SetLocalUnseen));
        let pinning = pinning.map(|sql| (sql, StatementKind::Pins(Pin::Setting)));
        for (sql, said) in local.into_iter().chain(pinning) {
            let all = classify_statements(sql.as_bytes(), true).unwrap();
            assert_eq!(all[0].said, said, "{sql}");
            assert_eq!(all[0].effect, Effect::MayWrite, "{sql}");
        }
    }

    #[test]
    fn a_value_is_handed_on_as_the_server_hands_it_on_to_itself() {
        let characteristics = "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL";
        let serializable = format!("{characteristics} SERIALIZABLE");
        for (sql, name, value) in [
            ("SET work_mem = 60_000", "work_mem", "60000"),
            ("SET work_mem = 0x1_000", "work_mem", "4096"),
            ("SET work_mem = 0100", "work_mem", "100"),
            (
                "SET TIME ZONE INTERVAL '+00:00' HOUR TO MINUTE",
                "timezone",
                "INTERVAL '+00:00'",
            ),
            (&serializable, "default_transaction_isolation", "serializable"),
        ] {
            let value = Some(value.into());
            let name = name.into();
            assert_eq!(
                classify_statements(sql.as_bytes(), true).unwrap()[0].said,
                StatementKind::Set { name, value }
            );
        }
    }
}
