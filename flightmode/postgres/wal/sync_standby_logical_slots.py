"""Keeps logical slots on a standby, so that consumers can continue there after a failover.

PostgreSQL doesn't replicate slots.  So this module advances the standby's slots as the consumers
progress.  Before PostgreSQL 16 a standby can't create a logical slot, so the slot is copied as a
file before a start (`bring`).  model/postgres/logical_slot_copy_rules.py says why a new slot is pending at first.

A slot needs the system catalogs as they were at its position.  The standby asks its primary to keep
them (hot_standby_feedback).  What the primary removed before that is unknown, but the primary's own
slot gives an upper bound.
"""

import json
import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, LiteralString

import psycopg
import structlog

from flightmode.errors import PostgresError, SourceNotReady
from flightmode.model.postgres.logical_slot_copy_rules import (
    PENDING,
    has_all_unconfirmed_changes,
    may_keep_real_name,
    may_stay_pending,
    pending_slot_name,
)
from flightmode.model.postgres.logical_slots import LogicalSlot
from flightmode.model.wal.lsn import Lsn
from flightmode.postgres.settings import MONITOR, SUPERUSER, PostgresConfig, member_slot_name, peer_conninfo
from flightmode.postgres.sql.connection import fetch_rows, local_connection
from flightmode.postgres.sql.login import connect
from flightmode.postgres.sql.queries import ADVANCE_SLOT, DROP_SLOT
from flightmode.postgres.system import durable_file_operations
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread

_log = structlog.get_logger("postgres.logical")

_ANSWER_S: Final = 10.0
_DECODE_S: Final = 300.0
"""Advancing a slot decodes all WAL that the consumer has confirmed since the last time."""
_MAKES_SINCE: Final = 16
"""The first version in which a standby can create logical slots."""
_XIDS: Final = 1 << 32
_UNLOGGED_EVERY_S: Final = 60.0

_SLOTS: Final = """
SELECT slot_name::text, database::text, plugin::text, active, restart_lsn::text,
  coalesce(confirmed_flush_lsn, '0/0')::text, catalog_xmin::text::bigint,
  restart_lsn IS NULL OR wal_status = 'lost', two_phase,
  coalesce(to_jsonb(slot) ->> 'synced' = 'true', false)
FROM pg_replication_slots AS slot WHERE slot_type = 'logical' AND NOT temporary ORDER BY slot_name
"""
"""From version 17 on, PostgreSQL may synchronize some slots itself (`synced`)."""
_KEEPS: Final = """
SELECT catalog_xmin::text::bigint FROM pg_replication_slots WHERE slot_name = %s
"""
_SEGMENT: Final = "SELECT pg_size_bytes(current_setting('wal_segment_size'))::bigint"
_MAKE: Final = "SELECT pg_create_logical_replication_slot(%s, %s)"
_COPY: Final = "SELECT pg_copy_logical_replication_slot(%s, %s)"
"""The copy lacks the option two_phase, so only `bring` can copy a slot that has it."""
_DROP_BEYOND: Final = """
SELECT slot_name::text, pg_drop_replication_slot(slot_name) FROM pg_replication_slots
WHERE pg_is_in_recovery()
  AND confirmed_flush_lsn > greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn())
"""
_GONE: Final = (
    "a logical slot did not survive the failover, because its consumer would have missed changes: "
    "create the slot again, and let the consumer copy its tables again"
)
_DATABASES: Final = "SELECT datname::text FROM pg_database WHERE oid = ANY(%s) ORDER BY datname"
_SNAPSHOT: Final = "SELECT pg_log_standby_snapshot()"
"""A standby that creates a slot waits for such a snapshot record."""


@dataclass(frozen=True, slots=True)
class _ServerSlots:
    """The logical slots of a server."""

    slots: dict[str, LogicalSlot]
    two_phase: frozenset[str]
    synced: frozenset[str]
    pending: dict[str, LogicalSlot]
    """By their pending names.  They are not among `slots`."""


