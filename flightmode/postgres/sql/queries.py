"""The SQL texts of the agent.  Names are not schema-qualified, because search_path is pinned."""

from typing import Final

from psycopg import sql

OBSERVE: Final = """
SELECT json_build_object(
  'started', pg_postmaster_start_time()::text,
  'loaded', extract(epoch FROM pg_conf_load_time())::float8,
  'recovery', r.recovery,
  'system', (SELECT system_identifier::text FROM pg_control_system()),
  'major', current_setting('server_version_num')::int / 10000,
  'position', CASE WHEN r.recovery
     THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn())::text
     ELSE pg_current_wal_flush_lsn()::text END,
  'replayed', CASE WHEN r.recovery THEN pg_last_wal_replay_lsn()::text
     ELSE pg_current_wal_flush_lsn()::text END,
  'timeline', CASE WHEN r.recovery
     THEN greatest((SELECT timeline_id FROM pg_control_checkpoint()),
                   (SELECT min_recovery_end_timeline FROM pg_control_recovery()))
     ELSE ('x' || substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::bit(32)::int END,
  'settings', json_build_object('primary_conninfo', current_setting('primary_conninfo'),
     'synchronous_standby_names', current_setting('synchronous_standby_names')),
  'segment', pg_size_bytes(current_setting('wal_segment_size')),
  'receiver', (SELECT json_build_object('status', status, 'host', sender_host,
       'flushed', flushed_lsn::text, 'timeline', received_tli, 'pid', pid,
       'heard_ago', extract(epoch FROM clock_timestamp() - last_msg_receipt_time)::float8)
     FROM pg_stat_wal_receiver),
  'receiving', EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'walreceiver'),
  'starved', r.recovery AND EXISTS (SELECT FROM pg_stat_activity
     WHERE backend_type = 'startup' AND wait_event = 'RecoveryRetrieveRetryInterval'),
  'replicas', (SELECT json_agg(json_build_object('name', application_name, 'state', state,
       'sync_state', sync_state, 'sent', sent_lsn::text, 'flushed', flush_lsn::text,
       'replayed', replay_lsn::text, 'reply', reply_time::text, 'pid', pid))
     FROM pg_stat_replication),
  'slots', (SELECT json_agg(json_build_object('name', slot_name, 'active', active,
       'wal_status', wal_status, 'restart', restart_lsn::text))
     FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT temporary),
  'walsenders', current_setting('max_wal_senders')::int,
  'pending_restart', (SELECT json_agg(name ORDER BY name) FROM pg_settings WHERE pending_restart)
)::text
FROM (SELECT pg_is_in_recovery() AS recovery) AS r
"""
"""The observation query.  It reads pg_stat_wal_receiver, pg_stat_replication, pg_replication_slots,
pg_settings and the control file.  pg_stat_activity shows a recovery that waits because no source
has its WAL (manual, "Wait Events").

A primary's timeline comes from the WAL that it writes,
because the control file only follows at the next checkpoint.
"""

LOWERED_COMMIT: Final = """
SELECT coalesce(d.datname, '*') || '/' || coalesce(r.rolname, '*')
FROM pg_db_role_setting s
LEFT JOIN pg_database d ON d.oid = s.setdatabase
LEFT JOIN pg_roles r ON r.oid = s.setrole
CROSS JOIN LATERAL unnest(s.setconfig) AS c(setting)
WHERE c.setting ILIKE 'synchronous_commit=%'
  AND lower(split_part(c.setting, '=', 2)) NOT IN ('on', 'true', 'yes', '1', 'remote_apply')
UNION ALL
SELECT regexp_replace(sourcefile, '.*/', '') FROM pg_file_settings
WHERE name = 'synchronous_commit' AND applied
  AND lower(setting) NOT IN ('on', 'true', 'yes', '1', 'remote_apply')
"""
"""Finds where synchronous_commit is lowered.  Our sessions set their own value, so this reads the
files and not pg_settings."""

