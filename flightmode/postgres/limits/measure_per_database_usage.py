"""Measures what runs out within one database: sequences, keys and partitions.  It also finds invalid indexes."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import groupby
from typing import Final

from flightmode.errors import ServerRefusedConnection
from flightmode.model.monitoring.resource_limits import (
    LimitDeadline,
    LimitGauge,
    LimitHazard,
    LimitKind,
    LimitMeasurements,
    UncheckedKeys,
)
from flightmode.model.text.plural import join_first_names
from flightmode.model.text.printable import escape_unprintable
from flightmode.postgres.limits.invalid_indexes import read_invalid_indexes
from flightmode.postgres.limits.sequence_exhaustion import SequenceUsage, read_sequences
from flightmode.postgres.limits.unprivileged_reader_login import LogIn, open_reader_logins
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.connection import Connection
from flightmode.postgres.sql.lock_timeout_session import IN_THE_WAY, open_short_session, query_rows

_BATCH: Final = 50
"""How many sequences one statement reads.  It locks them against DROP for some milliseconds."""
_WORTH: Final = 1000
"""A sequence is reported once it has used one value in this many."""
_KEYS_IN_A_LOOK: Final = 5
_LOOKS_FOR_ALL_KEYS: Final = 60
_CLOSE_STEPS: Final = 1000
"""A row that is further ahead of its sequence was probably put there on purpose."""
_DAY_S: Final = 86400
_INVALID_FOR_S: Final = 100.0
"""An index must be invalid in three consecutive checks, because a migration may be about to repair it."""

_VERSION: Final = """
SELECT (SELECT sum(xmin::text::bigint) FROM pg_class WHERE relpersistence <> 't'),
  (SELECT sum(xmin::text::bigint) FROM pg_sequence),
  (SELECT sum(xmin::text::bigint) FROM pg_attrdef),
  (SELECT sum(xmin::text::bigint) FROM pg_constraint),
  (SELECT sum(xmin::text::bigint) FROM pg_statistic_ext),
  (SELECT sum(xmin::text::bigint) FROM pg_namespace),
  (SELECT sum(xmin::text::bigint) FROM pg_database WHERE datname = current_database()),
  (SELECT sum(xmin::text::bigint) FROM pg_authid WHERE NOT starts_with(rolname, 'flightmode_')),
  (SELECT sum(xmin::text::bigint) FROM pg_auth_members
    WHERE NOT starts_with(pg_get_userbyid(member), 'flightmode_')),
  (SELECT count(*) FROM pg_subscription_rel), current_date
"""
"""Changes when the schema or the rights do, and once a day."""
_BY_NAME: Final = b"SELECT %d, last_value, is_called FROM %s"
_BY_OID: Final = b"""
SELECT seqrelid::bigint, coalesce(last, seqstart), last IS NOT NULL
FROM pg_sequence, pg_sequence_last_value(seqrelid) AS last WHERE seqrelid = %d
"""
"""For a sequence that no reader can query.  It runs nobody's code, but it takes a stronger lock,
and misses the value of a RESTART until the next use."""
_LOCKED: Final = """
SELECT relation FROM pg_locks WHERE mode = 'AccessExclusiveLock' AND locktype = 'relation'
  AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
"""
_VACUUM_OFF: Final = """
SELECT DISTINCT (CASE relkind WHEN 't' THEN (SELECT oid FROM pg_class WHERE reltoastrelid = c.oid)
  ELSE oid END)::regclass::text
FROM pg_class AS c, pg_options_to_table(reloptions)
WHERE reloptions IS NOT NULL AND relpersistence <> 't'
  AND CASE WHEN option_name = 'autovacuum_enabled' THEN NOT option_value::boolean END ORDER BY 1
"""
_PARTITIONS: Final = r"""
SELECT parent, parent::regclass::text, extract(epoch FROM max(ends))::float8,
  extract(epoch FROM max(ends) - max(begins))::float8
FROM (
  SELECT partrelid AS parent, bound,
    substring(bound FROM 'FROM \(''(\d{4}-[^'']*)''')::timestamptz AS begins,
    substring(bound FROM 'TO \(''(\d{4}-[^'']*)''')::timestamptz AS ends
  FROM pg_partitioned_table
  JOIN pg_class AS p ON p.oid = partrelid AND NOT p.relispartition AND p.relpersistence <> 't'
  JOIN pg_attribute ON attrelid = partrelid AND attnum = partattrs[0]
  JOIN pg_inherits ON inhparent = partrelid
  JOIN pg_class AS c ON c.oid = inhrelid, pg_get_expr(c.relpartbound, 0) AS bound
  WHERE partstrat = 'r' AND partdefid = 0
    AND atttypid IN ('date'::regtype, 'timestamp'::regtype, 'timestamptz'::regtype)
) AS parts
GROUP BY parent
HAVING count(ends) = count(*)
  AND max(ends) BETWEEN now() - interval '3 days' AND now() + interval '10 years'
