//! Runs a unit again, and compares the answers.
//!
//! - [`connection`]: asks the server something between two of the client's requests
//! - [`statements`]: gives the server the statements that were prepared before the unit
//! - [`keep_uuids`]: makes an INSERT keep the random UUIDs that the client has seen
//! - [`relock_rows`]: makes sure that an UPDATE or DELETE meets its rows unchanged, and asks about
//!   other locks
//!
//! Rules
//! - The proxy asks at the very place of the request that needs it, so under the same settings.
//! - It asks nothing after a request whose answer is outstanding. That answer is the client's.
//! - If a question of its own fails, the replay ends, and the server is closed.

mod connection;
mod keep_uuids;
mod relock_rows;
mod statements;

use std::io;

use flightmode_pooler::replay::generated_uuids::steps::{list_steps, AnswerState};
use flightmode_pooler::replay::obstacles::HeldLocks;
use flightmode_pooler::replay::reason::NoReplayReason;
use flightmode_pooler::replay::script::{PreparedSqlMap, ReplayScript};
use flightmode_pooler::replay::xid_horizon::XidBounds;
use flightmode_wire::client::{Bind, FromClient};

use super::InterruptedUnit;
use crate::server::ServerConn;
use connection::{ReplayAbort, ReplayConnection};
use statements::ReplayStatements;

/// The name of a rewritten INSERT. A portal outlives its statement, so one name serves all.
const KEPT: &[u8] = b"fm_kept";

/// What the unit had locked by the way, and what is known about the IDs of others.
#[derive(Clone, Copy)]
pub struct GapEvidence {
    pub holdings: HeldLocks,
    pub bounds: Option<XidBounds>,
}

/// Returns the statements that the server then has, or why it must not go on. A request
/// without any answer so far is only queued.
pub async fn replay_unit(
    server: &mut ServerConn,
    script: &ReplayScript<'_>,
    unit: &InterruptedUnit,
    gap: GapEvidence,
) -> io::Result<Result<PreparedSqlMap, NoReplayReason>> {
    match replay_steps(&mut ReplayConnection::new(server), script, unit, gap).await {
        Ok(parsed) => Ok(Ok(parsed)),
        Err(ReplayAbort::Differs) => Ok(Err(NoReplayReason::Differs)),
        Err(ReplayAbort::Overtaken) => Ok(Err(NoReplayReason::Overtaken)),
        Err(ReplayAbort::Lost(error)) => Err(error),
    }
}

async fn replay_steps<'a>(
    line: &mut ReplayConnection<'a>,
    script: &ReplayScript<'a>,
    unit: &InterruptedUnit,
    gap: GapEvidence,
) -> Result<PreparedSqlMap, ReplayAbort> {
    let steps = list_steps(&script.exchanges).ok_or(ReplayAbort::Differs)?;
    let mut statements = ReplayStatements::prepare_earlier(line, script, unit).await?;
    let open = steps.iter().position(|step| step.state == AnswerState::Open);
    let mut has_failed = false;
    for (at, step) in steps.iter().enumerate() {
        if at > 0 && steps[at - 1].exchange != step.exchange {
            line.verify_answers().await?;
        }
        // A failed transaction answers no question. So it is asked before it fails.
        if !has_failed && (open == Some(at) || step.has_answer_tag(b'E')) {
            relock_rows::check_held_locks(line, gap).await?;
        }
        has_failed = step.has_answer_tag(b'E') || (has_failed && !step.has_answer_tag(b'C'));
        if open == Some(at) {
            statements.prepare_open_steps(line, &steps[at..]).await?;
        } else if step.state == AnswerState::Answered {
            statements.prepare_answered_step(line, step).await?;
        }
        relock_rows::relock_rows(line, &statements, &steps[at..], gap).await?;
        let kept = keep_uuids::keep_uuids(line, &statements, &steps[at..]).await?;
        match (kept, step.request) {
            (Some(kept), FromClient::Bind(bind)) => {
                line.parse(KEPT, &kept).await?;
                let statement = KEPT;
                line.queue_request(&FromClient::Bind(Bind { statement, ..bind }), step);
            }
            (Some(kept), _) => line.queue_request(&FromClient::Query(&kept.sql), step),
            (None, request) => line.queue_request(&request, step),
        }
        statements.record_step(step);
    }
    if open.is_none() && !has_failed {
        relock_rows::check_held_locks(line, gap).await?;
    }
    line.verify_answers().await?;
    Ok(statements.into_sources())
}
