"""Keeps sequences that were set back from handing out an ID again."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.parts.undo.repair.repair_sql import UndoTablePart
from flightmode.postgres.restore.run_superuser_queries import relation_oid_sql
from flightmode.postgres.restore.tables.advance_sequences import (
    RestoredSequence,
    SequencePosition,
    build_furthest_id_query,
    read_position,
    read_sequences,
    skip_used_ids,
)
from flightmode.postgres.restore.unprivileged_session import Restorer
from flightmode.postgres.sql.row_transfer_session import DataSession
from flightmode.postgres.sql.templates import quote_qualified_name

_TODAY: Final = """
SELECT oid::regclass::text, relfilenode FROM pg_class
WHERE relkind = 'S' AND oid IN ({oid}, {named}) ORDER BY oid <> {oid} LIMIT 1
"""


@dataclass(frozen=True, slots=True)
class OldSequence:
    """A sequence before the transaction."""

    counter: RestoredSequence
    node: int
    """Its file.  A restart gives it a new one."""
    was_restarted: bool
    """Whether the transaction itself gave it a new file."""

    def list_last_used_ids(self, node: int, position: SequencePosition) -> list[int]:
        """Return the last ID that it had handed out, if it was restarted since.

        A restored copy is up to 32 IDs ahead, so a lower position alone proves nothing.
        """
        passed = self.counter.position.last_used_id
        is_within = position.low <= passed <= position.high
        return [passed] if is_within and (self.was_restarted or node != self.node) else []


async def read_old_sequences(
    copy: DataSession, tables: Collection[int], restarted: Collection[int]
) -> list[OldSequence]:
    """Return the sequences that fill these tables, and those that the transaction restarted."""
    nodes = dict(await copy.query("SELECT oid, relfilenode FROM pg_class WHERE relkind = 'S'"))
    found = await read_sequences(copy, [*tables, *restarted])
    return [OldSequence(each, nodes[each.oid], each.oid in restarted) for each in found]


async def _read_current_position(
    restorer: Restorer, old: OldSequence
) -> tuple[str, SequencePosition, list[int]] | None:
    query = _TODAY.format(oid=old.counter.oid, named=relation_oid_sql(old.counter.name))
    for name, node in await restorer.session.query(query):
        position = await read_position(restorer, name)
        return name, position, old.list_last_used_ids(node, position)
    return None


async def find_lagging_sequences(restorer: Restorer, olds: Sequence[OldSequence]) -> list[str]:
    """Name the sequences that the transaction restarted, and that would still repeat an ID."""
    found = [await _read_current_position(restorer, each) for each in olds if each.was_restarted]
    return [name for name, now, used in filter(None, found) if now.value_past_used_ids(used) is not None]


async def advance_sequences(restorer: Restorer, olds: Sequence[OldSequence], parts: Sequence[UndoTablePart]) -> None:
    """Move each sequence beyond its old position and the IDs that came back, if it has to."""
    for old in olds:
        if (found := await _read_current_position(restorer, old)) is None:
            continue
        name, position, used = found
        anchor = used[0] if used else None
        for part in parts:
            tables = {each.oid for each in (part.images.table, *part.images.leaves)}
            holders = (each for each in old.counter.holders if each.oid in tables)
            for column in {quote_qualified_name(e.column) for e in holders if e.is_plain and e.is_number}:
                back = " EXCEPT ".join(
                    f"SELECT {column} FROM {part.temp_table_name(each)}" for each in ("added", "removed")
                )
                query = build_furthest_id_query(position, column, f"({back}) AS back")
                ((furthest,),) = await restorer.query_with_rights(part.rights, query)
                used += [] if furthest is None else [int(furthest)]
        await skip_used_ids(restorer, name, position, used, anchor)
