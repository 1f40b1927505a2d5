"""Keeps the largest transactions and each DROP, TRUNCATE and rewrite, and names their tables."""

import heapq
from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count

from flightmode.model.wal.timeline import TimelineHistory
from flightmode.model.wal.wal_transaction_summary import ObjectChange, ObjectLoss, TransactionId, TransactionSummary
from flightmode.parts.undo.changes.waldump_parser import (
    CommittedTransaction,
    TransactionTally,
    count_changed_rows,
    format_waldump_time,
    parse_relation_file,
)
from flightmode.postgres.sql.templates import quote_qualified_name
from flightmode.postgres.wal.table_name_history import FIRST_USER_OID, CatalogHistory, DestructiveEvent


@dataclass(frozen=True, slots=True)
class ChangesQuery:
    """What the user wants to see."""

    since_wall_s: float
    table: str | None = None
    database: str | None = None
    limit: int = 10
    """How many transactions are listed for their rows."""

    def matches_table(self, schema: str, table: str) -> bool:
        """Whether `table` of the question is this one, exactly or as SQL would read it."""
        quoted = [quote_qualified_name(name) for name in (schema, table)]
        spellings = {table, quoted[1]}
        spellings |= {f"{one}.{two}" for one in (schema, quoted[0]) for two in spellings}
        return self.table is None or bool({self.table, self.table.lower()} & spellings)


@dataclass(slots=True)
class _RankedTransaction:
    committed: CommittedTransaction
    events: Sequence[DestructiveEvent]
    whole: bool


