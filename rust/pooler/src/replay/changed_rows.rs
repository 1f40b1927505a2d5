//! Asks whether others have had the rows of an UPDATE or DELETE since the client got its answer.
//!
//! The statement had locked them, and the client may rely on that. Its answer is only a count,
//! which stays the same when others change those rows in the gap, or when other rows take their
//! place. So the replay first locks the rows that the statement will change. If they are as many as
//! before, and nobody has had one in the gap, they are the same rows with the same contents.

use flightmode_wire::frame::HEADER;

use super::generated_uuids::steps::{find_runs, RecordedStep};
use super::xid_horizon::XidBounds;
use crate::lexer::{tokenize_with_spans, Span, Token};

/// The parts of an UPDATE or DELETE that choose its rows.
#[derive(Debug, PartialEq, Eq)]
pub struct RowFilter<'a> {
    /// The table, with ONLY and its alias.
    table: &'a [u8],
    /// The WHERE clause, or nothing.
    filter: &'a [u8],
    deletes: bool,
}

impl<'a> RowFilter<'a> {
    /// `None` for any other statement. `obstacles` has refused those that join tables or share a
    /// query.
    pub fn parse(sql: &'a [u8], standard_strings: bool) -> Option<Self> {
        let mut all = tokenize_with_spans(sql, standard_strings).ok()?;
        all.retain(|one| one.token != Token::Sign(b';'));
        let first = &all.first()?.token;
        let begin = [("update", 1), ("delete", 2)]
            .into_iter()
            .find_map(|(word, begin)| first.is_keyword(word).then_some(begin))?;
        let end = find_clause(&all, "returning").unwrap_or(all.len());
        let filter = find_clause(&all[..end], "where").unwrap_or(end);
        let table_end = find_clause(&all[..filter], "set").unwrap_or(filter);
        let cut = |from: usize, to: usize| match all.get(from..to) {
            Some(part @ [first, ..]) => &sql[first.from..part[part.len() - 1].to],
            _ => &[][..],
        };
        Some(Self {
            table: cut(begin, table_end),
            filter: cut(filter, end),
            deletes: first.is_keyword("delete"),
        })
    }

    /// The query that locks the rows, and counts all of them and those that others may have had in
    /// the gap. It has the statement's parameters.
    ///
    /// A visible row without a commit time is the replay's own, or very old. An `xmax` stays after
    /// a rollback, so it shows each other holder. One that may be a multixact's always counts. A
    /// row also counts if a foreign key carries the change to other rows, because the query skips
    /// those.
    ///
    /// VACUUM can erase an `xmax`. So an old row without one counts, if the first run had left one.
    /// On another server, `xid_horizon` asks for that VACUUM.
    pub fn build_lock_query(&self, bounds: &XidBounds) -> Vec<u8> {
        let [is_new, was_held] = ["made", "locked"].map(|column| bounds.build_gap_condition(column));
        let lost = bounds.lost_xid.unwrap_or(0) as u32;
        let is_erased = format!("{} AND NOT {is_new}", bounds.has_first_run);
        let (action, lock) = if self.deletes {
            ("confdeltype", "UPDATE")
        } else {
            ("confupdtype", "NO KEY UPDATE")
        };
        let front = format!(
            "SELECT pg_catalog.count(*), pg_catalog.count(*) FILTER (WHERE \
             ({is_new} AND pg_catalog.pg_xact_commit_timestamp(made) IS NOT NULL) \
             OR CASE WHEN locked OPERATOR(pg_catalog.=) '0'::pg_catalog.xid THEN {is_erased} \
             WHEN pg_catalog.mxid_age(locked) OPERATOR(pg_catalog.>) 0 THEN true \
             WHEN locked OPERATOR(pg_catalog.=) ANY (ARRAY[made, '{lost}', \
             pg_catalog.xid(pg_catalog.pg_current_xact_id())]) THEN false ELSE {was_held} END \
             OR EXISTS (SELECT FROM pg_catalog.pg_constraint \
             WHERE confrelid OPERATOR(pg_catalog.=) home \
             AND {action} OPERATOR(pg_catalog.=) ANY ('{{c,n,d}}'))) \
             FROM (SELECT tableoid, xmin, xmax FROM "
        );
        let back = format!(" FOR {lock}) AS fm_rows (home, made, locked)");
        let (front, back) = (front.as_bytes(), back.as_bytes());
        [front, self.table, b" ", self.filter, back].concat()
    }
}

/// The place of the first such key word outside of parentheses.
fn find_clause(all: &[Span], word: &str) -> Option<usize> {
    let (mut depth, mut follows_dot) = (0_usize, false);
    all.iter().position(|one| {
        match one.token {
            Token::Sign(b'(') => depth += 1,
            Token::Sign(b')') => depth = depth.saturating_sub(1),
            _ => (),
        }
        let is_column = std::mem::replace(&mut follows_dot, one.token == Token::Sign(b'.'));
        depth == 0 && !is_column && one.token.is_keyword(word)
    })
}

/// What the client was told about the rows of a statement.
#[derive(Debug, PartialEq, Eq)]
pub enum ReportedRows<'a> {
    /// It has failed, has changed no row, or has no answer yet.
    Nothing,
    /// How many rows it has changed.
    Count(&'a [u8]),
    /// The client has not fetched all rows, so it got no count.
    NoCount,
}

/// Finds the count in the answers to the Query or Bind that `steps` begins with.
pub fn find_count<'a>(steps: &[RecordedStep<'a>]) -> ReportedRows<'a> {
    let Some(run) = find_runs(steps).into_iter().next() else {
        return ReportedRows::Nothing;
    };
    let tag = run.answers.iter().find(|answer| answer[0] == b'C');
    let count = tag.and_then(|tag| tag[HEADER..tag.len() - 1].rsplit(|at| *at == b' ').next());
    match count {
        None if run.has_answer_tag(b's') => ReportedRows::NoCount,
        None | Some(b"0") => ReportedRows::Nothing,
        Some(count) => ReportedRows::Count(count),
    }
}
