"""Measures what runs out in the server as a whole.  It reads only shared catalogs and views."""

import asyncio
import os
import shutil
from collections.abc import Iterator, Mapping
from typing import Any, Final

from flightmode.model.monitoring.resource_limits import (
    LimitDeadline,
    LimitGauge,
    LimitHazard,
    LimitKind,
    LimitMeasurements,
)
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.printable import escape_unprintable
from flightmode.postgres.settings import APPLICATION, IMPORT_PREFIX, PostgresConfig, member_of_slot
from flightmode.postgres.sql.connection import Connection, fetch_rows
from flightmode.postgres.sql.lock_timeout_session import open_short_session, query_rows
from flightmode.postgres.wal import user_archive_command
from flightmode.postgres.wal.position_and_retention_slot import HOLD

Rows = list[tuple[Any, ...]]

_IDS: Final = 2**31 - 3_000_000
"""PostgreSQL stops three million IDs before a wraparound (manual, 25.1.5)."""
_MEMBERS: Final = 2**32
_MEMBERS_IN_A_FILE: Final = 32 * 1636
_OPEN_S: Final = 2 * 3600
_PREPARED_S: Final = 900
_DAY_S: Final = 86400
_ANSWER_S: Final = 10.0
_WORKS_S: Final = 120.0
_STALLED_S: Final = 600.0

_DATABASES: Final = """
SELECT oid, namesend(datname), datname, age(datfrozenxid), mxid_age(datminmxid), datallowconn,
  datistemplate
FROM pg_database WHERE datconnlimit <> -2 ORDER BY oid
"""
"""-2: a DROP DATABASE was cut off.  PostgreSQL ignores the age of such a database."""
_SETTINGS: Final = """
SELECT current_setting('autovacuum_freeze_max_age')::bigint,
  current_setting('autovacuum_multixact_freeze_max_age')::bigint,
  (SELECT count(*) FROM pg_ls_dir('pg_multixact/members')),
  ARRAY(SELECT name FROM unnest('{autovacuum,track_counts}'::text[]) AS name
    WHERE NOT current_setting(name)::boolean)
"""
_SLOTS: Final = """
SELECT slot_name, active, wal_status = 'lost', (pg_current_wal_lsn() - restart_lsn)::bigint,
  pg_size_bytes(current_setting('max_slot_wal_keep_size'))
FROM pg_replication_slots WHERE wal_status IS NOT NULL
"""
_TRANSACTIONS: Final = """
SELECT pid, usename, datname, state, extract(epoch FROM now() - xact_start)::float8,
  coalesce(greatest(age(backend_xid), age(backend_xmin)), 0)
FROM pg_stat_activity
WHERE backend_type = 'client backend' AND xact_start IS NOT NULL
  AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum) ORDER BY xact_start
"""
_PREPARED: Final = """
SELECT transaction::text, quote_literal(gid), database,
  extract(epoch FROM now() - prepared)::float8, age(transaction)
FROM pg_prepared_xacts ORDER BY prepared
"""
_HORIZONS: Final = """
SELECT kind, name, held::text, age(held) FROM (
  SELECT 'slot', slot_name::text,
    CASE WHEN xmin IS NULL OR age(catalog_xmin) > age(xmin) THEN catalog_xmin ELSE xmin END
  FROM pg_replication_slots WHERE wal_status IS DISTINCT FROM 'lost'
  UNION ALL SELECT 'standby', application_name, backend_xmin FROM pg_stat_replication
) AS holder (kind, name, held) WHERE age(held) >= 1000
"""
"""On an idle server no horizon moves, so one counts only after 1,000 newer transactions."""
_STALLED_IMPORTS: Final = """
SELECT subname FROM pg_subscription AS s
WHERE starts_with(subname, %s) AND subslotname IS NOT NULL AND NOT EXISTS (
  SELECT FROM pg_stat_subscription JOIN pg_stat_activity USING (pid) WHERE subid = s.oid
    AND backend_start < now() - %s * interval '1 s'
    AND last_msg_receipt_time > now() - %s * interval '1 s')
"""
"""A worker that fails at one change restarts every few seconds, so it never gets old.  One that
waits for a lock receives nothing.  A healthy one asks an idle source for a sign of life."""
_ROLES: Final = """
SELECT oid, rolname, extract(epoch FROM rolvaliduntil)::float8,
  oid IN (SELECT usesysid FROM pg_stat_activity WHERE usesysid IS NOT NULL),
  rolvaliduntil > now() - interval '3 days'
FROM pg_authid
WHERE rolcanlogin AND rolpassword IS NOT NULL AND rolvaliduntil < now() + interval '10 years'
"""


