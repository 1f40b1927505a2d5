//! Asks a primary whether a commit in doubt has happened.

use std::io;
use std::time::Duration;

use flightmode_pooler::replay::moment;

use crate::server::Server;

const OWN: &str = "SET LOCAL search_path = pg_catalog, pg_temp; SET LOCAL ROLE NONE; \
    SET LOCAL statement_timeout = 0; SET LOCAL jit = off;";
const PAUSE: Duration = Duration::from_millis(5);

/// A commit in doubt.
#[derive(Clone, Copy, Debug)]
pub struct Doubt {
    pub origin: u32,
    pub token: i64,
    /// Its transaction ID is at least this. The figure is from before its transaction began.
    pub floor: u64,
}

/// Returns when the server is a primary, and the lost backend no longer runs there. The outcome
/// can't change after that. `false` if the server can't tell.
///
/// A backend that waits for its standby is left alone: ending it would show its rows too early.
pub async fn fence(server: &mut Server, pid: u32, started: i64) -> io::Result<bool> {
    let started = moment("timestamptz", started);
    let sql = format!(
        "{OWN} SELECT NOT pg_is_in_recovery() AND 0 = count(CASE WHEN wait_event = 'SyncRep' \
         THEN true ELSE pg_terminate_backend(pid) END) \
         FROM pg_stat_activity WHERE pid = {pid} AND backend_start = {started}"
    );
    loop {
        match server.ask(&sql).await?.last() {
            Some([is_final]) if is_final == "t" => return Ok(true),
            Some(_) => tokio::time::sleep(PAUSE).await,
            None => return Ok(false),
        }
    }
}

/// Searches the commit records for the token. Call `fence` first.
///
/// `None` if the server can't tell: a commit has no time, or has the token under another origin.
/// The status is read before the time, because a commit sets them in the other order.
pub async fn has_committed(server: &mut Server, doubt: Doubt) -> io::Result<Option<bool>> {
    let Doubt { origin, floor, .. } = doubt;
    let token = moment("timestamptz", doubt.token);
    let sql = format!(
        "{OWN} SELECT bool_or(c.timestamp = {token} AND roident = {origin}), \
         bool_or(c.timestamp IS NULL OR c.timestamp = {token}) \
         FROM (SELECT x FROM (SELECT generate_series({floor}::int8, \
         pg_snapshot_xmax(pg_current_snapshot())::text::int8 - 1) AS x) AS each \
         WHERE CASE WHEN x % 4294967296 >= 3 \
         THEN coalesce(pg_xact_status(x::text::xid8), 'committed') = 'committed' END OFFSET 0) \
         AS committed, pg_xact_commit_timestamp_origin((x % 4294967296)::text::xid) AS c"
    );
    let answer = server.ask(sql).await?;
    Ok(match answer.last() {
        Some([is_found, _]) if is_found == "t" => confirm(server).await?.then_some(true),
        Some([_, is_unclear]) if is_unclear != "t" => Some(false),
        _ => {
            tracing::warn!(error = answer.error, "can't tell whether a commit happened");
            None
        }
    })
}

/// Commits a record of its own, so that the found commit is on a standby too.
async fn confirm(server: &mut Server) -> io::Result<bool> {
    let sql = format!(
        "BEGIN READ WRITE; {OWN} SELECT set_config('synchronous_commit', 'on', true) \
         WHERE current_setting('synchronous_commit') IN ('off', 'local'); \
         SELECT pg_logical_emit_message(true, 'flightmode', ''::text); COMMIT"
    );
    Ok(server.ask(sql).await?.error.is_none())
}