EFFECTIVE: Final = "SELECT name, setting FROM pg_settings WHERE name = ANY(%s)"
FILE_ERRORS: Final = """
SELECT regexp_replace(sourcefile, '.*/', ''), sourceline, coalesce(name, ''), error
FROM pg_file_settings WHERE error IS NOT NULL ORDER BY sourcefile, sourceline
"""
"""Errors in the configuration files, including settings that only await a restart.  One unknown
name makes a reload ignore all files (guc-file.l)."""
HBA_ERRORS: Final = """
SELECT line_number, error FROM pg_hba_file_rules WHERE error IS NOT NULL AND type IS NULL
"""
"""Errors in the file on disk, loaded or not (manual, 54.10).  A rule with an error and a type is
accepted, and just never matches: `hostssl` without TLS."""
WAITING: Final = "SELECT name FROM pg_settings WHERE pending_restart"
SHOW: Final = sql.SQL("SHOW {}")
"""Reads one setting.  Unlike pg_settings, it doesn't make a new backend read the catalogs."""
FLUSHED: Final = "SELECT pg_current_wal_flush_lsn()::text"
STARTED: Final = "SELECT pg_postmaster_start_time()::text"
RELOAD: Final = "SELECT pg_reload_conf()"
PROBE: Final = "SELECT pg_logical_emit_message(true, 'flightmode', '')"
"""A transaction that only writes one WAL record.  Its commit waits for the disk (xact.c)."""
OTHERS_COUNT: Final = """
SELECT count(*) FROM pg_stat_replication
WHERE sync_priority > 0 AND application_name <> ALL(%s) AND state NOT IN ('startup', 'backup')
"""
"""Counts walsenders that still use the old synchronous_standby_names.  Until one has reloaded, it
releases commits for a standby that no longer counts (syncrep.c).  A walsender that is not streaming
releases none, and reloads when it starts to stream."""
PROMOTE: Final = "SELECT pg_promote(false)"
CHECKPOINT: Final = "CHECKPOINT"
RECOVERS: Final = "SELECT pg_is_in_recovery()"
WAKE_RECOVERY: Final = """
SELECT pg_reload_conf() FROM pg_stat_activity
WHERE backend_type = 'startup' AND wait_event = 'RecoveryRetrieveRetryInterval'
"""
"""Wakes a recovery that pauses before it looks for more WAL.  Returns a row if it did.  Recovery
may begin that pause after it has noticed a promotion (xlogrecovery.c), and a reload ends it."""
REPLAY_HALTED: Final = """
SELECT CASE WHEN pg_is_in_recovery() THEN pg_get_wal_replay_pause_state() = 'paused' ELSE false END
"""
END_READERS: Final = """
SELECT pg_terminate_backend(reader.pid)
FROM pg_stat_activity AS reader, pg_stat_activity AS recovery
WHERE reader.backend_type = 'client backend' AND reader.application_name <> 'flightmode'
  AND recovery.backend_type = 'startup' AND CASE
    WHEN recovery.wait_event_type = 'Lock' THEN reader.pid IN (
      SELECT held.pid FROM pg_locks AS held JOIN pg_locks AS wanted USING (database, relation)
      WHERE held.granted AND wanted.pid = recovery.pid AND NOT wanted.granted)
    ELSE recovery.wait_event IN ('BufferPin', 'BufferCleanup') OR recovery.wait_event LIKE 'RecoveryConflict%'
  END
"""
"""Ends sessions only while recovery waits for one (manual, "Wait Events").  For a lock, pg_locks
shows the holder: pg_blocking_pids ignores recovery, whose locks are all exclusive.  For an old
snapshot or a pinned page, the session is unknown, so all are ended.  PostgreSQL 19 has renamed
BufferPin to BufferCleanup."""

TIMELINES: Final = """
SELECT (SELECT timeline_id FROM pg_control_checkpoint()),
  ('x' || substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::bit(32)::int
"""
"""The control file's timeline and the one being written."""
_REWIND_FUNCTIONS: Final = (
    "pg_catalog.pg_ls_dir(text, boolean, boolean)",
    "pg_catalog.pg_stat_file(text, boolean)",
    "pg_catalog.pg_read_binary_file(text)",
    "pg_catalog.pg_read_binary_file(text, bigint, bigint, boolean)",
)
MAY_REWIND: Final = "SELECT " + " AND ".join(
    f"has_function_privilege('{name}', 'EXECUTE')" for name in _REWIND_FUNCTIONS
)
"""Whether this session's role may call the functions of `REWIND_GRANTS`."""

