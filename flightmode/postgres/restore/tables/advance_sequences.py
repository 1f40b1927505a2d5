"""Sets the sequences of restored tables beyond every ID that is still in use.

A table of an earlier moment lacks the later rows, but other tables may still refer to them.  If the
sequence handed out their IDs again, a new order would get the items of a lost one.
"""

import math
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.postgres.restore.choose_executing_role import StatementRights
from flightmode.postgres.restore.run_superuser_queries import relation_oid_sql
from flightmode.postgres.restore.unprivileged_session import Restorer
from flightmode.postgres.sql.row_transfer_session import DataSession
from flightmode.postgres.sql.templates import quote_literal, render_sql

_FED: Final = r"""
SELECT refobjid AS seq, adrelid AS rel, adnum::int AS num, pg_get_expr(adbin, adrelid)
  ~ '^\(?nextval\(''([^'']|'''')*''::regclass\)(\)::[a-z]+)?$' AS is_plain
FROM pg_attrdef AS a JOIN pg_depend ON (classid, objid) = (a.tableoid, a.oid)
JOIN pg_sequence ON (refclassid, refobjid) = ('pg_class'::regclass, seqrelid)
UNION SELECT objid, refobjid, refobjsubid, true
FROM pg_depend JOIN pg_sequence ON (classid, objid) = ('pg_class'::regclass, seqrelid)
WHERE refclassid = classid AND deptype IN ('a', 'i')
  AND NOT EXISTS (SELECT FROM pg_attrdef WHERE (adrelid, adnum) = (refobjid, refobjsubid))
"""
"""The columns that a sequence fills.  A plain one stores the number as it is."""
_USED: Final = f"""
SELECT seqrelid, seqrelid::regclass::text FROM pg_sequence WHERE seqrelid = ANY (%OIDS)
  OR seqrelid IN (SELECT seq FROM ({_FED}) AS fed WHERE rel = ANY (%OIDS)) ORDER BY 2
"""
_IS_NUMBER: Final = """coalesce(nullif(typbasetype, 0), t.oid)::regtype::text
  IN ('smallint', 'integer', 'bigint', 'numeric')"""
_HOLDERS: Final = f"""
WITH RECURSIVE holder (seq, rel, num, is_plain) AS (
  SELECT * FROM ({_FED}) AS fed
  UNION SELECT seq, conrelid, conkey[array_position(confkey, num::smallint)]::int, is_plain
  FROM holder JOIN pg_constraint ON contype = 'f' AND confrelid = rel AND num = ANY (confkey)
)
SELECT seq, rel, rel::regclass::text, num, attname, is_plain, {_IS_NUMBER}
FROM holder JOIN pg_attribute ON (attrelid, attnum) = (rel, num)
JOIN pg_type AS t ON t.oid = atttypid
JOIN pg_class AS c ON c.oid = rel AND relkind IN ('r', 'p') ORDER BY 3, 4
"""
"""Adds the columns that refer to those, also by way of another table."""
_TODAY: Final = f"""
SELECT attrelid::regclass::text, quote_ident(attname), {_IS_NUMBER}
FROM pg_attribute JOIN pg_type AS t ON t.oid = atttypid
JOIN pg_class AS c ON c.oid = attrelid AND relkind IN ('r', 'p')
WHERE NOT attisdropped AND (
  (attrelid = {{table}} AND attname = {{column}}) OR (attrelid, attnum) = ({{oid}}, {{number}})
)
"""
"""The restored server is a physical copy, so the OID finds a table that was renamed since."""


@dataclass(frozen=True, slots=True)
class SequencePosition:
    """The state of a sequence."""

    last: int
    is_called: bool
    step: int
    low: int
    high: int

    @property
    def next_id(self) -> int:
        """The ID that it hands out next."""
        return self.last + self.step if self.is_called else self.last

    @property
    def last_used_id(self) -> int:
        """The ID before that.  After `setval(…, false)` it counts as used, like all before it."""
        return self.next_id - self.step

    def value_past_used_ids(self, used: Sequence[int], anchor: int | None = None) -> int | None:
        """Return the value to set so that no ID of `used` is ahead, or None if none is.

        It moves by whole steps, because sequences with a larger step may share a range.
        `anchor` is an ID from before a restart, from which the steps count instead.
        """
        furthest = (max if self.step > 0 else min)(used, default=self.last_used_id)
        if (furthest - self.next_id) * self.step < 0:
            return None
        origin = self.next_id if anchor is None else anchor
        value = origin + (furthest - origin) // self.step * self.step
        return value if self.low <= value <= self.high else None

    def last_id_before_reset(self, then: SequencePosition) -> int | None:
        """Return the last ID of an earlier state, if the sequence was set back behind it since.

        A sequence that has gone further, or has got another step, keeps the steps of today.
        """
        is_behind = then.step == self.step and self.value_past_used_ids([then.last_used_id]) is not None
        return then.last_used_id if is_behind else None


