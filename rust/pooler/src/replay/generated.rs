//! Makes a replayed INSERT keep the values that the server had generated and the client has seen.
//!
//! After a failover, a sequence skips numbers. So `INSERT … RETURNING id` would never give the same
//! answer. The replay writes the seen value into the statement instead. It does that only for a
//! plain `VALUES` list, and for defaults that do nothing but make a value.

use std::fmt::Write;

use flightmode_wire::client::FromClient;
use flightmode_wire::frame::HEADER;
use flightmode_wire::row::{values, Row};

use super::tape::Exchange;
use super::{moment, requests};
use crate::lexer::{spans, Span, Token};

/// A statement that has run, and the rows that it has returned.
#[derive(Debug, PartialEq, Eq)]
pub struct Returned<'a> {
    /// The place of its Query or Bind among the messages of the exchange.
    pub at: usize,
    pub rows: Vec<Row<'a>>,
}

/// Finds the statements of a complete exchange that have returned rows without an error.
pub fn returned<'a>(exchange: &Exchange<'a>) -> Vec<Returned<'a>> {
    let mut answers = exchange.answers();
    let (mut found, mut bound) = (Vec::new(), None);
    for (at, message) in requests(exchange.sent).enumerate() {
        let (from, last): (_, &[u8]) = match message {
            FromClient::Bind(bind) => {
                bound = Some((bind.portal, at));
                continue;
            }
            FromClient::Query(_) => (Some(at), b"Z"),
            FromClient::Execute { portal, .. } => {
                let own = bound.take().filter(|(name, _)| *name == portal);
                (own.map(|(_, at)| at), b"CsI")
            }
            FromClient::Sync => (None, b"Z"),
            _ => continue,
        };
        let mut rows = Vec::new();
        for answer in answers.by_ref() {
            match answer[0] {
                b'E' => return found,
                b'D' => rows.extend(values(&answer[HEADER..])),
                tag if last.contains(&tag) => break,
                _ => (),
            }
        }
        if let (Some(at), false) = (from, rows.is_empty()) {
            found.push(Returned { at, rows });
        }
    }
    found
}

/// Writes a returned value as SQL. `None` for a binary value of another type than these.
pub fn literal(kind: u32, is_binary: bool, value: &[u8]) -> Option<String> {
    if !is_binary {
        let text = std::str::from_utf8(value).ok()?;
        let is_plain = text.is_ascii() && !text.contains(['\'', '\\']);
        return is_plain.then(|| format!("'{text}'"));
    }
    let micros = || value.try_into().ok().map(i64::from_be_bytes);
    Some(match kind {
        20 | 21 | 23 => format!("'{}'", number(true, value)?),
        1114 => moment("timestamp", micros()?),
        1184 => moment("timestamptz", micros()?),
        2950 => {
            let mut text = String::from("'");
            for byte in value {
                write!(text, "{byte:02x}").ok()?;
            }
            text + "'"
        }
        _ => return None,
    })
}

/// Reads a returned integer.
pub fn number(is_binary: bool, value: &[u8]) -> Option<i64> {
    match (is_binary, value.len()) {
        (false, _) => std::str::from_utf8(value).ok()?.parse().ok(),
        (true, 2) => value.try_into().ok().map(i16::from_be_bytes).map(i64::from),
        (true, 4) => value.try_into().ok().map(i32::from_be_bytes).map(i64::from),
        (true, _) => value.try_into().ok().map(i64::from_be_bytes),
    }
}

/// The parts of an `INSERT INTO table (columns) VALUES (…), … RETURNING …`.
pub struct Insert<'a> {
    sql: &'a [u8],
    /// The positions after the table's name, and after the last row.
    from: usize,
    to: usize,
    /// The name and the SQL of each listed column.
    columns: Vec<(Vec<u8>, &'a [u8])>,
    rows: Vec<Vec<&'a [u8]>>,
}

