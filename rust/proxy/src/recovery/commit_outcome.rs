//! Asks a primary whether a commit in doubt has happened.

use std::io;
use std::time::Duration;

use flightmode_pooler::replay::commit::CommitToken;
use flightmode_pooler::replay::format_timestamp;

use crate::server::{replication_origin, ServerConn, AS_LOGIN};

const PAUSE: Duration = Duration::from_millis(5);

/// Returns when the server is a primary, and the lost backend no longer runs there. The outcome
/// can't change after that. `false` if the server can't tell.
///
/// A backend that waits for its standby is left alone: ending it would show its rows too early.
pub async fn wait_for_backend_exit(server: &mut ServerConn, pid: u32, started: i64) -> io::Result<bool> {
    let started = format_timestamp("timestamptz", started);
    let sql = format!(
        "SELECT NOT pg_is_in_recovery() AND 0 = count(CASE WHEN wait_event = 'SyncRep' \
         THEN true ELSE pg_terminate_backend(pid) END) \
         FROM pg_stat_activity WHERE pid = {pid} AND backend_start = {started}"
    );
    loop {
        match server.query_as_login_user(&sql).await?.last_row() {
            Some([is_final]) if is_final == "t" => return Ok(true),
            Some(_) => tokio::time::sleep(PAUSE).await,
            None => return Ok(false),
        }
    }
}

/// Searches the commit records from transaction ID `floor` on for the token. Call
/// `wait_for_backend_exit` first.
///
/// `None` if the server can't tell: a commit has no time, has the token under another origin or
/// under one that another role owns now, or has its blurred form. The status is read before the
/// time, because a commit sets them in the other order.
pub async fn has_committed(server: &mut ServerConn, of: CommitToken, floor: u64) -> io::Result<Option<bool>> {
    let [token, blurred] = [of.micros, of.inexact_time()].map(|micros| format_timestamp("timestamptz", micros));
    let (origin, is_trusted) = (of.origin, replication_origin::find_trust_condition(server).await?);
    let sql = format!(
        "SELECT bool_or(c.timestamp = {token} AND roident = {origin} AND {is_trusted}), \
         bool_or(c.timestamp IS NULL OR (c.timestamp = {token} AND roident <> 0) \
         OR (c.timestamp = {blurred} AND roident <> 0)) \
         FROM (SELECT x FROM (SELECT generate_series({floor}::int8, \
         pg_snapshot_xmax(pg_current_snapshot())::text::int8 - 1) AS x) AS each \
         WHERE CASE WHEN x % 4294967296 >= 3 \
         THEN coalesce(pg_xact_status(x::text::xid8), 'committed') = 'committed' END OFFSET 0) \
         AS committed, pg_xact_commit_timestamp_origin((x % 4294967296)::text::xid) AS c"
    );
    let answer = server.query_as_login_user(&sql).await?;
    Ok(match answer.last_row() {
        Some([is_found, _]) if is_found == "t" => confirm_on_standby(server).await?.then_some(true),
        Some([_, is_unclear]) if is_unclear != "t" => Some(false),
        _ => {
            tracing::warn!(error = answer.error, "can't tell whether a commit happened");
            None
        }
    })
}

/// Commits a record of its own, so that the found commit is on a standby too.
async fn confirm_on_standby(server: &mut ServerConn) -> io::Result<bool> {
    let sql = format!(
        "BEGIN READ WRITE; {AS_LOGIN} SELECT set_config('synchronous_commit', 'on', true) \
         WHERE current_setting('synchronous_commit') IN ('off', 'local'); \
         SELECT pg_logical_emit_message(true, 'flightmode', ''::text); COMMIT"
    );
    Ok(server.query(sql).await?.error.is_none())
}
