"""Copies the leader's logical slots as files before a standby starts (slot.c, snapbuild.c).

A slot needs its state file, and the snapshot of the transactions that were open at its restart
position.  Without the snapshot, a consumer might miss the first changes.  It also needs the WAL
from that position on, which a fresh clone lacks.  If that is too much WAL, the slot is skipped
until its consumer has advanced.
"""

import asyncio
import os
import struct
from dataclasses import dataclass
from typing import Any, Final

import psycopg
import structlog

from flightmode.errors import PostgresError
from flightmode.model.postgres.logical_slot_copy_rules import PENDING
from flightmode.model.wal.lsn import Lsn
from flightmode.postgres.settings import REWIND, SUPERUSER, PostgresConfig, peer_conninfo
from flightmode.postgres.sql.connection import fetch_rows
from flightmode.postgres.sql.login import connect
from flightmode.postgres.system import durable_file_operations
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread
from flightmode.postgres.wal.sync_standby_logical_slots import MirroredSlotsFile, segment_number

_log = structlog.get_logger("postgres.bringing")

_WITHIN_S: Final = 20.0
_MOST_BYTES: Final = 64 << 20
_MOST_SEGMENTS: Final = 16
_TRIES: Final = 3
_RESTART: Final = struct.Struct("=Q")
_RESTART_AT: Final = 96
"""The offset of restart_lsn in the file `state` (ReplicationSlotOnDisk)."""
_STATES: Final = """
SELECT slot_name::text, pg_read_binary_file('pg_replslot/' || slot_name || '/state')
FROM pg_replication_slots
WHERE slot_type = 'logical' AND NOT temporary AND restart_lsn IS NOT NULL AND wal_status <> 'lost'
"""
_LIMITS: Final = """
SELECT current_setting('max_replication_slots')::int,
  pg_size_bytes(current_setting('wal_segment_size'))::bigint,
  (SELECT json_agg(name) FROM pg_ls_dir('pg_wal', true, false) AS name
    WHERE name ~ '^[0-9A-F]{24}$')
"""
_FILE: Final = "SELECT pg_read_binary_file(%s, 0, %s, true)"


@dataclass(frozen=True, slots=True)
class _SlotCopy:
    name: str
    state: bytes
    snapshot: bytes | None

    @property
    def restart_lsn(self) -> Lsn:
        return Lsn(_RESTART.unpack_from(self.state, _RESTART_AT)[0])

    @property
    def snapshot_name(self) -> str:
        return f"pg_logical/snapshots/{self.restart_lsn >> 32:X}-{self.restart_lsn & 0xFFFFFFFF:X}.snap"


async def copy_missing_slots(config: PostgresConfig, member: str) -> None:
    """Copy the logical slots of `member` that are missing here.  PostgreSQL must be stopped.

    A failure is only logged, so an unreachable leader never prevents a start.
    """
    where = peer_conninfo(config, member, REWIND, dbname=SUPERUSER)
    try:
        async with asyncio.timeout(_WITHIN_S), await connect(where) as source:
            ((most, size, segments),) = await fetch_rows(source, _LIMITS, within_s=_WITHIN_S)
            copies = [each for each in await _read_slot_files(source) if not each.name.startswith(PENDING)]
            wal = config.data_dir / "pg_wal"
            here = [name for name in await run_in_thread(os.listdir, wal) if len(name) == 24]
            begins = min((segment_number(name, size) for name in here), default=0)
            copies = [
                copy
                for copy in copies
                if await _fetch_missing_segments(config, source, copy.restart_lsn // size, begins, size, segments)
            ]
        there = await run_in_thread(_write_slot_files, config, copies, most)
    except (psycopg.Error, PostgresError, TimeoutError, OSError) as failure:
        _log.warning("could not copy the logical slots", of=member, why=str(failure))
        return
    if there:
        _log.info("copied the logical slots", of=member, slots=there)


async def _fetch_missing_segments(
    config: PostgresConfig,
    source: psycopg.AsyncConnection[tuple[Any, ...]],
    since: int,
    begins: int,
    size: int,
    segments: list[str],
) -> bool:
    """Fetch the missing segments from `since` on, and return whether all are here now."""
    if begins - since > _MOST_SEGMENTS:
        return False
    for name in sorted(segments):
        path = config.data_dir / "pg_wal" / name
        if since <= segment_number(name, size) < begins and not await run_in_thread(path.exists):
            ((content,),) = await fetch_rows(source, _FILE, (f"pg_wal/{name}", size), within_s=_WITHIN_S)
            if content is None or len(content) != size:
                return False
            await run_in_thread(durable_file_operations.write_for_postgres, config, path, bytes(content))
    return True


async def _read_slot_files(source: psycopg.AsyncConnection[tuple[Any, ...]]) -> list[_SlotCopy]:
    """Read each slot's state and snapshot.

    Retries if a slot advances meanwhile, because the two files must match.
    """
    found: dict[str, _SlotCopy] = {}
    for _ in range(_TRIES):
        states = dict(await fetch_rows(source, _STATES, within_s=_WITHIN_S))
        if all(name in found and found[name].state == state for name, state in states.items()):
            break
        found = {}
        for name, state in states.items():
            copy = _SlotCopy(name, bytes(state), None)
            asked = (copy.snapshot_name, _MOST_BYTES)
            ((snapshot,),) = await fetch_rows(source, _FILE, asked, within_s=_WITHIN_S)
            found[name] = _SlotCopy(name, bytes(state), None if snapshot is None else bytes(snapshot))
    return [found[name] for name, state in states.items() if found[name].state == state]


def _write_slot_files(config: PostgresConfig, copies: list[_SlotCopy], most: int) -> list[str]:
    """Write the new slots into the data directory, and return their names."""
    slots, known = config.data_dir / "pg_replslot", MirroredSlotsFile(config)
    here = {each.name for each in slots.iterdir()}
    new = [copy for copy in copies if copy.name not in here][: max(0, most - len(here))]
    for copy in new:
        if copy.snapshot is not None:
            durable_file_operations.write_for_postgres(config, config.data_dir / copy.snapshot_name, copy.snapshot)
        # PostgreSQL removes a leftover *.tmp at its next start (StartupReplicationSlots).
        half = slots / f"{copy.name}.tmp"
        durable_file_operations.create_empty_directory(config, half)
        durable_file_operations.write_for_postgres(config, half / "state", copy.state)
        half.rename(slots / copy.name)
        durable_file_operations.sync_directory(slots)
    if new:
        known.write({**known.read(), **dict.fromkeys(copy.name for copy in new)})
        known.write_caught_up_slots(known.read_caught_up_slots() | {copy.name for copy in new})
    return [copy.name for copy in new]
