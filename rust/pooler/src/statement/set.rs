//! Reads the name and value from every form of SET and RESET.

use super::transaction_modes::characteristics;
use super::{may_be_truncated, set_to, until_the_end, Pin, Said};
use crate::lexer::Token;

pub(super) fn set(rest: &[Token]) -> Said {
    match rest {
        [first, rest @ ..] if first.is("local") => until_the_end(set_rest(rest)),
        rest => set_rest(rest),
    }
}

/// Reads what follows `SET [LOCAL]`. It is separate from `set`, so that a repeated LOCAL can't
/// cause deep recursion.
fn set_rest(rest: &[Token]) -> Said {
    match rest {
        [first, ..] if first.is_any(&["transaction", "constraints"]) => Said::SetTransaction,
        [first, second, rest @ ..] if first.is("session") && second.is("characteristics") => {
            characteristics(rest)
        }
        [first, second, value @ ..] if first.is("session") && second.is("authorization") => {
            set_value(b"session_authorization", value)
        }
        [first, rest @ ..] if first.is("session") => set_session(rest),
        rest => set_session(rest),
    }
}

fn set_session(rest: &[Token]) -> Said {
    match rest {
        [first, second, value @ ..] if first.is("time") && second.is("zone") => {
            set_time_zone(value)
        }
        [first, value @ ..] if first.is("names") => set_value(b"client_encoding", value),
        [first, value @ ..] if first.is("role") && !is_equals(value) => set_value(b"role", value),
        [first, value @ ..] if first.is("schema") => set_value(b"search_path", value),
        rest => {
            let end = rest
                .iter()
                .position(|token| is_equals(std::slice::from_ref(token)));
            match end.and_then(|end| Some((dotted(&rest[..end])?, &rest[end + 1..]))) {
                Some((name, value)) => set_value(&name, value),
                None => Said::Pins(Pin::Setting),
            }
        }
    }
}

fn set_time_zone(value: &[Token]) -> Said {
    match value {
        [local] if local.is("local") => set_to(b"timezone".to_vec(), None),
        [interval, Token::Text(offset), unit @ ..]
            if interval.is("interval") && is_offset(offset) && is_hours(unit) =>
        {
            // The server builds the same text (`flatten_set_variable_args`).
            let value = [b"INTERVAL '", &offset[..], b"'"].concat();
            set_to(b"timezone".to_vec(), Some(value))
        }
        value => set_value(b"timezone", value),
    }
}

/// Whether this is an offset in hours and minutes, such as `+01:00`.
fn is_offset(text: &[u8]) -> bool {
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
        [hour, to, minute] => hour.is("hour") && to.is("to") && minute.is("minute"),
        _ => false,
    }
}

fn is_equals(tokens: &[Token]) -> bool {
    tokens
        .first()
        .is_some_and(|token| token.is("to") || *token == Token::Sign(b'='))
}

/// Reads `name` or `name.name`, in lower case, because setting names ignore case.
fn dotted(tokens: &[Token]) -> Option<Vec<u8>> {
    match tokens {
        [name] => Some(name.name()?.to_ascii_lowercase()),
        [class, Token::Sign(b'.'), name] => Some(
            [class.name()?, name.name()?]
                .join(&b'.')
                .to_ascii_lowercase(),
        ),
        _ => None,
    }
}

fn set_value(name: &[u8], value: &[Token]) -> Said {
    let name = name.to_vec();
    if matches!(value, [token] if token.is("default")) {
        return set_to(name, None);
    }
    match flatten(&name, value) {
        Some(flat) => set_to(name, Some(flat)),
        None => Said::Pins(Pin::Setting),
    }
}

