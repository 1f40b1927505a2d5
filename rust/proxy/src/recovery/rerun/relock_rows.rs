//! Locks the rows of an UPDATE or DELETE again, unless others have had them in between (see
//! `replay::changed_rows`). Asks the same about the tables and the keys (see
//! `replay::xid_horizon`).

use flightmode_pooler::replay::changed_rows::{find_count, ReportedRows, RowFilter};
use flightmode_pooler::replay::generated_uuids::steps::RecordedStep;
use flightmode_pooler::replay::obstacles::HeldLocks;
use flightmode_pooler::replay::script::PreparedSql;
use flightmode_pooler::replay::xid_horizon::{HAS_VACUUMED, IS_VACUUMING};
use flightmode_wire::row::with_text_results;

use super::connection::{ReplayAbort, ReplayConnection, NO_VALUES, OWN};
use super::statements::ReplayStatements;
use super::GapEvidence;

/// Ends the replay if others may have had its tables or keys. Call it once it holds them again.
pub async fn check_held_locks(line: &mut ReplayConnection<'_>, gap: GapEvidence) -> Result<(), ReplayAbort> {
    if gap.holdings == HeldLocks::Nothing {
        return Ok(());
    }
    let bounds = gap.bounds.ok_or(ReplayAbort::Overtaken)?;
    let keys = (gap.holdings == HeldLocks::Keys).then(|| bounds.build_key_query());
    let mut questions: Vec<_> = keys.into_iter().collect();
    questions.push(bounds.build_table_query());
    if !bounds.has_first_run {
        questions.extend([IS_VACUUMING, HAS_VACUUMED].map(String::from));
    }
    for question in questions {
        if line.query_catalog(&question).await?.first_value() != Some(b"f") {
            return Err(ReplayAbort::Overtaken);
        }
    }
    Ok(())
}

/// Ends the replay unless the statement of the first step will change the rows that it had changed.
pub async fn relock_rows(
    line: &mut ReplayConnection<'_>,
    statements: &ReplayStatements<'_>,
    steps: &[RecordedStep<'_>],
    gap: GapEvidence,
) -> Result<(), ReplayAbort> {
    let Some((sql, bind)) = statements.find_sql(&steps[0]) else {
        return Ok(());
    };
    let Some(choice) = RowFilter::parse(sql, statements.standard_strings) else {
        return Ok(());
    };
    let count = match find_count(steps) {
        ReportedRows::Nothing => return Ok(()),
        ReportedRows::NoCount => return Err(ReplayAbort::Differs),
        ReportedRows::Count(count) => count,
    };
    let name = bind.map(|bind| bind.statement);
    statements.check_constants(line, sql, name).await?;
    let (types, values) = match bind {
        Some(bind) => (
            line.describe(bind.statement).await?.parameter_types(),
            with_text_results(bind.values).ok_or(ReplayAbort::Differs)?,
        ),
        None => (Vec::new(), NO_VALUES.to_vec()),
    };
    let sql = choice.build_lock_query(&gap.bounds.ok_or(ReplayAbort::Overtaken)?);
    line.parse(OWN, &PreparedSql { sql, types }).await?;
    let reply = line.execute(OWN, &values).await?;
    let is_same = (reply.rows().next()).is_some_and(|row| row == [Some(count), Some(b"0")]);
    is_same.then_some(()).ok_or(ReplayAbort::Overtaken)
}