class TransactionRanking:
    """The answer to a question.  Its memory does not grow with the number of transactions."""

    def __init__(self, question: ChangesQuery, catalogs: CatalogHistory) -> None:
        self._question, self._catalogs = question, catalogs
        self._since = format_waldump_time(question.since_wall_s)
        self._lists: dict[tuple[bytes, bytes], tuple[bytes | None, int]] = {}
        """For each operation and file: its list, and the rows of one record."""
        self._largest: dict[bytes, list[tuple[int, int, _RankedTransaction]]] = defaultdict(list)
        self._losses: list[_RankedTransaction] = []
        self._order = count()
        self.writers = 0
        """How many transactions changed rows of the question's tables that still exist."""
        self.needs_before: set[int] = set()
        """The beginnings of the stretches that lack the start of a transaction, or a name."""

    def consider_commit(self, committed: CommittedTransaction, tally: TransactionTally) -> None:
        """Consider the next commit."""
        if committed.time < self._since:
            return
        events = self._list_destructive_events(committed, tally) if committed.edits else ()
        if committed.removes_files and not committed.edits:
            # The file of pg_class is unknown, because a VACUUM FULL has replaced it since.
            database = max((file[0] for file, _, _ in committed.list_row_counts()), default=0)
            events = [DestructiveEvent(ObjectLoss.UNKNOWN, database, 0, committed.lsn)]
        kept = _RankedTransaction(committed, events, tally.has_whole_transaction(committed))
        if not kept.whole:
            self.needs_before.add(tally.begin)
        if events:
            self._losses.append(kept)
        sizes: dict[bytes, int] = {}
        for key, records in committed.written.items():
            if (known := self._lists.get(key)) is None:
                known = self._lists[key] = (self._ranking_key_for_file(key[1]), count_changed_rows(key[0]))
            name, rows = known
            if name is not None:
                sizes[name] = sizes.get(name, 0) + records * rows
        self.writers += b"" in sizes
        for name, rows in sizes.items():
            largest = self._largest[name]
            if len(largest) < self._question.limit:
                heapq.heappush(largest, (rows, next(self._order), kept))
            elif rows >= largest[0][0]:
                heapq.heapreplace(largest, (rows, next(self._order), kept))

    def _list_destructive_events(
        self, committed: CommittedTransaction, tally: TransactionTally
    ) -> list[DestructiveEvent]:
        events = self._catalogs.list_destructive_events(committed.edits)
        if not events or events[0].loss is not ObjectLoss.UNKNOWN:
            return events
        # Most edits of unknown rows are harmless, such as a GRANT.
        if not committed.removes_files and all(each.new is not None for each in committed.edits):
            return events[1:]
        if not tally.has_checkpoint_before(events[0].lsn):
            self.needs_before.add(tally.begin)
        return events

    def _ranking_key_for_file(self, words: bytes) -> bytes | None:
        """Return the list in which a file's rows compete.  None: they don't count.

        A file that is gone has a list of its own.  Only its DROP tells its table and its parent.
        """
        file = parse_relation_file(words)
        relation = self._catalogs.find_relation_by_file(file)
        if relation is None or (file[0], relation.oid) in self._catalogs.gone:
            return words
        return b"" if relation.has_user_rows and self._is_table_queried(file[0], relation.oid) else None

    def _is_table_queried(self, database: int, oid: int) -> bool:
        question, catalogs = self._question, self._catalogs
        return question.database in (None, catalogs.database_name(database)) and (
            question.table is None
            or any(question.matches_table(*each) for each in catalogs.list_table_ancestry(database, oid))
        )

    def is_query_target_known(self) -> bool:
        """Whether the question names something that exists, or existed in the WAL that was read."""
        catalogs = self._catalogs
        keys = (*catalogs.relations, *((each, 0) for each in catalogs.databases))
        return any(self._is_table_queried(*key) for key in keys)

    def list_unlogged_tables(self) -> list[str]:
        """Return the tables of the question whose rows are not in the WAL."""
        keys = (key for key, each in self._catalogs.relations.items() if each.unlogged)
        tables = (key for key in keys if self._catalogs.relations[key].has_user_rows)
        return [self._format_table_name(*key) for key in tables if self._is_table_queried(*key)]

    def list_transactions(self, history: TimelineHistory) -> list[TransactionSummary]:
        """Return the answer, oldest first."""
        every = {each[2].committed.lsn: each[2] for heap in self._largest.values() for each in heap}
        sized = [(self._count_queried_rows(kept), lsn) for lsn, kept in every.items()]
        largest = [every[lsn] for rows, lsn in sorted(sized)[-self._question.limit :] if rows]
        losses = [each for each in self._losses if any(map(self._is_event_queried, each.events))]
        chosen = {each.committed.lsn: each for each in (*largest, *losses)}
        return [
            TransactionSummary(
                TransactionId.from_lsn(history, lsn), kept.committed.wall_s, self._describe_changes(kept), kept.whole
            )
            for lsn, kept in sorted(chosen.items())
        ]

    def _count_queried_rows(self, kept: _RankedTransaction) -> int:
        return sum(
            verbs.total() for key, verbs in self._count_rows_by_table(kept).items() if self._is_table_queried(*key)
        )

    def _is_event_queried(self, event: DestructiveEvent) -> bool:
        if event.loss in (ObjectLoss.DROP_DATABASE, ObjectLoss.UNKNOWN):
            # The table of the question may have been in it.
            name = self._catalogs.database_name(event.database)
            return event.database == 0 or self._question.database in (None, name)
        return self._is_table_queried(event.database, event.oid)

    def _count_rows_by_table(self, kept: _RankedTransaction) -> dict[tuple[int, int], Counter[str]]:
        """Count by database and table.  A file without a known table has its negative number."""
        copied = {each.oid for each in kept.events if each.loss is ObjectLoss.REWRITE}
        found = defaultdict[tuple[int, int], Counter[str]](Counter)
        for file, verb, rows in kept.committed.list_row_counts():
            relation = self._catalogs.find_relation_by_file(file)
            if relation is None and file[0] and file[1] >= FIRST_USER_OID and not copied:
                found[file[0], -file[1]][verb] += rows
            elif relation is not None and relation.has_user_rows and relation.oid not in copied:
                found[file[0], relation.oid][verb] += rows
        return found

    def _describe_changes(self, kept: _RankedTransaction) -> tuple[ObjectChange, ...]:
        """Describe all of a transaction, because `undo` takes all of it back."""
        catalogs, order = self._catalogs, list(ObjectLoss)
        found = [
            ObjectChange(catalogs.database_name(each.database), self._format_object_name(each), each.loss)
            for each in sorted(kept.events, key=lambda each: order.index(each.loss))
        ]
        tables = defaultdict[tuple[int, str], Counter[str]](Counter)
        for (database, oid), verbs in self._count_rows_by_table(kept).items():
            tables[database, self._format_table_name(database, oid)] += verbs
        for (database, name), verbs in sorted(tables.items(), key=lambda each: -each[1].total()):
            counts = (verbs["inserted"], verbs["updated"], verbs["deleted"])
            found.append(ObjectChange(catalogs.database_name(database), name, None, *counts))
        return tuple(found)

    def _format_object_name(self, event: DestructiveEvent) -> str:
        if event.loss is ObjectLoss.DROP_DATABASE:
            return self._catalogs.database_name(event.oid)
        if event.loss is ObjectLoss.DROP_SCHEMA:
            return self._catalogs.schema_name(event.database, event.oid)
        column = f".{self._catalogs.decode_name(event.database, event.column)}" if event.column else ""
        return self._format_table_name(event.database, event.oid) + column

    def _format_table_name(self, database: int, oid: int) -> str:
        ancestry = self._catalogs.list_table_ancestry(database, oid)
        return ".".join(ancestry[0]) if ancestry else f"(file {-oid})" if oid else "(name unknown)"
