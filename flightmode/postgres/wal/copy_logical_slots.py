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
from pathlib import Path
from typing import Any, Final

import psycopg
import structlog

from flightmode.errors import PostgresError
from flightmode.model.lsn import Lsn
from flightmode.model.slot_copies import PENDING
from flightmode.postgres.settings import REWIND, SUPERUSER, PostgresConfig, conninfo
from flightmode.postgres.sql.connection import fetch
from flightmode.postgres.sql.login import connect
from flightmode.postgres.system import files
from flightmode.postgres.system.threads import in_thread
from flightmode.postgres.wal.logical_slots import Known, segment_of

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
class _Copy:
    name: str
    state: bytes
    snapshot: bytes | None

    @property
    def restart(self) -> Lsn:
        return Lsn(_RESTART.unpack_from(self.state, _RESTART_AT)[0])

    @property
    def snapshot_name(self) -> str:
        return f"pg_logical/snapshots/{self.restart >> 32:X}-{self.restart & 0xFFFFFFFF:X}.snap"


async def bring(config: PostgresConfig, member: str) -> None:
    """Copy the logical slots of `member` that are missing here.  PostgreSQL must be stopped.

    A failure is only logged, so an unreachable leader never prevents a start.
    """
    where = conninfo(config, member, REWIND, dbname=SUPERUSER)
    try:
        async with (
            asyncio.timeout(_WITHIN_S),
            await connect(where) as source,
        ):
            ((most, size, segments),) = await fetch(source, _LIMITS, within_s=_WITHIN_S)
            copies = [each for each in await _copies(source) if not each.name.startswith(PENDING)]
            wal = config.data_dir / "pg_wal"
            here = [name for name in await in_thread(os.listdir, wal) if len(name) == 24]
            begins = min((segment_of(name, size) for name in here), default=0)
            copies = [
                copy
                for copy in copies
                if await _has_wal(config, source, copy.restart // size, begins, size, segments)
            ]
        there = await in_thread(_put, config, copies, most)
    except (psycopg.Error, PostgresError, TimeoutError, OSError) as failure:
        _log.warning("could not copy the logical slots", of=member, why=str(failure))
        return
    if there:
        _log.info("copied the logical slots", of=member, slots=there)


async def _has_wal(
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
        if since <= segment_of(name, size) < begins and not await in_thread(path.exists):
            ((content,),) = await fetch(source, _FILE, (f"pg_wal/{name}", size), within_s=_WITHIN_S)
            if content is None or len(content) != size:
                return False
            await in_thread(_write, config, path, bytes(content))
    return True


async def _copies(source: psycopg.AsyncConnection[tuple[Any, ...]]) -> list[_Copy]:
    """Read each slot's state and snapshot.

    Retries if a slot advances meanwhile, because the two files must match.
    """
    found: dict[str, _Copy] = {}
    for _ in range(_TRIES):
        states = dict(await fetch(source, _STATES, within_s=_WITHIN_S))
        if all(name in found and found[name].state == state for name, state in states.items()):
            break
        found = {}
        for name, state in states.items():
            copy = _Copy(name, bytes(state), None)
            asked = (copy.snapshot_name, _MOST_BYTES)
            ((snapshot,),) = await fetch(source, _FILE, asked, within_s=_WITHIN_S)
            found[name] = _Copy(name, bytes(state), None if snapshot is None else bytes(snapshot))
    return [found[name] for name, state in states.items() if found[name].state == state]


def _put(config: PostgresConfig, copies: list[_Copy], most: int) -> list[str]:
    """Write the new slots into the data directory, and return their names."""
    slots, known = config.data_dir / "pg_replslot", Known(config)
    here = {each.name for each in slots.iterdir()}
    new = [copy for copy in copies if copy.name not in here][: max(0, most - len(here))]
    for copy in new:
        if copy.snapshot is not None:
            _write(config, config.data_dir / copy.snapshot_name, copy.snapshot)
        # PostgreSQL removes a leftover *.tmp at its next start (StartupReplicationSlots).
        half = slots / f"{copy.name}.tmp"
        files.fresh_directory(config, half)
        _write(config, half / "state", copy.state)
        half.rename(slots / copy.name)
        files.sync_directory(slots)
    if new:
        known.write({**known.read(), **dict.fromkeys(copy.name for copy in new)})
        known.write_proven(known.read_proven() | {copy.name for copy in new})
    return [copy.name for copy in new]


def _private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


def _write(config: PostgresConfig, path: Path, content: bytes) -> None:
    with open(path, "wb", opener=_private) as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    files.own(config, path)
    files.sync_directory(path.parent)
