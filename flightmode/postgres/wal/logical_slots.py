"""Keeps logical slots on a standby, so that consumers can continue there after a failover.

PostgreSQL doesn't replicate slots.  So this module advances the standby's slots as the consumers
progress.  Before PostgreSQL 16 a standby can't create a logical slot, so the slot is copied as a
file before a start (`bring`).

A slot needs the system catalogs as they were at its position.  The standby asks its primary to keep
them (hot_standby_feedback).  What the primary removed before that is unknown, but the primary's own
slot gives an upper bound.
"""

import json
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import psycopg
import structlog

from flightmode.errors import PostgresError, SourceNotReady
from flightmode.model.consumers import LogicalSlot
from flightmode.model.lsn import Lsn
from flightmode.postgres.settings import MONITOR, SUPERUSER, PostgresConfig, conninfo, name_of
from flightmode.postgres.sql.connection import fetch, local
from flightmode.postgres.sql.encoding import linked
from flightmode.postgres.system import files
from flightmode.postgres.system.threads import in_thread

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
_ADVANCE: Final = "SELECT pg_replication_slot_advance(%s, %s::pg_lsn)"
_MAKE: Final = "SELECT pg_create_logical_replication_slot(%s, %s, false, %s)"
_DROP: Final = "SELECT pg_drop_replication_slot(%s)"
_DATABASES: Final = "SELECT datname::text FROM pg_database WHERE oid = ANY(%s) ORDER BY datname"
_SNAPSHOT: Final = "SELECT pg_log_standby_snapshot()"
"""A standby that creates a slot waits for such a snapshot record."""


@dataclass(frozen=True, slots=True)
class _Found:
    """The logical slots of a server."""

    slots: dict[str, LogicalSlot]
    two_phase: frozenset[str]
    synced: frozenset[str]


class LogicalSlots:
    """The logical slots of the local server.  Every call can raise PostgresError."""

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config
        self._known = Known(config)
        self._unlogged: tuple[str, ...] = ()
        self._looked_s = -1e9

    async def as_leader(self) -> tuple[LogicalSlot, ...]:
        """Return all logical slots, and remember them,
        to keep them current once another node leads."""
        async with local(self._config) as link:
            found = await _slots(link)
            if found.slots and self._config.pg_major >= _MAKES_SINCE:
                await fetch(link, _SNAPSHOT, within_s=_ANSWER_S)
        await in_thread(self._known.write, dict.fromkeys(found.slots))
        return tuple(found.slots.values())

    async def as_standby(self, leader: str) -> tuple[LogicalSlot, ...]:
        """Advance the slots to the leader's positions.

        Return those that would survive a promotion.
        """
        theirs, keeps = await self._of_leader(leader)
        known = await in_thread(self._known.read)
        async with local(self._config) as link:
            mine = await _slots(link)
            for name in known.keys() & mine.slots.keys():
                here = mine.slots[name]
                if here.active or (name in theirs.slots and not here.lost):
                    continue
                # The slot only wastes WAL: its consumer is gone, or continues on another node.
                await fetch(link, _DROP, (name,), within_s=_ANSWER_S)
                _log.info("dropped an obsolete logical slot", slot=name)
                del mine.slots[name]
        known = {name: known[name] for name in known if name in theirs.slots}
        for name, there in theirs.slots.items():
            if name in known or name not in mine.slots:
                await self._follow(there, mine.slots.get(name), known, name in theirs.two_phase)
            if name in known and known[name] is None and keeps is not None:
                known[name] = there.catalog_xmin
        await in_thread(self._known.write, known)
        return await self._good(theirs, known, keeps)

    async def unlogged(self) -> tuple[str, ...]:
        """The databases that have unlogged tables."""
        if time.monotonic() - self._looked_s > _UNLOGGED_EVERY_S:
            self._looked_s = time.monotonic()
            found = await in_thread(_with_unlogged, self._config.data_dir)
            async with local(self._config) as link:
                rows = await fetch(link, _DATABASES, (found,), within_s=_ANSWER_S)
            self._unlogged = tuple(name for (name,) in rows)
        return self._unlogged

    async def _of_leader(self, leader: str) -> tuple[_Found, int | None]:
        """Return the leader's slots,
        and the catalog_xmin that it keeps for us (None if it keeps none)."""
        where = conninfo(self._config, leader, MONITOR, dbname=SUPERUSER)
        try:
            async with await linked(where) as link:
                keeps = await fetch(link, _KEEPS, (name_of(self._config.name),), within_s=_ANSWER_S)
                return await _slots(link), keeps[0][0] if keeps else None
        except psycopg.OperationalError as error:
            raise SourceNotReady(f"can't query the slots of {leader}: {error}") from None

    async def _follow(
        self,
        there: LogicalSlot,
        here: LogicalSlot | None,
        known: dict[str, int | None],
        two_phase: bool,
    ) -> None:
        """Advance or create one slot.

        A failure is only logged, so that the other slots continue.
        """
        try:
            async with local(self._config, database=there.database) as link:
                if here is not None and here.confirmed < there.confirmed:
                    to = (there.name, str(there.confirmed))
                    await fetch(link, _ADVANCE, to, within_s=_DECODE_S)
                elif here is None and self._config.pg_major >= _MAKES_SINCE:
                    wanted = (there.name, there.plugin, two_phase)
                    await fetch(link, _MAKE, wanted, within_s=_DECODE_S)
                    known[there.name] = None
        except PostgresError as failure:
            _log.warning("could not sync a logical slot", slot=there.name, why=str(failure))

    async def _good(
        self, theirs: _Found, known: dict[str, int | None], keeps: int | None
    ) -> tuple[LogicalSlot, ...]:
        async with local(self._config) as link:
            mine = await _slots(link)
            ((size,),) = await fetch(link, _SEGMENT, within_s=_ANSWER_S)
        ends = await in_thread(_segments, self._config.data_dir / "pg_wal", size)
        found = []
        for name, slot in mine.slots.items():
            if name in mine.synced and not slot.lost:
                found.append(slot)
                continue
            there, since = theirs.slots.get(name), known.get(name)
            if there is None or since is None or keeps is None or slot.lost:
                continue
            same = (slot.plugin, slot.database) == (there.plugin, there.database)
            kept = _not_before(slot.catalog_xmin, since) and _not_before(slot.catalog_xmin, keeps)
            has_wal = slot.restart // size in ends
            if same and kept and has_wal and slot.confirmed <= there.confirmed:
                found.append(slot)
        return tuple(found)


