//! Rewrites an INSERT so that it keeps its random UUIDs (see `replay::generated_uuids`).

use flightmode_pooler::replay::generated_uuids::steps::{collect_returned_rows, RecordedStep};
use flightmode_pooler::replay::generated_uuids::{uuid_literal, Insert, SeenValues, TableColumn};
use flightmode_pooler::replay::script::PreparedSql;
use flightmode_wire::row::{is_binary_column, RowValues};

use super::connection::{ReplayAbort, ReplayConnection, OWN};
use super::statements::ReplayStatements;

const GENERATED: &str = include_str!("generated.sql");

/// The statement of the first step with the UUIDs that the client has seen. `None` if it is no
/// INSERT that can keep any.
pub async fn keep_uuids(
    line: &mut ReplayConnection<'_>,
    statements: &ReplayStatements<'_>,
    steps: &[RecordedStep<'_>],
) -> Result<Option<PreparedSql>, ReplayAbort> {
    let (Some(seen), Some((sql, bind))) = (collect_returned_rows(steps), statements.find_sql(&steps[0])) else {
        return Ok(None);
    };
    let insert = Insert::parse(sql, statements.standard_strings);
    let Some(insert) = insert.filter(|one| one.returns_first_rows(seen.rows.len(), seen.is_whole)) else {
        return Ok(None);
    };
    let described = if let Some(bind) = bind {
        line.describe(bind.statement).await?
    } else {
        let (sql, types) = (sql.to_vec(), Vec::new());
        line.parse(OWN, &PreparedSql { sql, types }).await?
    };
    let fields = described.column_origins();
    let Some((table, _)) = fields.iter().find(|(table, _)| *table != 0) else {
        return Ok(None);
    };
    let asked = GENERATED.replace("$TABLE", &table.to_string());
    let columns = line.query_catalog(&asked).await?;
    let keep_column = |(place, column)| {
        let field = fields.iter().position(|one| *one == (*table, place))?;
        (0..seen.rows.len()).find(|row| insert.is_generated(*row, column))?;
        let is_binary = bind.and_then(|bind| is_binary_column(bind.values, field)) == Some(true);
        let write = |row: &RowValues| uuid_literal(is_binary, (*row.get(field)?)?);
        Some(SeenValues {
            column,
            kind: "pg_catalog.uuid",
            values: seen.rows.iter().map(write).collect::<Option<_>>()?,
            rest: (!seen.is_whole).then(|| "pg_catalog.gen_random_uuid()".to_owned()),
        })
    };
    let all = columns.rows().filter_map(|row| parse_column_row(&row));
    let kept: Vec<_> = all.filter_map(keep_column).collect();
    if kept.is_empty() {
        return Ok(None);
    }
    let name = bind.map(|bind| bind.statement);
    statements.check_constants(line, sql, name).await?;
    let (sql, types) = (insert.rewrite_with_values(&kept), described.parameter_types());
    Ok(Some(PreparedSql { sql, types }))
}

/// Reads a row of `GENERATED`: the column's number, and the column.
fn parse_column_row<'a>(row: &RowValues<'a>) -> Option<(usize, TableColumn<'a>)> {
    let number = |at: usize| std::str::from_utf8((*row.get(at)?)?).ok()?.parse().ok();
    let (name, position) = ((*row.get(1)?)?, number(2)?);
    Some((number(0)?, TableColumn { name, position }))
}
