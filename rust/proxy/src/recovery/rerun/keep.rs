//! Rewrites an INSERT so that it keeps its generated values, and moves its sequences past them.
//!
//! The proxy asks inside a savepoint, with a search path of its own. So the client's operators and
//! functions have no say, and the rollback restores the client's path.

use flightmode_pooler::replay::generated::steps::Returned;
use flightmode_pooler::replay::generated::{literal, number, Insert, Kept, Target};
use flightmode_pooler::replay::script::Source;
use flightmode_wire::client::Bind;
use flightmode_wire::row::{is_binary, Row};

use super::aside::{Line, Stop, NO_VALUES, OWN};
use super::statements::Statements;

const GENERATED: &str = include_str!("generated.sql");
/// How far a sequence that is behind a kept value is moved at most.
const FURTHEST: i64 = 10_000;
/// How often an INSERT is tried at most, to move a sequence that the client's role can't use.
const MOST_TRIALS: usize = 100;

/// A statement as the client has sent it.
pub struct Original<'a> {
    pub sql: &'a [u8],
    /// `None` for a simple query.
    pub bind: Option<Bind<'a>>,
    /// Whether the request that runs it has its whole answer.
    pub is_answered: bool,
}

/// A row of `GENERATED`.
struct Column<'a> {
    place: usize,
    target: Target<'a>,
    kind: u32,
    kind_name: &'a str,
    /// The SQL that makes a value, and whether the client's role may run it.
    made: &'a str,
    may_make: bool,
    is_sequence: bool,
    /// How many defaults and triggers of the table may draw from a sequence.
    drawers: usize,
}

impl<'a> Column<'a> {
    fn read(row: &Row<'a>) -> Option<Self> {
        let text = |at: usize| std::str::from_utf8((*row.get(at)?)?).ok();
        Some(Self {
            place: text(0)?.parse().ok()?,
            target: Target {
                name: (*row.get(1)?)?,
                position: text(8)?.parse().ok()?,
            },
            kind: text(2)?.parse().ok()?,
            kind_name: text(3)?,
            made: text(4)?,
            is_sequence: text(5)? == "t",
            may_make: text(6)? == "t",
            drawers: text(7)?.parse().ok()?,
        })
    }
}

/// A field of the answer whose values a sequence has made.
struct Key<'a> {
    column: Column<'a>,
    field: usize,
    is_binary: bool,
}

impl Key<'_> {
    /// The highest number that the sequence has given to these rows.
    fn highest(&self, insert: &Insert, rows: &[Row]) -> Option<i64> {
        let all = rows.iter().enumerate();
        all.filter(|(at, _)| insert.generates(*at, self.column.target))
            .filter_map(|(_, row)| number(self.is_binary, (*row.get(self.field)?)?))
            .max()
    }
}