async def _slots(link: psycopg.AsyncConnection[tuple[Any, ...]]) -> _Found:
    rows = await fetch(link, _SLOTS, within_s=_ANSWER_S)
    slots = {
        name: LogicalSlot(
            name,
            database,
            plugin,
            active,
            Lsn.parse(restart or "0/0"),
            Lsn.parse(confirmed),
            catalog_xmin or 0,
            lost,
        )
        for name, database, plugin, active, restart, confirmed, catalog_xmin, lost, *_ in rows
    }
    two_phase, synced = (frozenset(row[0] for row in rows if row[at]) for at in (-2, -1))
    return _Found(slots, two_phase, synced)


def _not_before(xid: int, other: int) -> bool:
    """Compare transaction IDs, which wrap around (manual, 25.1.5)."""
    return (xid - other) % _XIDS < _XIDS // 2


def segment_of(name: str, size: int) -> int:
    """The number of the segment with that name, whatever its timeline."""
    return int(name[8:16], 16) * ((1 << 32) // size) + int(name[16:], 16)


def _segments(wal: Path, size: int) -> frozenset[int]:
    return frozenset(segment_of(each.name, size) for each in wal.iterdir() if len(each.name) == 24)


def _with_unlogged(data_dir: Path) -> list[int]:
    """Return the OIDs of databases with unlogged tables.

    Only those have `init` forks (manual, 73.5).
    """
    databases = (*data_dir.glob("base/*"), *data_dir.glob("pg_tblspc/*/PG_*/*"))
    found = {each.name for each in databases if next(each.glob("*_init"), None) is not None}
    return sorted(int(name) for name in found if name.isdigit())


class Known:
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
        except (FileNotFoundError, ValueError):
            return {}
        return dict(found)

    def write(self, known: dict[str, int | None]) -> None:
        files.write(self._config, self._path, json.dumps(known, sort_keys=True))
