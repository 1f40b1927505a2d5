//! Asks a primary whether a commit in doubt has happened.

use std::io;
use std::time::Duration;

use flightmode_pooler::replay::receipt::{CommitVerdict, LibrarySession, WalReport};

use crate::server::ServerConn;

const PAUSE: Duration = Duration::from_millis(5);

/// Returns when the server is a primary, and the lost backend no longer runs there. The outcome
/// can't change after that. `false` if the server can't tell.
///
/// A backend that works is only cancelled. It may be in a commit, and ending that would show its rows too early.
pub async fn wait_for_backend_exit(server: &mut ServerConn, lost: &LibrarySession) -> io::Result<bool> {
    let LibrarySession { pid, started, .. } = lost;
    let sql = format!(
        "SELECT NOT pg_is_in_recovery() AND 0 = count(CASE WHEN wait_event IN ('ClientRead', 'ClientWrite') \
         THEN pg_terminate_backend(pid) ELSE pg_cancel_backend(pid) END) \
         FROM pg_stat_activity WHERE pid = {pid} \
         AND extract(epoch FROM backend_start - '2000-01-01 00:00+00') * 1000000 = {started}"
    );
    loop {
        match server.query_as_login_user(&sql).await?.last_row() {
            Some([is_final]) if is_final == "t" => return Ok(true),
            Some(_) => tokio::time::sleep(PAUSE).await,
            None => return Ok(false),
        }
    }
}

/// Asks whether the `lost` session has committed after the report `since`. Call `wait_for_backend_exit`
/// first. The answer waits for the standby, so no failover takes it back. `None` if the server can't tell.
pub async fn ask_for_receipt(
    server: &mut ServerConn,
    lost: &LibrarySession,
    since: WalReport,
) -> io::Result<Option<CommitVerdict>> {
    let answer = server.query_as_login_user(&lost.build_question(since)).await?;
    let verdict = answer.last_row().and_then(|[text]| CommitVerdict::parse(&text));
    if verdict.is_none() {
        tracing::warn!(error = answer.error, "can't tell whether a commit happened");
    }
    Ok(verdict)
}
