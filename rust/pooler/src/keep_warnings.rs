//! Keeps a server without the library sending warnings, even if its client has turned them off.
//!
//! Postgres reports a commit that no standby has confirmed only by a WARNING. With
//! `client_min_messages = error`, such a commit would look like a success. So the proxy sends the
//! server `warning` instead, and drops the notices that the client does not want.
//!
//! Rules
//! - The client receives the same notices as without a proxy, but SHOW says `warning`.
//! - The proxy replaces only a literal value in a SET or `set_config`. It can't change a DO block
//!   or a function. With the server's library, no commit succeeds with that warning.
//! - A default of the role, the database or the server is overridden at the login.

use crate::lexer::{Span, Token, tokenize_with_spans};

const NAME: &[u8] = b"client_min_messages";
const UNDER: &[u8] = b"min_messages";

/// The value to send to a server for a client's setting.
pub fn value_for_server<'a>(name: &[u8], value: &'a [u8]) -> &'a [u8] {
    if name == NAME && mutes_warnings(value) {
        b"warning"
    } else {
        value
    }
}

/// Whether this value of `client_min_messages` turns warnings off.
pub fn mutes_warnings(value: &[u8]) -> bool {
    value.eq_ignore_ascii_case(b"error")
}

/// Rewrites SQL that would turn warnings off. `None` if it needs no change.
pub fn rewrite_to_keep_warnings(sql: &[u8], standard_strings: bool) -> Option<Vec<u8>> {
    if !may_name_setting(sql) {
        return None;
    }
    let all = tokenize_with_spans(sql, standard_strings).ok()?;
    let (mut louder, mut from) = (Vec::new(), 0);
    for at in 0..all.len() {
        let Some(value) = find_muting_value(&all, at) else {
            continue;
        };
        louder.extend_from_slice(&sql[from..value.from]);
        louder.extend_from_slice(b"'warning'");
        from = value.to;
    }
    louder.extend_from_slice(&sql[from..]);
    (from > 0).then_some(louder)
}

/// Checks quickly whether the SQL may name the setting. Most statements cost no more than this.
fn may_name_setting(sql: &[u8]) -> bool {
    memchr::memchr_iter(b'_', sql).any(|at| {
        let found = sql.get(at + 1..at + 1 + UNDER.len());
        found.is_some_and(|found| found.eq_ignore_ascii_case(UNDER))
    })
}

/// The value of the SET or `set_config` that begins at `at`, if it turns warnings off.
fn find_muting_value<'a, 's>(all: &'a [Span<'s>], at: usize) -> Option<&'a Span<'s>> {
    let is_first = at == 0 || all[at - 1].token == Token::Sign(b';');
    let rest = &all[at + 1..];
    let (name, value) = if all[at].token.is_keyword("set") && is_first {
        let scope = rest.first()?.token.is_any_keyword(&["session", "local"]);
        let rest = &rest[usize::from(scope)..];
        let is_to = |token: &Token| token.is_keyword("to") || *token == Token::Sign(b'=');
        let end = rest.get(3);
        let is_whole = end.is_none_or(|end| end.token == Token::Sign(b';'));
        let is_set = is_whole && is_to(&rest.get(1)?.token);
        (rest.first().filter(|_| is_set)?, rest.get(2)?)
    } else if all[at].token.is_name("set_config") {
        let is_call = rest.first()?.token == Token::Sign(b'(')
            && rest.get(2)?.token == Token::Sign(b',')
            && rest.get(4)?.token == Token::Sign(b',');
        (rest.get(1).filter(|_| is_call)?, rest.get(3)?)
    } else {
        return None;
    };
    let is_it = token_text(&name.token).is_some_and(|found| found.eq_ignore_ascii_case(NAME));
    let mutes = token_text(&value.token).is_some_and(|found| mutes_warnings(&found));
    (is_it && mutes).then_some(value)
}

fn token_text(token: &Token) -> Option<Vec<u8>> {
    match token {
        Token::Text(text) => Some(text.clone()),
        token => token.name(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn louder(sql: &str) -> Option<String> {
        rewrite_to_keep_warnings(sql.as_bytes(), true).map(|sql| String::from_utf8(sql).unwrap())
    }

    #[test]
    fn pitfall_46_a_server_never_keeps_its_warnings() {
        for (sql, expected) in [
            ("SET client_min_messages=ERROR", "SET client_min_messages='warning'"),
            (
                "begin; set local \"Client_Min_Messages\" to 'error'; select 'error'",
                "begin; set local \"Client_Min_Messages\" to 'warning'; select 'error'",
            ),
            (
                "set session client_min_messages to E'error' ; commit",
                "set session client_min_messages to 'warning' ; commit",
            ),
            (
                "select pg_catalog.set_config('client_min_messages', 'error', $1), 1",
                "select pg_catalog.set_config('client_min_messages', 'warning', $1), 1",
            ),
        ] {
            assert_eq!(louder(sql).as_deref(), Some(expected), "{sql}");
        }
    }

    #[test]
    fn what_only_looks_like_it_is_left_alone() {
        for sql in [
            "set client_min_messages to notice",
            "set client_min_messages to warning",
            "update t set client_min_messages = 'error'",
            "select 'set client_min_messages = error'",
            "set log_min_messages = error",
            "set client_min_messages = error, x",
            "show client_min_messages",
            "set client_min_messages = 'error",
            "set client_min_messages",
            "select set_config('client_min_messages'",
        ] {
            assert_eq!(louder(sql), None, "{sql}");
        }
    }
}