class LogicalSlots:
    """The logical slots of the local server.  Every call can raise PostgresError."""

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config
        self._known = MirroredSlotsFile(config)
        self._unlogged: tuple[str, ...] = ()
        self._looked_s = -1e9

    async def read_leader_slots(self) -> tuple[LogicalSlot, ...]:
        """Return all logical slots, and remember them, to keep them current as a standby later.

        Drop the copies that were still pending at the promotion.
        """
        async with local_connection(self._config) as link:
            found = await _query_slots(link)
            if found.slots and self._config.pg_major >= _MAKES_SINCE:
                await fetch_rows(link, _SNAPSHOT, within_s=_ANSWER_S)
            named = {pending_slot_name(name) for name in found.slots}
            for name in (name for name, copy in found.pending.items() if not copy.active):
                await fetch_rows(link, DROP_SLOT, (name,), within_s=_ANSWER_S)
                if name not in named:
                    _log.error(_GONE, slot=name.removeprefix(PENDING).rpartition("_")[0])
        await run_in_thread(self._known.write, dict.fromkeys(found.slots))
        await run_in_thread(self._known.write_caught_up_slots, found.slots)
        return tuple(found.slots.values())

    async def sync_slots_from_leader(self, leader: str) -> tuple[LogicalSlot, ...]:
        """Advance the slots to the leader's positions.

        Return those that would survive a promotion.
        """
        theirs, keeps = await self._read_leader_slots(leader)
        known = await run_in_thread(self._known.read)
        mine = await self._drop_unusable_slots(theirs, known)
        known = {name: known[name] for name in known if name in theirs.slots}
        for name, there in theirs.slots.items():
            here = mine.slots.get(name)
            try:
                if here is not None and name in known:
                    await self._advance_slot(here, there)
                elif here is None and self._can_create(there, theirs):
                    await self._create_slot_copy(there, mine.pending.get(pending_slot_name(name)), known)
            except PostgresError as failure:
                # The other slots continue.
                _log.warning("could not sync a logical slot", slot=name, why=str(failure))
            if name in known and known[name] is None and keeps is not None:
                known[name] = there.catalog_xmin
        await run_in_thread(self._known.write, known)
        return await self._list_failover_ready(theirs, known, keeps)

    async def _drop_unusable_slots(self, theirs: _ServerSlots, known: dict[str, int | None]) -> _ServerSlots:
        """Drop the copies that only waste WAL, or could skip changes.  Return what is left."""
        proven = await run_in_thread(self._known.read_caught_up_slots)
        # An older standby has only slots that were copied as files, or that it had as the leader.
        proven |= set(known) if self._config.pg_major < _MAKES_SINCE else set()
        async with local_connection(self._config) as link:
            mine = await _query_slots(link)
            copies = [mine.slots[name] for name in known if name in mine.slots]
            fit = [
                copy.name
                for copy in copies
                if may_keep_real_name(copy, theirs.slots.get(copy.name), proven=copy.name in proven)
            ]
            unfit = [copy for copy in copies if copy.name not in fit]
            missing = {pending_slot_name(n): each for n, each in theirs.slots.items() if n not in fit}
            unfit += [copy for name, copy in mine.pending.items() if not may_stay_pending(copy, missing.get(name))]
            for copy in (copy for copy in unfit if not copy.active):
                await fetch_rows(link, DROP_SLOT, (copy.name,), within_s=_ANSWER_S)
                _log.info("dropped a copy of a logical slot", slot=copy.name)
            await run_in_thread(self._known.write_caught_up_slots, fit)
            return await _query_slots(link) if unfit else mine

    async def list_unlogged_tables(self) -> tuple[str, ...]:
        """The databases that have unlogged tables."""
        if time.monotonic() - self._looked_s > _UNLOGGED_EVERY_S:
            self._looked_s = time.monotonic()
            found = await run_in_thread(_find_unlogged_databases, self._config.data_dir)
            async with local_connection(self._config) as link:
                rows = await fetch_rows(link, _DATABASES, (found,), within_s=_ANSWER_S)
            self._unlogged = tuple(name for (name,) in rows)
        return self._unlogged

    async def _read_leader_slots(self, leader: str) -> tuple[_ServerSlots, int | None]:
        """Return the leader's slots,
        and the catalog_xmin that it keeps for us (None if it keeps none)."""
        where = peer_conninfo(self._config, leader, MONITOR, dbname=SUPERUSER)
        try:
            async with await connect(where) as link:
                keeps = await fetch_rows(link, _KEEPS, (member_slot_name(self._config.name),), within_s=_ANSWER_S)
                return await _query_slots(link), keeps[0][0] if keeps else None
        except psycopg.OperationalError as error:
            raise SourceNotReady(f"can't query the slots of {leader}: {error}") from None

    async def _advance_slot(self, here: LogicalSlot, there: LogicalSlot) -> None:
        if here.confirmed < there.confirmed:
            async with local_connection(self._config, database=there.database) as link:
                await fetch_rows(link, ADVANCE_SLOT, (there.name, str(there.confirmed)), within_s=_DECODE_S)

    def _can_create(self, there: LogicalSlot, theirs: _ServerSlots) -> bool:
        able = self._config.pg_major >= _MAKES_SINCE and there.name not in theirs.two_phase
        return able and not there.lost

    async def _create_slot_copy(
        self, there: LogicalSlot, pending: LogicalSlot | None, known: dict[str, int | None]
    ) -> None:
        """Create a pending copy, or give it the real name if the consumer has passed it."""
        if pending is not None and not has_all_unconfirmed_changes(pending, there):
            return
        async with local_connection(self._config, database=there.database) as link:
            if pending is None:
                wanted = (pending_slot_name(there.name), there.plugin)
                await fetch_rows(link, _MAKE, wanted, within_s=_DECODE_S)
                return
            # Record it first.  A slot that is not recorded counts as a user's own.
            known[there.name] = None
            await run_in_thread(self._known.write, known)
            await fetch_rows(link, _COPY, (pending.name, there.name), within_s=_ANSWER_S)
            await fetch_rows(link, DROP_SLOT, (pending.name,), within_s=_ANSWER_S)
        await self._advance_slot(pending, there)

    async def _list_failover_ready(
        self, theirs: _ServerSlots, known: dict[str, int | None], keeps: int | None
    ) -> tuple[LogicalSlot, ...]:
        async with local_connection(self._config) as link:
            mine = await _query_slots(link)
            ((size,),) = await fetch_rows(link, _SEGMENT, within_s=_ANSWER_S)
        ends = await run_in_thread(_list_segment_numbers, self._config.data_dir / "pg_wal", size)
        found = []
        for name, slot in mine.slots.items():
            if name in mine.synced and not slot.lost:
                found.append(slot)
                continue
            there, since = theirs.slots.get(name), known.get(name)
            if there is None or since is None or keeps is None or slot.lost:
                continue
            kept = _is_xid_at_or_after(slot.catalog_xmin, since) and _is_xid_at_or_after(slot.catalog_xmin, keeps)
            has_wal = slot.restart // size in ends
            if kept and has_wal and has_all_unconfirmed_changes(slot, there):
                found.append(slot)
        return tuple(found)