@dataclass(frozen=True, slots=True)
class SequenceColumn:
    """A column that had IDs of a sequence at the restored moment."""

    oid: int
    table: str
    number: int
    column: str
    is_plain: bool
    is_number: bool


@dataclass(frozen=True, slots=True)
class RestoredSequence:
    """A sequence at the restored moment."""

    name: str
    position: SequencePosition
    is_new: bool
    """Whether the restore creates it."""
    holders: tuple[SequenceColumn, ...]
    oid: int = 0
    successor: str | None = None
    """The sequence that has had its name since, and has handed out IDs under that name."""


async def read_sequences(old: DataSession, relations: Sequence[int]) -> tuple[RestoredSequence, ...]:
    """Return the sequences that have these OIDs, and those that the tables with them use."""
    holders, created = defaultdict[int, list[SequenceColumn]](list), set(relations)
    for sequence, *rest in await old.query(_HOLDERS):
        holders[sequence].append(SequenceColumn(*rest))
    found = list[RestoredSequence]()
    for oid, name in await old.query(_USED.replace("%OIDS", f"ARRAY{[*relations]}::oid[]")):
        position = SequencePosition(*(await old.query(_build_state_query(name)))[0])
        found.append(RestoredSequence(name, position, oid in created, tuple(holders[oid]), oid))
    return tuple(found)


async def advance_sequence(counter: RestoredSequence, restorer: Restorer) -> list[str]:
    """Move a sequence forward if it has to, and return sentences that say what was done."""
    name, then = counter.name, counter.position
    if counter.is_new:
        await restorer.run_privileged(t"SELECT setval({name}, {then.last}, {then.is_called})")
    position = await read_position(restorer, name)
    used, notes = await _read_furthest_ids(counter, position, restorer)
    later = [await read_position(restorer, counter.successor)] if counter.successor else []
    for each in (then, *(one for one in later if one.is_called)):
        if position.low <= each.last_used_id <= position.high:
            used.setdefault(each.last_used_id, f"it had {'handed out' if each.is_called else 'passed'}")
    anchor = position.last_id_before_reset(then)
    if (value := await skip_used_ids(restorer, name, position, [*used], anchor)) is None:
        return [f"The sequence {name} continues at {position.next_id}.", *notes]
    furthest = max(used) if position.step > 0 else min(used)
    cause = f"because {used[furthest]} the ID {furthest}"
    return [f"The sequence {name} now continues at {value + position.step}, {cause}.", *notes]


async def skip_used_ids(
    restorer: Restorer, name: str, position: SequencePosition, used: Sequence[int], anchor: int | None = None
) -> int | None:
    """Keep a sequence from handing out these IDs.  Return the value that was set, if any."""
    if position.value_past_used_ids(used, anchor) is None:
        return None
    # This changes nothing, but nextval() now waits, and a rollback undoes the setval().
    await restorer.run_privileged(f"ALTER SEQUENCE {name} INCREMENT BY {position.step}")
    if (value := (await read_position(restorer, name)).value_past_used_ids(used, anchor)) is not None:
        await restorer.run_privileged(t"SELECT setval({name}, {value})")
    return value


def _build_state_query(name: str) -> str:
    return render_sql(t"""
SELECT last_value, is_called, seqincrement, seqmin, seqmax FROM {name:raw}, pg_sequence
WHERE seqrelid = {name}::regclass
""")


async def read_position(restorer: Restorer, name: str) -> SequencePosition:
    """Return the state of a sequence of today."""
    return SequencePosition(
        *(await restorer.query_with_rights(StatementRights(reads=(name,)), _build_state_query(name)))[0]
    )


def build_furthest_id_query(position: SequencePosition, column: str, rows: str) -> str:
    """Return a query for the ID in a column that a sequence would reach last."""
    # A marker such as 2147483647 would use the sequence up, so its last value does not count.
    low, high = position.low, position.high
    pick, low, high = ("max", low, high - 1) if position.step > 0 else ("min", low + 1, high)
    return f"SELECT {pick}({column}) FROM {rows} WHERE {column} BETWEEN {low} AND {high}"


async def _read_furthest_ids(
    counter: RestoredSequence, position: SequencePosition, restorer: Restorer
) -> tuple[dict[int, str], list[str]]:
    """Return the furthest ID of each column with its name, and notes on unreadable columns."""
    used, notes = dict[int, str](), list[str]()
    for each in counter.holders:
        names = {"table": relation_oid_sql(each.table), "column": quote_literal(each.column)}
        query = _TODAY.format(**names, oid=each.oid, number=each.number)
        for table, column, is_number in await restorer.session.query(query):
            if not (is_number and each.is_plain):
                text = f"{table}.{column} does not store the numbers of {counter.name} as they are"
                notes.append(f"{text}: check yourself that the sequence is far enough.")
                continue
            furthest = build_furthest_id_query(position, column, table)
            ((value,),) = await restorer.query_with_rights(StatementRights(reads=(table,)), furthest)
            if value is not None:
                used.setdefault(math.trunc(value), f"{table}.{column} has")
    return used, notes
