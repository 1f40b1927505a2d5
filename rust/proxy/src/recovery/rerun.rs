//! Runs a unit again, and compares the answers.
//!
//! - [`aside`]: asks the server something between two of the client's requests
//! - [`statements`]: gives the server the statements that were prepared before the unit
//! - [`keep`]: makes an INSERT keep the values that the client has seen
//!
//! Rules
//! - The proxy asks at the very place of the request that needs it, so under the same settings.
//! - It asks nothing after a request whose answer is outstanding. That answer is the client's.
//! - If a question of its own fails, the replay ends, and the server is closed.

mod aside;
mod keep;
mod statements;

use std::io;

use flightmode_pooler::replay::generated::steps::{returned, steps, State, Step};
use flightmode_pooler::replay::script::{Script, Source, Sources};
use flightmode_wire::client::{Bind, FromClient};

use super::Interrupted;
use crate::server::Server;
use aside::{Line, Stop};
use keep::Original;
use statements::Statements;

/// The name of a rewritten INSERT. A portal outlives its statement, so one name serves all.
const KEPT: &[u8] = b"fm_kept";

/// Returns the statements that the server then has, or `None` if an answer differs. A request
/// without any answer so far is only queued.
pub async fn run(
    server: &mut Server,
    script: &Script<'_>,
    unit: &Interrupted,
) -> io::Result<Option<Sources>> {
    match run_all(&mut Line::new(server), script, unit).await {
        Ok(parsed) => Ok(Some(parsed)),
        Err(Stop::Differs) => Ok(None),
        Err(Stop::Lost(error)) => Err(error),
    }
}

async fn run_all<'a>(
    line: &mut Line<'a>,
    script: &Script<'a>,
    unit: &Interrupted,
) -> Result<Sources, Stop> {
    let steps = steps(&script.exchanges).ok_or(Stop::Differs)?;
    let mut statements = Statements::prepare(line, script, unit).await?;
    let open = steps.iter().position(|step| step.state == State::Open);
    // The steps that run an INSERT with kept values.
    let mut inserts = Vec::new();
    for (at, step) in steps.iter().enumerate() {
        if at > 0 && steps[at - 1].exchange != step.exchange {
            line.catch_up().await?;
        }
        if open == Some(at) {
            statements.before_open(line, &steps[at..]).await?;
        } else if step.state == State::Answered {
            statements.before(line, step).await?;
        }
        match (
            rewrite(line, &statements, &steps[at..]).await?,
            step.request,
        ) {
            (Some((kept, runs_after)), FromClient::Bind(bind)) => {
                line.parse(KEPT, &kept).await?;
                let statement = KEPT;
                line.send(&FromClient::Bind(Bind { statement, ..bind }), step);
                inserts.push(at + runs_after);
            }
            (Some((kept, _)), _) => {
                line.send(&FromClient::Query(&kept.sql), step);
                inserts.push(at);
            }
            (None, request) => line.send(&request, step),
        }
        statements.after(step);
        if step.state == State::Answered && inserts.contains(&at) {
            keep::forget_numbers(line).await?;
        }
    }
    line.catch_up().await?;
    Ok(statements.into_sources())
}

/// The statement of the first step with its kept values, and how many steps later it runs. `None`
/// if it has nothing to keep.
async fn rewrite(
    line: &mut Line<'_>,
    statements: &Statements<'_>,
    steps: &[Step<'_>],
) -> Result<Option<(Source, usize)>, Stop> {
    let Some(seen) = returned(steps) else {
        return Ok(None);
    };
    let (sql, bind) = match steps[0].request {
        FromClient::Query(sql) => (sql, None),
        FromClient::Bind(bind) => (statements.sql(bind.statement), Some(bind)),
        _ => return Ok(None),
    };
    let original = Original {
        sql,
        bind,
        is_answered: steps[seen.runs_after].state == State::Answered,
    };
    let kept = keep::keep(line, statements, &original, &seen).await?;
    Ok(kept.map(|kept| (kept, seen.runs_after)))
}
