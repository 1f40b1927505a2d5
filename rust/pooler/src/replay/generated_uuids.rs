//! Makes a replayed INSERT keep the random UUIDs that the server had made and the client has seen.
//!
//! The replay writes the seen value into the statement. It does that only where the statement
//! itself lists its rows, so that each value meets the same row again.
//!
//! Rule: only a random value may be kept, because the server could have drawn any. A time or a
//! number of a sequence has an order, and the new primary may have given that number to another.

pub mod steps;

use std::fmt::Write;

use crate::lexer::{tokenize_with_spans, Span, Token};

/// Writes a returned UUID as SQL. `None` for any other value.
pub fn uuid_literal(is_binary: bool, value: &[u8]) -> Option<String> {
    let mut text = String::from("'");
    if is_binary && value.len() == 16 {
        for byte in value {
            write!(text, "{byte:02x}").ok()?;
        }
    } else if value.len() == 36 && value.iter().all(|at| at.is_ascii_hexdigit() || *at == b'-') {
        text += std::str::from_utf8(value).ok()?;
    } else {
        return None;
    }
    Some(text + "'")
}

/// A column of the table.
#[derive(Clone, Copy, Debug)]
pub struct TableColumn<'a> {
    pub name: &'a [u8],
    /// How many columns come before it.
    pub position: usize,
}

/// The values that the client has seen of one generated column.
#[derive(Debug)]
pub struct SeenValues<'a> {
    pub column: TableColumn<'a>,
    /// Its type, as SQL.
    pub kind: &'a str,
    /// Its value in the first rows, as SQL.
    pub values: Vec<String>,
    /// The SQL that makes its value in the other rows of a SELECT, if there may be any.
    pub rest: Option<String>,
}