async def measure_server_limits(config: PostgresConfig) -> tuple[LimitMeasurements, Mapping[int, str]]:
    """Return the primary's figures, and the databases to examine, by OID.

    Templates are not examined, because a connection would delay CREATE DATABASE.  Their ages count.
    Raises PostgresError, OSError.
    """
    free = (await asyncio.to_thread(shutil.disk_usage, config.data_dir / "pg_wal")).free
    async with open_short_session(config) as link:
        databases, slots = await query_rows(link, _DATABASES), await query_rows(link, _SLOTS)
        ((freeze_age, multixact_age, member_files, off),) = await query_rows(link, _SETTINGS)
        holders = await _find_vacuum_blockers(link, freeze_age // 2)
        roles = await query_rows(link, _ROLES)
        imports = await _find_stalled_imports(link)
    members = member_files * _MEMBERS_IN_A_FILE
    gauges = (
        _build_wraparound_gauge(databases, 3, LimitKind.XIDS, "transaction IDs", freeze_age),
        _build_wraparound_gauge(databases, 4, LimitKind.MULTIXACTS, "multixact IDs", multixact_age),
        # Autovacuum begins to free members only when half of them are used.
        LimitGauge(LimitKind.MULTIXACTS, "members", "its multixact members", members, _MEMBERS, _MEMBERS * 3 // 5),
        *_measure_slot_wal(slots, free),
    )
    hazards = (
        *(LimitHazard(LimitKind.VACUUM_OFF, x, f"Autovacuum does not run: {x} is off.") for x in off),
        *_find_lost_slots(slots),
        *holders,
        *imports,
    )
    names = {row[0]: os.fsdecode(row[1]) for row in databases if row[5] and not row[6]}
    return LimitMeasurements(gauges, tuple(_find_expiring_passwords(roles)), hazards), names


def _build_wraparound_gauge(databases: Rows, column: int, kind: LimitKind, what: str, freeze_age: int) -> LimitGauge:
    """Return the age of the oldest database.  Autovacuum must freeze it only at `freeze_age`."""
    row = max(databases, key=lambda each: each[column])
    closed = "" if row[5] else ", which refuses connections"
    name = f"its {what} (the oldest are in database {escape_unprintable(row[2])}{closed})"
    normal = min(freeze_age + min(freeze_age // 2, 200_000_000), _IDS * 9 // 10)
    return LimitGauge(kind, "age", name, row[column], _IDS, normal)


def _measure_slot_wal(slots: Rows, free: int) -> Iterator[LimitGauge]:
    for slot, active, lost, held, keep in slots:
        if lost or held is None:
            continue
        by_disk = keep < 0 or held + free < keep
        size = held + free if by_disk else keep
        limit = "until the disk is full" if by_disk else "max_slot_wal_keep_size"
        idle = "" if active else "inactive "
        name = f"the WAL that the {idle}slot {slot} may hold ({size >> 20:,} MB, {limit})"
        # Flightmode replaces its own slots, and other alerts say why one is stuck.
        urgent = by_disk or not _is_flightmode_slot(slot)
        normal = min(max(size // 20, 64 << 20), size // 2)
        yield LimitGauge(LimitKind.SLOT, slot, name, max(0, held), size, normal, urgent=urgent)


def _is_flightmode_slot(slot: str) -> bool:
    return slot in (HOLD, user_archive_command.SLOT) or member_of_slot(slot) is not None


def _find_lost_slots(slots: Rows) -> Iterator[LimitHazard]:
    for slot, _, lost, *_ in slots:
        if lost and not _is_flightmode_slot(slot):
            text = f"The slot {slot} has lost its WAL, so its consumer can't continue."
            yield LimitHazard(LimitKind.SLOT, slot, text)


async def _find_stalled_imports(link: Connection) -> list[LimitHazard]:
    """List the imports that apply nothing.  Their slots are on the source, and fill its disk."""
    values = (IMPORT_PREFIX, _WORKS_S, _WORKS_S)
    stalled = await fetch_rows(link, _STALLED_IMPORTS, values, within_s=_ANSWER_S)
    text = (
        "An import applies no changes, so its slot {} fills the disk of its source. "
        "`flightmode import --status` says why."
    )
    return [LimitHazard(LimitKind.SLOT, x, escape_unprintable(text.format(x)), after_s=_STALLED_S) for (x,) in stalled]


async def _find_vacuum_blockers(link: Connection, too_old: int) -> list[LimitHazard]:
    """List what holds back vacuum: for hours, or for more than `too_old` transactions."""
    found = []

    def add(key: str, text: str, after_s: float = 0.0) -> None:
        found.append(LimitHazard(LimitKind.VACUUM_HELD, key, escape_unprintable(text), after_s=after_s))

    for pid, role, database, state, open_s, age in await query_rows(link, _TRANSACTIONS):
        if open_s >= _OPEN_S or age > too_old:
            who = f"pid {pid}, role {role}, database {database}, {state}"
            add(f"pid {pid}", f"A transaction has been open for {humanize_duration(open_s)} ({who}).")
    for xid, gid, database, open_s, age in await query_rows(link, _PREPARED):
        if open_s >= _PREPARED_S or age > too_old:
            what = f"The prepared transaction {gid} in database {database}"
            add(f"prepared {xid}", f"{what} has held back vacuum for {humanize_duration(open_s)}.")
    for kind, name, xid, age in await query_rows(link, _HORIZONS):
        text = f"The {kind} {name} holds back vacuum by {age:,} transactions."
        add(f"{kind} {name} {xid}", text, 0.0 if age > too_old else _OPEN_S)
    return found


def _find_expiring_passwords(roles: Rows) -> Iterator[LimitDeadline]:
    """Yield the passwords that expire.  An unused one that expired days ago was meant to."""
    for oid, role, ends_s, connected, recent in roles:
        in_use = connected or role == APPLICATION
        if in_use or recent:
            name = f"The password of role {escape_unprintable(role)}"
            yield LimitDeadline(f"role {oid}", name, max(0.0, ends_s), 14 * _DAY_S, urgent=in_use)