/// The statement with the values in `seen`. `None` if it is no INSERT that can keep any.
pub async fn keep(
    line: &mut Line<'_>,
    statements: &Statements<'_>,
    original: &Original<'_>,
    seen: &Returned<'_>,
) -> Result<Option<Source>, Stop> {
    let insert = Insert::read(original.sql, statements.standard_strings);
    let Some(insert) = insert.filter(|one| one.begins_with(seen.rows.len(), seen.is_whole)) else {
        return Ok(None);
    };
    let described = match original.bind {
        Some(bind) => line.describe(bind.statement).await?,
        None => line.parse(OWN, &query(original.sql)).await?,
    };
    let fields = described.origins();
    let Some((table, _)) = fields.iter().find(|(table, _)| *table != 0) else {
        return Ok(None);
    };
    enter(line).await?;
    let asked = GENERATED.replace("$TABLE", &table.to_string());
    let columns = line.query(asked).await?;
    leave(line).await?;
    let (mut kept, mut keys) = (Vec::new(), Vec::new());
    for column in columns.rows().filter_map(|row| Column::read(&row)) {
        let is_generated = (0..seen.rows.len()).any(|row| insert.generates(row, column.target));
        let field = fields.iter().position(|one| *one == (*table, column.place));
        let Some(field) = field.filter(|_| is_generated) else {
            continue;
        };
        let is_binary = original.bind.and_then(|bind| is_binary(bind.values, field)) == Some(true);
        let write = |row: &Row| literal(column.kind, is_binary, (*row.get(field)?)?);
        let Some(values) = seen.rows.iter().map(write).collect() else {
            continue;
        };
        kept.push(Kept {
            column: column.target,
            kind: column.kind_name,
            values,
            rest: (!seen.is_whole).then(|| column.made.to_owned()),
        });
        if column.is_sequence {
            keys.push(Key {
                column,
                field,
                is_binary,
            });
        }
    }
    if kept.is_empty() {
        return Ok(None);
    }
    let name = original.bind.map(|bind| bind.statement);
    statements.check_constants(line, original.sql, name).await?;
    let draws = (original.sql.windows(7)).any(|word| word.eq_ignore_ascii_case(b"nextval"));
    for key in &keys {
        // No `forget_numbers` can follow an open answer, so `lastval()` could find another number.
        if !original.is_answered && (draws || key.column.drawers > keys.len()) {
            return Err(Stop::Differs);
        }
        let highest = key.highest(&insert, &seen.rows).ok_or(Stop::Differs)?;
        if key.column.may_make {
            draw_past(line, key.column.made, highest).await?;
        } else {
            insert_past(line, original, &insert, key, highest).await?;
        }
    }
    forget_numbers(line).await?;
    let (sql, types) = (insert.with(&kept), described.types());
    Ok(Some(Source { sql, types }))
}

/// Makes `currval()` and `lastval()` fail. They can't return a kept key, and must return no other.
pub async fn forget_numbers(line: &mut Line<'_>) -> Result<(), Stop> {
    line.query("DISCARD SEQUENCES").await.map(drop)
}

/// Draws numbers until the sequence has passed `value`, so that it never gives that one out.
async fn draw_past(line: &mut Line<'_>, next: &str, value: i64) -> Result<(), Stop> {
    let sql = format!(
        "SELECT greatest(n, (SELECT max({next}) FROM \
         generate_series(1, least({value} - n, {FURTHEST})))) >= {value} FROM {next} AS n"
    );
    enter(line).await?;
    let has_passed = line.query(sql).await?.value() == Some(b"t");
    leave(line).await?;
    has_passed.then_some(()).ok_or(Stop::Differs)
}

/// Like `draw_past`, for a role that can draw from an identity's sequence only by an INSERT. It runs
/// the client's statement and rolls it back. A replayed statement has no effect that outlives that.
async fn insert_past(
    line: &mut Line<'_>,
    original: &Original<'_>,
    insert: &Insert<'_>,
    key: &Key<'_>,
    value: i64,
) -> Result<(), Stop> {
    for _ in 0..MOST_TRIALS {
        line.query("SAVEPOINT fm_own").await?;
        let reply = if let Some(bind) = original.bind {
            line.execute(bind.statement, bind.values).await?
        } else {
            line.parse(OWN, &query(original.sql)).await?;
            line.execute(OWN, NO_VALUES).await?
        };
        leave(line).await?;
        let rows: Vec<_> = reply.rows().collect();
        if !insert.begins_with(rows.len(), true) {
            break;
        } else if key.highest(insert, &rows) >= Some(value) {
            return Ok(());
        }
    }
    Err(Stop::Differs)
}

fn query(sql: &[u8]) -> Source {
    let (sql, types) = (sql.to_vec(), Vec::new());
    Source { sql, types }
}

async fn enter(line: &mut Line<'_>) -> Result<(), Stop> {
    line.query("SAVEPOINT fm_own").await?;
    let path = "SET LOCAL search_path = pg_catalog, pg_temp";
    line.query(path).await.map(drop)
}

async fn leave(line: &mut Line<'_>) -> Result<(), Stop> {
    line.query("ROLLBACK TO fm_own").await?;
    line.query("RELEASE fm_own").await.map(drop)
}