"""
"""Tables that are partitioned by time, and have no place for later rows.

One whose last partition ended days ago is an archive.
"""


class DatabaseLimits:
    """Looks at one database again and again.  It reads the schema only when that has changed."""

    def __init__(self, config: PostgresConfig, oid: int, name: str) -> None:
        self._config, self._oid, self._name = config, oid, name
        self._where = f"in database {escape_unprintable(name)}"
        self._version: object = None
        self._counters: Sequence[SequenceUsage] = ()
        self._of_schema = LimitMeasurements()
        self._next_key = 0
        self._taken: dict[int, int] = {}
        """For each sequence that is behind its key, the first row that was seen in its way."""

    async def measure(self, suspects: Collection[str] = ()) -> LimitMeasurements:
        """Measure it in one short session.  Raises PostgresError, also if a sequence is locked.

        Only some keys are compared with their sequences each time.  `suspects` are the hazards of
        the previous look, by key.  They are always checked again.
        """
        async with (
            open_short_session(self._config, self._name) as link,
            open_reader_logins(self._config, self._name, link) as log_in,
        ):
            version = await query_rows(link, _VERSION)
            if version != self._version:
                self._counters = await read_sequences(link)
                self._of_schema = await self._read_schema(link) + LimitMeasurements(
                    gaps=(*self._find_unreadable_keys(),)
                )
                self._version = version
            gauges = self._build_sequence_gauges(await self._read_sequence_values(link, log_in))
            behind = await self._find_lagging_sequences(log_in, suspects)
            invalid = await self._find_invalid_indexes(link)
        return self._of_schema + LimitMeasurements(gauges, invalid_indexes=invalid) + behind

    def _object_key(self, oid: int) -> str:
        return f"{self._oid}/{oid}"

    async def _read_schema(self, link: Connection) -> LimitMeasurements:
        deadlines = tuple(
            LimitDeadline(
                self._object_key(oid),
                f"The last partition of {escape_unprintable(table)} {self._where}",
                ends_s,
                # A job may create each partition shortly before it is needed.
                min(14 * _DAY_S, (width_s or _DAY_S) / 48),
                self._oid,
            )
            for oid, table, ends_s, width_s in await query_rows(link, _PARTITIONS)
        )
        tables = [escape_unprintable(name) for (name,) in await query_rows(link, _VACUUM_OFF) if name]
        text = f"Autovacuum is off for {join_first_names(tables, most=3)} {self._where}."
        off = (LimitHazard(LimitKind.VACUUM_OFF, self._object_key(0), text, self._oid),) if tables else ()
        return LimitMeasurements(deadlines=deadlines, hazards=off)

    async def _find_invalid_indexes(self, link: Connection) -> tuple[LimitHazard, ...]:
        """This runs in every check, because a build that fails changes nothing that `_VERSION` reads."""
        texts = {self._object_key(each.oid): each.describe(self._where) for each in await read_invalid_indexes(link)}
        return tuple(
            LimitHazard(LimitKind.INVALID_INDEX, key, text, self._oid, _INVALID_FOR_S) for key, text in texts.items()
        )

    def _find_unreadable_keys(self) -> Iterator[UncheckedKeys]:
        """Name the keys that no reader may query.  Other owners or grants would help for some."""
        keys = [each.unread_key for each in self._counters if each.unread_key and not each.cycles]
        expected = {each.name for each in keys if each.runs_code or each.is_guarded}
        if others := {each.name for each in keys} - expected:
            names = escape_unprintable(join_first_names(sorted(others), most=3))
            text = f"{self._where}: no reader may compare these keys with their sequences: {names}"
            yield UncheckedKeys(text, self._oid)
        if expected:
            names = escape_unprintable(join_first_names(sorted(expected), most=3))
            text = f"whether a sequence is behind {names} {self._where}"
            yield UncheckedKeys(text, self._oid, is_expected=True)

    async def _read_sequence_values(self, link: Connection, log_in: LogIn) -> Mapping[int, tuple[int, bool]]:
        """Return each sequence's last value, and whether it was given out."""
        found = {}
        for reader, group in groupby(self._counters, key=lambda each: each.reader):
            same, reading = list(group), None if reader is None else await log_in(reader)
            for at in range(0, len(same), _BATCH):
                batch = same[at : at + _BATCH]
                query = b" UNION ALL ".join(
                    _BY_OID % x.oid if reading is None else _BY_NAME % (x.oid, x.sql) for x in batch
                )
                try:
                    rows = await query_rows(link if reading is None else reading, query)
                except ServerRefusedConnection as refusal:
                    if refusal.sqlstate not in IN_THE_WAY:
                        raise
                    raise await self._explain_refusal(link, batch, refusal) from None
                found.update({oid: (last, called) for oid, last, called in rows})
        if not all(each.oid in found for each in self._counters):
            raise ServerRefusedConnection("a sequence was dropped meanwhile")
        return found

    async def _explain_refusal(
        self, link: Connection, batch: Sequence[SequenceUsage], refusal: ServerRefusedConnection
    ) -> ServerRefusedConnection:
        """Name the locked sequence.  Without one, a name has changed: read the schema again."""
        locked = {oid for (oid,) in await query_rows(link, _LOCKED)}
        name = next((each.name for each in batch if each.oid in locked), None)
        if name is None:
            self._version = None
            return refusal
        return ServerRefusedConnection(f"another session has locked the sequence {name}")

    def _build_sequence_gauges(self, values: Mapping[int, tuple[int, bool]]) -> tuple[LimitGauge, ...]:
        found = []
        for each in self._counters:
            last, called = values[each.oid]
            what, used, size = each.compute_capacity(last, called=called) or ("", 0, 1)
            if used * _WORTH >= size:
                name, key = f"{escape_unprintable(what)} {self._where}", self._object_key(each.oid)
                found.append(LimitGauge(LimitKind.SEQUENCE, key, name, used, size, database=self._oid))
        return tuple(found)

    async def _find_lagging_sequences(self, log_in: LogIn, suspects: Collection[str]) -> LimitMeasurements:
        keyed = [each for each in self._counters if each.key is not None and not each.cycles]
        count = max(_KEYS_IN_A_LOOK, len(keyed) // _LOOKS_FOR_ALL_KEYS + 1)
        begin = self._next_key if self._next_key < len(keyed) else 0
        self._next_key = begin + count
        found, gaps = [], tuple[UncheckedKeys, ...]()
        for at, each in enumerate(keyed):
            suspect = self._object_key(each.oid) in suspects
            if each.reader is not None and (suspect or begin <= at < begin + count):
                if (link := await log_in(each.reader)) is None:
                    if suspect:
                        raise ServerRefusedConnection(f"no connection is free to check {each.name} again")
                    text = f"{self._where}: no connection is free to compare keys with sequences"
                    # These keys keep their turn.
                    self._next_key, gaps = begin, (UncheckedKeys(text, self._oid),)
                    continue
                try:
                    found.append(await self._find_key_collision(link, each))
                except ServerRefusedConnection as refusal:
                    # A table that is locked gets its turn again.  A known fault must not vanish.
                    if suspect or refusal.sqlstate not in IN_THE_WAY:
                        raise
        return LimitMeasurements(hazards=tuple(filter(None, found)), gaps=gaps)

    async def _find_key_collision(self, link: Connection, counter: SequenceUsage) -> LimitHazard | None:
        """Check with one index lookup whether a row has one of the sequence's next values.

        The sequence is read after the statement's snapshot, so a concurrent INSERT is no collision.
        """
        key, rising = counter.key, counter.step > 0
        assert key is not None
        beyond, order = (b">", b"") if rising else (b"<", b"DESC")
        query = (
            b"SELECT last_value, is_called, (SELECT t.%(c)s::bigint FROM ONLY %(t)s AS t"
            b" WHERE t.%(c)s %(beyond)s= s.last_value"
            b" AND (t.%(c)s <> s.last_value OR NOT s.is_called)"
            b" ORDER BY t.%(c)s %(order)s LIMIT 1) FROM %(s)s AS s"
        )
        names = {b"c": key.column_sql, b"t": key.table_sql, b"s": counter.sql}
        ((last, called, taken),) = await query_rows(link, query % {**names, b"beyond": beyond, b"order": order})
        first = self._taken.pop(counter.oid, taken)
        if taken is None:
            return None
        steps, between = divmod(taken - last, counter.step)
        if between or steps > _CLOSE_STEPS:
            return None
        self._taken[counter.oid] = first
        fails = called and (last - first) * counter.step >= 0
        when = "has failed, and more will fail," if fails else "will fail"
        text = (
            f"The sequence {counter.name} {self._where} is behind its key: it is at {last}, "
            f"and {key.name} already has {taken}. An INSERT {when} with a duplicate key."
        )
        name = self._object_key(counter.oid)
        hazard = LimitHazard(LimitKind.SEQUENCE, name, escape_unprintable(text), self._oid)
        return replace(hazard, dormant=not called, urgent=fails)