ROLES: Final = """
SELECT rolname, coalesce(shobj_description(oid, 'pg_authid'), ''), rolpassword
FROM pg_authid WHERE rolname = ANY(%s)
"""
FIT_ROLES: Final = """
SELECT rolname, rolpassword FROM pg_authid
WHERE rolcanlogin AND rolconnlimit = -1 AND coalesce(rolvaliduntil, 'infinity') = 'infinity'
  AND CASE rolname WHEN 'flightmode_replication' THEN rolreplication
    WHEN 'flightmode_monitor' THEN pg_has_role(oid, 'pg_monitor', 'member')
    ELSE rolname = 'flightmode_rewind' END
"""
"""Those of our roles that still have the rights they need."""
SHUT_OUT: Final = """
SELECT NOT pg_is_in_recovery()
  AND NOT EXISTS (SELECT FROM pg_roles WHERE rolname = 'postgres' AND rolcanlogin),
  EXISTS (SELECT FROM pg_roles WHERE rolname = 'postgres')
"""
LET_IN: Final = "SET LOCAL lock_timeout = '100ms'; ALTER ROLE postgres LOGIN"
"""Both are one transaction (manual, 55.2.2.1 "Multiple Statements in a Simple Query")."""
MAKE_US: Final = "CREATE ROLE postgres SUPERUSER LOGIN"
LOCALES: Final = "SELECT datname, datcollate, datctype FROM pg_database WHERE datallowconn"
SORTED_OTHERWISE: Final = """
SELECT datname, datcollversion, pg_database_collation_actual_version(oid) FROM pg_database
WHERE datallowconn AND datcollversion <> pg_database_collation_actual_version(oid)
"""
"""From PostgreSQL 15 on (manual, 54.15 "pg_database")."""
OLDEST_WAL: Final = """
SELECT ('0/0'::pg_lsn + min(
  ('x' || substr(name, 9, 8))::bit(32)::bigint * 4294967296
  + ('x' || substr(name, 17, 8))::bit(32)::bigint
  * pg_size_bytes(current_setting('wal_segment_size'))))::text
FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{24}$'
"""
"""The start of the oldest segment, from the file names (manual, 30.6 "WAL Internals")."""
SLOTS: Final = """
SELECT slot_name, active, wal_status FROM pg_replication_slots
WHERE slot_type = 'physical' AND NOT temporary
"""
CREATE_SLOT: Final = "SELECT pg_create_physical_replication_slot(%s, true)"
ADVANCE_SLOT: Final = "SELECT pg_replication_slot_advance(%s, %s::pg_lsn)"
DROP_SLOT: Final = "SELECT pg_drop_replication_slot(%s)"
FORGET_SLOTS: Final = """
SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots
WHERE pg_is_in_recovery() AND NOT active AND starts_with(slot_name, 'flightmode_')
"""
"""Drops the slots that a standby kept from its time as primary.  They would retain WAL for nobody
until they are invalidated.
After a later promotion, an invalidated slot would make its standby clone again."""

SIZE: Final = """
SELECT coalesce(sum(pg_database_size(oid)), 0)::bigint FROM pg_database
"""
"""The size in bytes, without WAL.  Needs a role that may read all statistics, since others may lack
access to some databases."""

DROP_OWN_SLOT: Final = "DROP_REPLICATION_SLOT {}"
CREATE_OWN_SLOT: Final = "CREATE_REPLICATION_SLOT {} PHYSICAL RESERVE_WAL"
"""For a replication connection.  A slot that pg_receivewal creates would not retain WAL yet."""
RESERVED: Final = """
SELECT slot_name::text, restart_lsn::text FROM pg_replication_slots
WHERE slot_type = 'physical' AND restart_lsn IS NOT NULL
"""
"""The oldest WAL position that each physical slot retains."""

SPACES: Final = """
SELECT pg_tablespace_location(oid) FROM pg_tablespace WHERE pg_tablespace_location(oid) LIKE '/%'
"""
"""The directories of all tablespaces outside of the data directory."""