/// Where an INSERT gets its rows from.
enum RowSource<'a> {
    Values(Vec<Vec<&'a [u8]>>),
    /// A SELECT whose rows have a fixed order.
    Select(&'a [u8]),
}

/// The parts of an `INSERT INTO table (columns) rows RETURNING …`.
pub struct Insert<'a> {
    sql: &'a [u8],
    /// The positions after the table's name, and after the last row.
    from: usize,
    to: usize,
    /// The name and the SQL of each listed column. Without a list, the rows follow the table.
    columns: Vec<(Vec<u8>, &'a [u8])>,
    rows: RowSource<'a>,
    /// Whether it has `ON CONFLICT DO NOTHING`.
    may_skip: bool,
}

impl<'a> Insert<'a> {
    /// `None` for any other statement. That includes `ON CONFLICT DO UPDATE`, which may return the
    /// key of an older row.
    pub fn parse(sql: &'a [u8], standard_strings: bool) -> Option<Self> {
        let first = tokenize_with_spans(sql, standard_strings).ok()?;
        let all = match &first[..] {
            [all @ .., last] if last.token == Token::Sign(b';') => all,
            all => all,
        };
        let is = |at, word| has_tokens_at(all, at, &[word]);
        let is_other = |at| is(at, ";") || has_tokens_at(all, at, &["do", "update"]);
        if !has_tokens_at(all, 0, &["insert", "into"]) || (0..all.len()).any(is_other) {
            return None;
        }
        let ends_name = |at| ["(", "default", "values", "select"].iter().any(|word| is(at, word));
        let mut at = (3..all.len()).find(|at| ends_name(*at))?;
        let (from, mut columns) = (all[at - 1].to, Vec::new());
        let text = |item: &[Span]| Some(&sql[item.first()?.from..item.last()?.to]);
        let rows = if has_tokens_at(all, at, &["default", "values"]) {
            at += 2;
            RowSource::Values(vec![Vec::new()])
        } else {
            if !is(at, "values") {
                for item in split_list(all, &mut at)? {
                    let [name] = item else { return None };
                    columns.push((name.token.name()?, text(item)?));
                }
            }
            if is(at, "values") {
                let mut rows = Vec::new();
                while rows.is_empty() || is(at, ",") {
                    at += 1;
                    let row: Option<Vec<_>> = split_list(all, &mut at)?.into_iter().map(text).collect();
                    rows.push(row.filter(|row| columns.is_empty() || row.len() == columns.len())?);
                }
                RowSource::Values(rows)
            } else {
                let begin = at;
                at = find_select_end(all, at)?;
                RowSource::Select(text(&all[begin..at])?)
            }
        };
        (is(at, "returning") || is(at, "on")).then(|| Self {
            sql,
            from,
            to: all[at - 1].to,
            columns,
            rows,
            may_skip: is(at, "on"),
        })
    }

    /// Whether the returned rows are the statement's first `count` rows. `is_whole` says that it
    /// has returned no more.
    pub fn returns_first_rows(&self, count: usize, is_whole: bool) -> bool {
        match &self.rows {
            RowSource::Values(rows) if is_whole || self.may_skip => count == rows.len(),
            RowSource::Values(rows) => count <= rows.len(),
            RowSource::Select(_) => !self.may_skip,
        }
    }

    /// Whether the server generates this column's value in this row.
    pub fn is_generated(&self, row: usize, column: TableColumn) -> bool {
        match (self.column_position(column), &self.rows) {
            (None, _) => true,
            (Some(at), RowSource::Values(rows)) => {
                (rows[row].get(at)).is_none_or(|sql| sql.eq_ignore_ascii_case(b"default"))
            }
            (Some(_), RowSource::Select(_)) => false,
        }
    }

    /// Where the rows have this column, or would have it if they are not too short.
    fn column_position(&self, column: TableColumn) -> Option<usize> {
        if self.columns.is_empty() {
            Some(column.position)
        } else {
            (self.columns.iter()).position(|(name, _)| name == column.name)
        }
    }

    /// The statement with these values in place of the generated ones.
    pub fn rewrite_with_values(&self, kept: &[SeenValues]) -> Vec<u8> {
        let mut names: Vec<Vec<u8>> = self.columns.iter().map(|(_, sql)| sql.to_vec()).collect();
        for one in kept.iter().filter(|one| self.column_position(one.column).is_none()) {
            let parts: Vec<_> = one.column.name.split(|byte| *byte == b'"').collect();
            names.push([b"\"", &parts.join(&b"\"\""[..])[..], b"\""].concat());
        }
        let names = if names.is_empty() {
            Vec::new()
        } else {
            [b" (", &names.join(&b", "[..])[..], b")"].concat()
        };
        let rows = match &self.rows {
            RowSource::Values(rows) => self.rewrite_values_list(rows, kept),
            RowSource::Select(select) => rewrite_select(select, kept),
        };
        let (front, back) = (&self.sql[..self.from], &self.sql[self.to..]);
        [front, &names, b" OVERRIDING SYSTEM VALUE ", &rows, back].concat()
    }

    fn rewrite_values_list(&self, rows: &[Vec<&[u8]>], kept: &[SeenValues]) -> Vec<u8> {
        let write = |(at, row): (usize, &Vec<&[u8]>)| {
            let mut row = row.clone();
            for one in kept.iter().filter(|one| self.is_generated(at, one.column)) {
                let value = one.values.get(at).map_or("DEFAULT", String::as_str);
                match self.column_position(one.column) {
                    Some(place) => {
                        row.resize(row.len().max(place + 1), b"DEFAULT");
                        row[place] = value.as_bytes();
                    }
                    None => row.push(value.as_bytes()),
                }
            }
            row.join(&b", "[..])
        };
        let rows: Vec<_> = rows.iter().enumerate().map(write).collect();
        [b"VALUES (", &rows.join(&b"), ("[..])[..], b")"].concat()
    }
}

fn rewrite_select(select: &[u8], kept: &[SeenValues]) -> Vec<u8> {
    let write = |one: &SeenValues| {
        let (values, kind) = (one.values.join(", "), one.kind);
        let seen = format!("(SELECT ARRAY[{values}]::{kind}[])[pg_catalog.row_number() OVER ()]");
        match &one.rest {
            Some(rest) => format!("COALESCE({seen}, {rest}::{kind})"),
            None => seen,
        }
    };
    let more: Vec<_> = kept.iter().map(write).collect();
    let front = format!("SELECT fm_rows.*, {} FROM (", more.join(", "));
    [front.as_bytes(), select, b") AS fm_rows"].concat()
}

/// The end of the SELECT at `at`, if it is one of those in which an ORM lists rows.
fn find_select_end(all: &[Span], mut at: usize) -> Option<usize> {
    // Django's `bulk_create`.
    if has_tokens_at(all, at, &["select", "*", "from", "unnest"]) {
        at += 4;
        return split_list(all, &mut at).map(|_| at);
    }
    // SQLAlchemy's "insertmanyvalues".
    has_tokens_at(all, at, &["select"]).then_some(())?;
    at = (at..all.len()).find(|at| has_tokens_at(all, *at, &["from"]))? + 1;
    has_tokens_at(all, at, &["(", "values"]).then_some(())?;
    split_list(all, &mut at)?;
    has_tokens_at(all, at, &["as", "imp_sen"]).then_some(())?;
    at += 2;
    split_list(all, &mut at)?;
    has_tokens_at(all, at, &["order", "by", "sen_counter"]).then_some(at + 3)
}

/// Whether these key words and signs begin at `at`.
fn has_tokens_at(all: &[Span], at: usize, words: &[&str]) -> bool {
    let fits = |(one, word): (&Span, &&str)| match one.token {
        Token::Sign(sign) => word.as_bytes() == [sign],
        _ => one.token.is_keyword(word),
    };
    let found = all.get(at..at + words.len());
    found.is_some_and(|found| found.iter().zip(words).all(fits))
}

/// Splits the parenthesis at `at` at its commas, and moves `at` behind it.
fn split_list<'s, 'a>(all: &'s [Span<'a>], at: &mut usize) -> Option<Vec<&'s [Span<'a>]>> {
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
