//! Runs a unit again, and compares the answers.
//!
//! - [`connection`]: asks the server something between two of the client's requests
//! - [`statements`]: gives the server the statements that were prepared before the unit
//!
//! Rules
//! - The proxy asks at the very place of the request that needs it, so under the same settings.
//! - It asks nothing after a request whose answer is outstanding. That answer is the client's.
//! - The library raises an error if a request of the unit is about to act outside the database.
//! - If a question of its own fails, the replay ends, and the server is closed.

mod connection;
mod statements;

use std::io;

use flightmode_pooler::replay::effects::count_guarded_requests;
use flightmode_pooler::replay::reason::NoReplayReason;
use flightmode_pooler::replay::script::{PreparedSqlMap, ReplayScript};
use flightmode_pooler::replay::steps::{AnswerState, list_steps};
use flightmode_wire::frame::{Peer, split_messages};

use super::InterruptedUnit;
use crate::server::ServerConn;
use connection::{ReplayAbort, ReplayConnection};
use statements::ReplayStatements;

/// Returns the statements that the server then has, or why it must not go on. A request
/// without any answer so far is only queued.
pub async fn replay_unit(
    server: &mut ServerConn,
    script: &ReplayScript<'_>,
    unit: &InterruptedUnit,
) -> io::Result<Result<PreparedSqlMap, NoReplayReason>> {
    match replay_steps(&mut ReplayConnection::new(server), script, unit).await {
        Ok(parsed) => Ok(Ok(parsed)),
        Err(ReplayAbort::Differs) => Ok(Err(NoReplayReason::Differs)),
        Err(ReplayAbort::Lost(error)) => Err(error),
    }
}

async fn replay_steps<'a>(
    line: &mut ReplayConnection<'a>,
    script: &ReplayScript<'a>,
    unit: &InterruptedUnit,
) -> Result<PreparedSqlMap, ReplayAbort> {
    let steps = list_steps(&script.exchanges).ok_or(ReplayAbort::Differs)?;
    let mut statements = ReplayStatements::prepare_earlier(line, script, unit).await?;
    let sent = script
        .exchanges
        .iter()
        .flat_map(|one| split_messages(Peer::Client, one.sent));
    line.guard(&count_guarded_requests(sent.map(|message| message[0])))
        .await?;
    let open = steps.iter().position(|step| step.state == AnswerState::Open);
    for (at, step) in steps.iter().enumerate() {
        if at > 0 && steps[at - 1].exchange != step.exchange {
            line.verify_answers().await?;
        }
        if open == Some(at) {
            statements.prepare_open_steps(line, &steps[at..]).await?;
        } else if step.state == AnswerState::Answered {
            statements.prepare_answered_step(line, step).await?;
        }
        line.queue_request(step);
        statements.record_step(step);
    }
    line.verify_answers().await?;
    Ok(statements.into_sources())
}
