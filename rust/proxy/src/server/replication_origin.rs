//! Asks a server who it is, and takes a replication origin for it (see
//! `replay::replication_origin`).

use std::io;

use flightmode_pooler::replay::replication_origin::{
    find_mark_outcome, take_answer, CheckAnswer, OriginCheck, TAKES_MARKS,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::ServerConn;
use crate::recorder::{BackendInfo, DataIdentity, MarkWait};

/// A crash of one backend keeps the postmaster, but resets the statistics.
const WHO: &str = "pid, \
    (extract(epoch FROM backend_start) * 1000000)::int8 - 946684800000000, datid, \
    (pg_control_system()).system_identifier, \
    (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::int8, \
    (extract(epoch FROM pg_stat_get_bgwriter_stat_reset_time()) * 1000000)::int8 \
    FROM pg_stat_get_activity(pg_backend_pid())";

/// Asks a new server who it is, and takes an origin if `takes` is true.
pub async fn identify_server(server: &mut ServerConn, life: u64, takes: bool, now_s: f64) -> io::Result<()> {
    let read = |[marks, pid, started, database, system, booted, reset]: [String; 7]| {
        let mut backend = BackendInfo::UNKNOWN;
        backend.process = Some((pid.parse().ok()?, started.parse().ok()?));
        backend.place = DataIdentity {
            database: database.parse().ok()?,
            system: system.parse().ok()?,
            life,
        };
        backend.incarnation = (booted.parse().ok()?, reset.parse().ok()?);
        backend.takes_marks = marks == "t";
        Some(backend)
    };
    let who = server
        .query_as_login_user(&format!("SELECT {TAKES_MARKS}, {WHO}"))
        .await?;
    let (Some(backend), Some(recorder)) = (who.last_row().and_then(read), &mut server.recorder) else {
        return Ok(());
    };
    recorder.backend = backend;
    if takes {
        acquire_origin(server, now_s).await
    } else {
        Ok(())
    }
}

/// Returns the SQL condition that no other role can have chosen the time of a commit under the
/// origin `roident`. The functions of an older release know no owners.
pub async fn find_trust_condition(server: &mut ServerConn) -> io::Result<&'static str> {
    let is_older = "SELECT to_regproc('pg_catalog.flightmode_trusts_origin') IS NULL";
    Ok(match server.query_as_login_user(is_older).await?.last_row() {
        Some([is_older]) if is_older == "t" => "true",
        _ => "pg_catalog.flightmode_trusts_origin(roident)",
    })
}

/// Waits for the mark that the server's `unsent` needs, if any. A check's answer stays in `unread`.
pub(super) async fn wait_for_mark(server: &mut ServerConn) -> io::Result<()> {
    let is_set = match server.recorder.as_mut().and_then(|one| one.marking.take()) {
        None => true,
        Some(MarkWait::Due) => false,
        Some(MarkWait::Aside(task)) => task.await?.is_ok(),
        Some(MarkWait::Check(unsent)) => {
            server.stream.write_all(&unsent).await?;
            server.stream.flush().await?;
            while find_mark_outcome(&server.unread).is_none() && server.stream.read_buf(&mut server.unread).await? > 0 {
            }
            matches!(find_mark_outcome(&server.unread), Some(Ok(())))
        }
    };
    (is_set.then_some(())).ok_or_else(|| io::Error::other("its table lock has no mark"))
}

/// Takes an origin for a primary that has none, and waits for the result.
pub async fn acquire_origin(server: &mut ServerConn, now_s: f64) -> io::Result<()> {
    let lacks = |backend: BackendInfo| backend.process.is_some() && backend.origin.is_err();
    if server.is_standby || !server.recorder.as_ref().is_some_and(|one| lacks(one.backend)) {
        return Ok(());
    }
    let (mut request, mut output) = (Vec::new(), bytes::BytesMut::new());
    OriginCheck::Take.write(None, &mut request);
    server.unsent.extend_from_slice(&request);
    let found = loop {
        output.extend_from_slice(&server.next_answer().await?);
        if let CheckAnswer::Over(found) = take_answer(&mut output) {
            break found;
        }
    };
    let is_fit =
        (server.recorder.as_mut()).is_none_or(|recorder| recorder.backend.on_checked(OriginCheck::Take, found, now_s));
    (is_fit.then_some(())).ok_or(io::Error::other("its replication origin is in doubt"))
}