impl<'a> Insert<'a> {
    /// `None` for any other statement. That includes `ON CONFLICT DO UPDATE`, which may return the
    /// key of an older row.
    pub fn read(sql: &'a [u8], standard_strings: bool) -> Option<Self> {
        let first = spans(sql, standard_strings).ok()?;
        let all = match &first[..] {
            [all @ .., last] if last.token == Token::Sign(b';') => all,
            all => all,
        };
        let is = |at: usize, word| all.get(at).is_some_and(|one| one.token.is(word));
        let is_sign = |at: usize, sign| {
            all.get(at)
                .is_some_and(|one| one.token == Token::Sign(sign))
        };
        let is_other = |at| is_sign(at, b';') || (is(at, "do") && is(at + 1, "update"));
        if !is(0, "insert") || !is(1, "into") || (0..all.len()).any(is_other) {
            return None;
        }
        let mut at = (3..all.len()).find(|at| is_sign(*at, b'(') || is(*at, "default"))?;
        if (3..at).any(|at| is(at, "values") || is(at, "select")) {
            return None;
        }
        let (from, mut columns, mut rows) = (all[at - 1].to, Vec::new(), Vec::new());
        let text = |item: &[Span]| Some(&sql[item.first()?.from..item.last()?.to]);
        if is(at, "default") {
            rows.push(Vec::new());
            at += 1;
            is(at, "values").then_some(())?;
            at += 1;
        } else {
            for item in list(all, &mut at)? {
                let [name] = item else { return None };
                columns.push((name.token.name()?, text(item)?));
            }
            while (rows.is_empty() && is(at, "values")) || (!rows.is_empty() && is_sign(at, b',')) {
                at += 1;
                let row: Option<Vec<_>> = list(all, &mut at)?.into_iter().map(text).collect();
                rows.push(row.filter(|row| row.len() == columns.len())?);
            }
        }
        (!rows.is_empty() && (is(at, "returning") || is(at, "on"))).then(|| Self {
            sql,
            from,
            to: all[at - 1].to,
            columns,
            rows,
        })
    }

    pub fn rows(&self) -> usize {
        self.rows.len()
    }

    /// Whether the server generates this column's value in this row.
    pub fn generates(&self, row: usize, column: &[u8]) -> bool {
        let listed = self.columns.iter().position(|(name, _)| name == column);
        listed.is_none_or(|at| self.rows[row][at].eq_ignore_ascii_case(b"default"))
    }

    /// The statement with these values in place of the generated ones. `kept` has a column's name,
    /// and its value in each row.
    pub fn with(&self, kept: &[(&[u8], Vec<String>)]) -> Vec<u8> {
        let mut names: Vec<Vec<u8>> = self.columns.iter().map(|(_, sql)| sql.to_vec()).collect();
        let mut rows = self.rows.clone();
        for (column, values) in kept {
            let listed = self.columns.iter().position(|(name, _)| name == column);
            if listed.is_none() {
                let parts: Vec<_> = column.split(|byte| *byte == b'"').collect();
                names.push([b"\"", &parts.join(&b"\"\""[..])[..], b"\""].concat());
            }
            for (at, (row, value)) in rows.iter_mut().zip(values).enumerate() {
                match listed {
                    None => row.push(value.as_bytes()),
                    Some(place) if self.generates(at, column) => row[place] = value.as_bytes(),
                    Some(_) => (),
                }
            }
        }
        let rows: Vec<_> = rows.iter().map(|row| row.join(&b", "[..])).collect();
        [
            &self.sql[..self.from],
            b" (",
            &names.join(&b", "[..]),
            b") OVERRIDING SYSTEM VALUE VALUES (",
            &rows.join(&b"), ("[..]),
            b")",
            &self.sql[self.to..],
        ]
        .concat()
    }
}

/// Splits the parenthesis at `at` at its commas, and moves `at` behind it.
fn list<'s, 'a>(all: &'s [Span<'a>], at: &mut usize) -> Option<Vec<&'s [Span<'a>]>> {
    (all.get(*at)?.token == Token::Sign(b'(')).then_some(())?;
    let (mut items, mut from, mut depth) = (Vec::new(), *at + 1, 0_usize);
    for (place, one) in all.iter().enumerate().skip(from) {
        match (&one.token, depth) {
            (Token::Sign(b'(' | b'['), _) => depth += 1,
            (Token::Sign(sign @ (b',' | b')')), 0) => {
                items.push(&all[from..place]);
                from = place + 1;
                if *sign == b')' {
                    *at = from;
                    return Some(items);
                }
            }
            (Token::Sign(b')' | b']'), _) => depth = depth.checked_sub(1)?,
            _ => (),
        }
    }
    None
}
