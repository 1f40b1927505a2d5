"""Keeps sequences that were set back from handing out an ID again."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.parts.undo.repair.script import Part
from flightmode.postgres.restore.outcome import written
from flightmode.postgres.restore.queries import relation_oid
from flightmode.postgres.restore.restorer import Restorer
from flightmode.postgres.restore.tables.sequences import (
    Counter,
    Position,
    counters,
    move_beyond,
    read_position,
    select_furthest,
)
from flightmode.postgres.sql.session import Session

_TODAY: Final = """
SELECT oid::regclass::text, relfilenode FROM pg_class
WHERE relkind = 'S' AND oid IN ({oid}, {named}) ORDER BY oid <> {oid} LIMIT 1
"""


@dataclass(frozen=True, slots=True)
class OldCounter:
    """A sequence before the transaction."""

    counter: Counter
    node: int
    """Its file.  A restart gives it a new one."""
    was_restarted: bool
    """Whether the transaction itself gave it a new file."""

    def list_used(self, node: int, position: Position) -> list[int]:
        """Return the last ID that it had handed out, if it was restarted since.

        A restored copy is up to 32 IDs ahead, so a lower position alone proves nothing.
        """
        passed = self.counter.position.passed
        is_within = position.low <= passed <= position.high
        return [passed] if is_within and (self.was_restarted or node != self.node) else []


async def read_counters(
    copy: Session, tables: Collection[int], restarted: Collection[int]
) -> list[OldCounter]:
    """Return the sequences that fill these tables, and those that the transaction restarted."""
    nodes = dict(await copy.ask("SELECT oid, relfilenode FROM pg_class WHERE relkind = 'S'"))
    found = await counters(copy, [*tables, *restarted])
    return [OldCounter(each, nodes[each.oid], each.oid in restarted) for each in found]


async def _find_today(
    restorer: Restorer, old: OldCounter
) -> tuple[str, Position, list[int]] | None:
    query = _TODAY.format(oid=old.counter.oid, named=relation_oid(old.counter.name))
    for name, node in await restorer.session.ask(query):
        position = await read_position(restorer, name)
        return name, position, old.list_used(node, position)
    return None


async def find_behind(restorer: Restorer, olds: Sequence[OldCounter]) -> list[str]:
    """Name the sequences that the transaction restarted, and that would still repeat an ID."""
    found = [await _find_today(restorer, each) for each in olds if each.was_restarted]
    return [name for name, now, used in filter(None, found) if now.beyond(used) is not None]


async def advance_counters(
    restorer: Restorer, olds: Sequence[OldCounter], parts: Sequence[Part]
) -> None:
    """Move each sequence beyond its old position and the IDs that came back, if it has to."""
    for old in olds:
        if (found := await _find_today(restorer, old)) is None:
            continue
        name, position, used = found
        anchor = used[0] if used else None
        for part in parts:
            tables = {each.oid for each in (part.images.table, *part.images.leaves)}
            holders = (each for each in old.counter.holders if each.oid in tables)
            for column in {written(e.column) for e in holders if e.is_plain and e.is_number}:
                back = " EXCEPT ".join(
                    f"SELECT {column} FROM {part.temp(each)}" for each in ("added", "removed")
                )
                query = select_furthest(position, column, f"({back}) AS back")
                ((furthest,),) = await restorer.ask(part.rights, query)
                used += [] if furthest is None else [int(furthest)]
        await move_beyond(restorer, name, position, used, anchor)
