//! Gives a server a replication origin, under which its commits carry tokens.

use std::io;

use flightmode_pooler::replay::reason::Reason;

use crate::recorder::Backend;
use crate::server::Server;

/// Takes a free origin, unless the server has one or the database has logical consumers. The first
/// token keeps a standby from recording commits without a time.
const TAKE: &str = "DO $$
DECLARE one record;
BEGIN
    IF pg_is_in_recovery() OR NOT current_setting('track_commit_timestamp')::bool
        OR NOT has_function_privilege('pg_replication_origin_xact_setup(pg_lsn, timestamptz)', 'execute')
        OR CONSUMERS THEN RETURN; END IF;
    FOR one IN SELECT * FROM pg_replication_origin WHERE starts_with(roname, 'flightmode_')
        ORDER BY random()
    LOOP BEGIN
        PERFORM pg_replication_origin_session_setup(one.roname);
        PERFORM pg_replication_origin_xact_setup('0/1', now());
        PERFORM set_config('flightmode.origin', one.roident::text, true);
        RETURN;
    EXCEPTION WHEN object_in_use THEN NULL; WHEN OTHERS THEN RETURN;
    END; END LOOP;
END $$;";
const CONSUMERS: &str = "(EXISTS (SELECT FROM pg_publication) \
    OR EXISTS (SELECT FROM pg_replication_slots WHERE database = current_database()))";
const FACTS: &str = "SELECT pid, \
    (extract(epoch FROM backend_start) * 1000000)::int8 - 946684800000000, datid, \
    pg_snapshot_xmax(pg_current_snapshot()), current_setting('flightmode.origin', true), \
    pg_is_in_recovery(), CONSUMERS FROM pg_stat_get_activity(pg_backend_pid())";

/// Asks the server who it is, and takes an origin if it has none. Returns whether its origin must
/// no longer be used, because a logical consumer could skip its transactions.
pub async fn check(server: &mut Server, now_s: f64) -> io::Result<bool> {
    let Some(had) = server.recorder.as_ref().map(|one| one.backend.origin) else {
        return Ok(false);
    };
    let take = if had.is_ok() { "" } else { TAKE };
    let sql = format!(
        "SET LOCAL search_path = pg_catalog, pg_temp; SET LOCAL ROLE NONE; \
         SET LOCAL statement_timeout = 0; SET LOCAL flightmode.origin = ''; {take} {FACTS}"
    );
    let row = server
        .ask(sql.replace("CONSUMERS", CONSUMERS))
        .await?
        .last();
    let read = |[pid, started, database, floor, origin, standby, consumers]: [String; 7]| {
        let lacking = match consumers == "t" {
            true => Reason::Consumers,
            false => Reason::NoOrigin,
        };
        let backend = Backend {
            process: Some((pid.parse().ok()?, started.parse().ok()?)),
            database: database.parse().ok()?,
            origin: had.or(origin.parse().map_err(|_| lacking)),
            floor: floor.parse().ok()?,
            // A standby's session tries again as soon as it writes.
            checked_s: if standby == "t" { f64::MIN } else { now_s },
        };
        Some((backend, had.is_ok() && consumers == "t"))
    };
    let Some(recorder) = &mut server.recorder else {
        return Ok(false);
    };
    recorder.backend.checked_s = now_s;
    let (backend, is_barred) = row.and_then(read).unwrap_or((recorder.backend, false));
    recorder.backend = backend;
    Ok(is_barred)
}
