"""Fills a WAL segment little by little, so that it is full before it must be ended.

PostgreSQL streams the unused rest of an ended segment, and commits wait behind it.  Over a distant
link that loses packets, 4 MB at once take seconds.  In small steps, they hardly delay anybody.
"""

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from flightmode.postgres.settings import PostgresConfig, member_slot_name
from flightmode.postgres.sql.connection import fetch_rows, is_on_postgres_database, local_connection

STEP_S: Final = 0.2
_EARLY_S: Final = 3.0
"""If the segment filled up just when it is due, the steward could end the next, empty one."""
_LEAST_BYTES: Final = 4 << 10
_MOST_BYTES: Final = 128 << 10
_ANSWER_S: Final = 10.0
_LOOK: Final = """
SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint,
  pg_size_bytes(current_setting('wal_segment_size'))::bigint,
  (SELECT min(pg_current_wal_flush_lsn() - flush_lsn)::bigint FROM pg_stat_replication
   WHERE sync_state IN ('sync', 'quorum') AND application_name = ANY (%s::text[])),
  EXISTS (SELECT FROM pg_replication_slots WHERE database = current_database())
"""
_PAD: Final = "SELECT pg_logical_emit_message(true, 'flightmode', repeat(' ', %s))::text"
"""A long probe, so it does not count as a change (detect_idle_primary.py)."""


@dataclass(frozen=True, slots=True)
class SegmentDeadline:
    """A segment that has a change, and so will be ended.  The times are on the wall clock."""

    number: int
    opened_s: float
    due_s: float


def padding_bytes_due(ending: SegmentDeadline, wall_s: float, size: int, free: int, unconfirmed: int) -> int:
    """Return how much padding is due now.  Pure.

    The segment fills evenly until its end, so a server that writes enough gets none.
    `unconfirmed` is what the standby has not got yet: a slow link is not given more.
    """
    full_s = ending.due_s - _EARLY_S
    left_s = full_s - wall_s
    if free * (full_s - ending.opened_s) <= size * left_s or unconfirmed > _MOST_BYTES:
        return 0
    return int(min(max(free * STEP_S / max(left_s, STEP_S), _LEAST_BYTES), _MOST_BYTES))


async def pad_segment(config: PostgresConfig, ending: SegmentDeadline, wall_s: Callable[[], float] = time.time) -> None:
    """Fill the segment until it is full, or due.  Raises PostgresError.

    Does nothing if commits wait for no standby, or if a logical consumer would get the padding.
    PostgreSQL decodes a message only for the slots of the database that wrote it.
    The witness needs no padding: the rest of a segment reaches it compressed.
    """
    standbys = [member_slot_name(peer.name) for peer in config.peers]
    async with local_connection(config) as link:
        while is_on_postgres_database(link) and ending.opened_s <= (now_s := wall_s()) < ending.due_s:
            ((at, size, unconfirmed, is_decoded),) = await fetch_rows(link, _LOOK, (standbys,), within_s=_ANSWER_S)
            if at // size != ending.number or unconfirmed is None or is_decoded:
                return
            if step := padding_bytes_due(ending, now_s, size, size - at % size, unconfirmed):
                await fetch_rows(link, _PAD, (step,), within_s=_ANSWER_S)
            await asyncio.sleep(STEP_S)
