"""Carries the consumers' logical slots across a major upgrade.

No new server can decode the old WAL.  So a consumer must have every change before the old server
stops, and its new slot must exist before the first change on the new one.
"""

import os
import re
import shutil
from dataclasses import replace
from typing import Final

from flightmode.errors import UpgradeBlocked, UpgradeFailed
from flightmode.model.wal.lsn import Lsn
from flightmode.polling import Poll
from flightmode.postgres.conf.dry_run import logical_slots
from flightmode.postgres.major_upgrade.gather_facts import PATIENT
from flightmode.postgres.major_upgrade.workspace import MajorUpgradeNotes
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.connection import THERE_ALREADY, fetch_rows, local_connection, run_idempotent_ddl
from flightmode.postgres.sql.lock_timeout_session import open_short_session
from flightmode.postgres.system.run_program import run_as_postgres
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread

CATCH_UP_S: Final = 12.0
"""Most consumers confirm at once, but pg_recvlogical does so only every 10 s."""
_POLL_S: Final = 0.02
_ANSWER_S: Final = 30.0
_SLOTS: Final = """
SELECT slot_name::text, namesend(database), plugin::text, two_phase,
  coalesce(confirmed_flush_lsn, '0/0')::text
FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary ORDER BY 1
"""
_QUIET: Final = """
SELECT pg_current_wal_flush_lsn()::text
WHERE NOT EXISTS (SELECT FROM pg_locks WHERE locktype = 'transactionid')
"""
_CREATE: Final = "SELECT pg_create_logical_replication_slot(%s, %s, false, %s)"
_CHANGE: Final = re.compile(
    r"desc: (?:(?:INSERT|MULTI_INSERT|UPDATE|HOT_UPDATE|DELETE)\b.*? rel \d+/\d+/(\d+)|TRUNCATE\b)"
)
_FIRST_OF_USERS: Final = 16384


async def record_caught_up_slots(config: PostgresConfig, notes: MajorUpgradeNotes) -> MajorUpgradeNotes:
    """Wait until all consumers have confirmed the present, and note their slots.

    Raises UpgradeBlocked, PostgresError.
    """
    tries = Poll(CATCH_UP_S, _POLL_S)
    present: Lsn | None = None
    async with local_connection(config) as link:
        async for _ in tries:
            rows = await fetch_rows(link, _SLOTS, within_s=_ANSWER_S)
            if rows and present is None and (quiet := await fetch_rows(link, _QUIET, within_s=_ANSWER_S)):
                present = Lsn.parse(quiet[0][0])
            behind = [row[0] for row in rows if present is None or Lsn.parse(row[4]) < present]
            if not behind:
                break
        else:
            told = f"have not confirmed all changes within {CATCH_UP_S:g} s"
            raise UpgradeBlocked(f"the consumers of the slots {', '.join(behind)} {told}")
    slots = tuple((row[0], os.fsdecode(row[1]), row[2], row[3]) for row in rows)
    return replace(notes, slots=slots, consumed=str(present or ""))


async def check_no_unconsumed_changes(
    config: PostgresConfig, notes: MajorUpgradeNotes, end: Lsn, timeline: int
) -> None:
    """On the stopped server, check that no table has changed since `record_caught_up_slots`.

    A client that bypasses the proxies may have written.  Raises UpgradeFailed.
    """
    there = await run_in_thread(logical_slots, config.data_dir)
    if unknown := set(there) - {slot[0] for slot in notes.slots}:
        raise UpgradeFailed(f"the slot {min(unknown)} is new, and its consumer may not be current")
    if not there or Lsn.parse(notes.consumed) >= end:
        return
    argv = (
        *(str(config.bin_dir / "pg_waldump"), f"--path={config.data_dir / 'pg_wal'}"),
        *(f"--timeline={timeline}", f"--start={notes.consumed}", f"--end={end}"),
    )
    if has_table_changes(await run_as_postgres(config, argv)):
        told = "after the consumers of the logical slots had caught up: they would miss that"
        raise UpgradeFailed(f"a client has changed a table {told}")


def has_table_changes(waldump: str) -> bool:
    """Whether these WAL records change a row of a user's table.  Pure."""
    return any(not file or int(file) >= _FIRST_OF_USERS for file in _CHANGE.findall(waldump))


def drop_logical_slots(config: PostgresConfig) -> None:
    """Delete the logical slots of the stopped old server.

    pg_upgrade would take over those of 17, but fails if one has not confirmed our last probe.
    """
    for name in logical_slots(config.data_dir):
        slot = config.data_dir / "pg_replslot" / name
        # PostgreSQL ignores a directory with this suffix (StartupReplicationSlots of slot.c).
        shutil.rmtree(slot.rename(slot.with_suffix(".tmp")))


async def recreate_logical_slots(config: PostgresConfig, notes: MajorUpgradeNotes) -> None:
    """Create the noted slots on the new primary.  Raises PostgresError."""
    for name, database, plugin, two_phase in notes.slots:
        async with open_short_session(config, database) as link:
            await fetch_rows(link, PATIENT, within_s=_ANSWER_S)
            wanted = (name, plugin, two_phase)
            await run_idempotent_ddl(link, _CREATE, wanted, done=THERE_ALREADY, within_s=_ANSWER_S)