TAKES_LOGINS: Final = "SELECT datallowconn FROM pg_database WHERE datname = %s"
OPEN_HOME: Final = "ALTER DATABASE postgres WITH ALLOW_CONNECTIONS true"
MAKE_HOME: Final = "CREATE DATABASE postgres TEMPLATE template0"
"""Uses template0, because we may be connected to template1, and then it can't be copied."""

REWIND_GRANTS: Final = (
    *(f"GRANT EXECUTE ON FUNCTION {name} TO flightmode_rewind" for name in _REWIND_FUNCTIONS),
    "GRANT CONNECT ON DATABASE postgres TO flightmode_rewind, flightmode_monitor",
)
"""The rights that pg_rewind needs without a superuser (manual, pg_rewind, Notes), and CONNECT, in
case it was revoked from PUBLIC."""
LOCK_ROLES: Final = "BEGIN; LOCK pg_authid IN SHARE UPDATE EXCLUSIVE MODE"
UNLOCK_ROLES: Final = "COMMIT"
"""Serializes our changes of roles.  Two at once fail with "tuple concurrently updated".

Any role could hold an advisory lock.  Only a superuser can take this one, and it blocks no login.
"""

MONITOR_GRANT: Final = "GRANT pg_monitor TO flightmode_monitor"

READINESS: Final = """
SELECT json_build_object(
  'libdir', (SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'),
  'library_path', current_setting('dynamic_library_path'),
  'preloaded', (SELECT coalesce(json_agg(DISTINCT trim(both ' "' from library)), '[]') FROM (
      SELECT setting FROM pg_settings
      WHERE name IN ('shared_preload_libraries', 'session_preload_libraries')
      UNION ALL
      SELECT split_part(each, '=', 2) FROM pg_db_role_setting, unnest(setconfig) AS each
      WHERE each LIKE 'session_preload_libraries=%'
    ) AS lists, regexp_split_to_table(setting, ',') AS library WHERE trim(library) <> ''),
  'databases', (SELECT json_agg(datname ORDER BY datname) FROM pg_database
     WHERE datallowconn AND NOT datistemplate),
  'connections', count(*) FILTER (
     WHERE NOT pg_is_in_recovery() OR state_change > clock_timestamp() - interval '1 minute'),
  'connections_max', current_setting('max_connections')::int
     - current_setting('superuser_reserved_connections')::int
     - coalesce(current_setting('reserved_connections', true)::int, 0),
  'clients', coalesce(json_agg(DISTINCT host(client_addr))
     FILTER (WHERE client_addr IS NOT NULL), '[]')
)
FROM pg_stat_activity
WHERE backend_type = 'client backend' AND application_name <> 'flightmode'
  AND NOT starts_with(usename::text, 'flightmode_')
"""
"""The facts for the readiness check, from pg_config, pg_db_role_setting and pg_stat_activity."""
IN_FILES: Final = """
SELECT name, setting, sourcefile ~ '/postgresql[.]auto[.]conf$'
FROM pg_file_settings WHERE applied
"""
"""The settings in the files.  Unlike pg_settings, it doesn't show our session's own values."""
LIBRARIES: Final = """
SELECT DISTINCT probin FROM pg_proc
WHERE probin IS NOT NULL AND prolang = (SELECT oid FROM pg_language WHERE lanname = 'c')
"""
"""The libraries of all C functions, as given to CREATE FUNCTION (pg_proc.probin)."""
NEWER_EXTENSIONS: Final = """
SELECT name || ' ' || installed_version FROM pg_available_extensions
WHERE string_to_array(substring(installed_version FROM '^[0-9]+(?:[.][0-9]+)*'), '.')::numeric[]
  > string_to_array(substring(default_version FROM '^[0-9]+(?:[.][0-9]+)*'), '.')::numeric[]
ORDER BY 1
"""
"""The extensions that have a newer version in this database than in this machine's files."""

STATEMENTS_END: Final = "SET statement_timeout = '4s'"
STATEMENTS_LAST: Final = "SET statement_timeout = 0"
"""A timeout is needed because a user's transaction may lock one of our roles in pg_authid."""

NO_TIMEOUTS: Final = "SET lock_timeout = 0; SET statement_timeout = 0"