/// Joins a list of values into the text that `set_config` takes (`flatten_set_variable_args`).
fn flatten(name: &[u8], value: &[Token]) -> Option<Vec<u8>> {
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
            [Token::Sign(b'-'), Token::Number(digits)] => match number(digits) {
                zero if zero == b"0" => Some(zero),
                digits => Some([b"-", &digits[..]].concat()),
            },
            [Token::Number(digits)] | [Token::Sign(b'+'), Token::Number(digits)] => {
                Some(number(digits))
            }
            [Token::Text(text)] if is_quoted => Some(quote_name(text)),
            [Token::Text(text)] => Some(text.clone()),
            [word] if is_quoted => identifier(word).map(|name| quote_name(&name)),
            [word] => identifier(word),
            _ => None,
        })
        .collect();
    texts.map(|texts| texts.join(&b", "[..]))
}

/// The text of an identifier. `None`: the server may truncate it, or fold a capital letter that is
/// not ASCII, which depends on its encoding and locale.
fn identifier(token: &Token) -> Option<Vec<u8>> {
    let name = token.name()?;
    let is_folded = std::str::from_utf8(&name).is_ok_and(|text| text.to_lowercase() == text);
    let is_exact = is_folded || matches!(token, Token::Quoted(_));
    (is_exact && !may_be_truncated(&name)).then_some(name)
}

/// Normalises an integer as the server does: `60_000` is 60000, and `010` is 10. As the text of a
/// value, they would mean something else. A fraction, or a number beyond 32 bits, stays as written.
fn number(written: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(written)
        .replace('_', "")
        .to_ascii_lowercase();
    let whole = match text.strip_prefix("0x") {
        Some(digits) => i32::from_str_radix(digits, 16),
        None => text.parse::<i32>(),
    };
    whole.map_or_else(|_| written.to_vec(), |whole| whole.to_string().into_bytes())
}

/// Quotes a name as the server does, so that SHOW gives the same text. The server also quotes key
/// words, which this does not.
fn quote_name(name: &[u8]) -> Vec<u8> {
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

pub(super) fn reset(rest: &[Token]) -> Said {
    let default = |name: &[u8]| set_to(name.to_vec(), None);
    match rest {
        [all] if all.is("all") => Said::ResetAll,
        [time, zone] if time.is("time") && zone.is("zone") => default(b"timezone"),
        [first, second] if first.is("session") && second.is("authorization") => {
            default(b"session_authorization")
        }
        [first, ..] if first.is("transaction") => Said::SetTransaction,
        rest => dotted(rest).map_or(Said::Pins(Pin::Setting), |name| default(&name)),
    }
}

/// Whether each `set_config` has a literal `true` as its last argument, so that its effect ends
/// with the transaction. Applications select a tenant for row-level security in this way, and that
/// must not pin.
pub(super) fn sets_until_the_end(words: &[Token]) -> bool {
    // For each open parenthesis, whether it belongs to a `set_config`.
    let mut open = Vec::new();
    for (at, token) in words.iter().enumerate() {
        let (before, behind) = (&words[..at], &words[at + 1..]);
        let goes_on = match token {
            Token::Sign(b'(') => {
                let sets = before.last().is_some_and(|name| name.is_name("set_config"));
                open.push(sets);
                !(sets && is_seed(behind))
            }
            Token::Sign(b')') if open.pop() == Some(true) => {
                matches!(before, [.., Token::Sign(b','), last] if last.is("true"))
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
fn is_seed(arguments: &[Token]) -> bool {
    matches!(arguments, [Token::Text(name), ..] if name.eq_ignore_ascii_case(b"seed"))
}

#[cfg(test)]
mod tests {
    use super::{Pin, Said};
    use crate::statement::read;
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
        let local = local.map(|sql| (sql, Said::SetLocalUnseen));
        let pinning = pinning.map(|sql| (sql, Said::Pins(Pin::Setting)));
        for (sql, said) in local.into_iter().chain(pinning) {
            let all = read(sql.as_bytes(), true).unwrap();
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
            (
                &serializable,
                "default_transaction_isolation",
                "serializable",
            ),
        ] {
            let value = Some(value.into());
            let name = name.into();
            assert_eq!(
                read(sql.as_bytes(), true).unwrap()[0].said,
                Said::Set { name, value }
            );
        }
    }
}