async def _query_slots(link: psycopg.AsyncConnection[tuple[Any, ...]]) -> _ServerSlots:
    rows = await fetch_rows(link, _SLOTS, within_s=_ANSWER_S)
    slots = {
        name: LogicalSlot(
            name, database, plugin, active, Lsn.parse(restart or "0/0"), Lsn.parse(confirmed), catalog_xmin or 0, lost
        )
        for name, database, plugin, active, restart, confirmed, catalog_xmin, lost, *_ in rows
    }
    two_phase, synced = (frozenset(row[0] for row in rows if row[at]) for at in (-2, -1))
    pending = {name: slots.pop(name) for name in tuple(slots) if name.startswith(PENDING)}
    return _ServerSlots(slots, two_phase, synced, pending)


async def drop_slots_ahead_of_wal(ask: Callable[[LiteralString], Awaitable[list[tuple[Any, ...]]]]) -> None:
    """Drop the slots whose position a standby's WAL has not reached.  Raises PostgresError.

    A standby that lags may have copied such a slot as a file.  After a forced promotion, the slot
    would skip all new commits up to that position.
    """
    for name, _ in await ask(_DROP_BEYOND):
        _log.error(_GONE, slot=name)


def _is_xid_at_or_after(xid: int, other: int) -> bool:
    """Compare transaction IDs, which wrap around (manual, 25.1.5)."""
    return (xid - other) % _XIDS < _XIDS // 2


def segment_number(name: str, size: int) -> int:
    """The number of the segment with that name, whatever its timeline."""
    return int(name[8:16], 16) * ((1 << 32) // size) + int(name[16:], 16)


def _list_segment_numbers(wal: Path, size: int) -> frozenset[int]:
    return frozenset(segment_number(each.name, size) for each in wal.iterdir() if len(each.name) == 24)


def _find_unlogged_databases(data_dir: Path) -> list[int]:
    """Return the OIDs of databases with unlogged tables.

    Only those have `init` forks (manual, 73.5).
    """
    databases = (*data_dir.glob("base/*"), *data_dir.glob("pg_tblspc/*/PG_*/*"))
    found = {each.name for each in databases if next(each.glob("*_init"), None) is not None}
    return sorted(int(name) for name in found if name.isdigit())


class MirroredSlotsFile:
    """A file that lists the slots that mirror the leader's, unlike a user's own on this standby.

    For each, it stores the transaction ID up to which the leader may have removed catalog rows
    before it began to keep them for us.  None means that it doesn't keep them yet.
    """

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config

    @property
    def _path(self) -> Path:
        return self._config.log.with_name("postgres.slots")

    def read(self) -> dict[str, int | None]:
        try:
            found = json.loads(self._path.read_text())
        except FileNotFoundError, ValueError:
            return {}
        return dict(found)

    def write(self, known: dict[str, int | None]) -> None:
        durable_file_operations.write_durably(self._config, self._path, json.dumps(known, sort_keys=True))

    @property
    def _caught_up_path(self) -> Path:
        return self._config.log.with_name("postgres.slots.proven")

    def read_caught_up_slots(self) -> set[str]:
        """Return the slots whose consumer has once been at or beyond them."""
        try:
            return set(self._caught_up_path.read_text().split())
        except FileNotFoundError:
            return set()

    def write_caught_up_slots(self, names: Iterable[str]) -> None:
        durable_file_operations.write_durably(self._config, self._caught_up_path, "\n".join(sorted(names)))
