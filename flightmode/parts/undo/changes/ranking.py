"""Keeps the largest transactions and each DROP, TRUNCATE and rewrite, and names their tables."""

import heapq
from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count

from flightmode.model.timeline import History
from flightmode.model.transaction import Change, Loss, Transaction, TransactionId
from flightmode.parts.undo.changes.catalogs import FIRST_USER_OID, Catalogs, Event
from flightmode.parts.undo.changes.tally import Committed, Tally, file_of, rows_in, time_of


@dataclass(frozen=True, slots=True)
class Question:
    """What the user wants to see."""

    since_wall_s: float
    table: str | None = None
    database: str | None = None
    limit: int = 10
    """How many transactions are listed for their rows."""

    def names(self, schema: str, table: str) -> bool:
        """Whether `table` of the question is this one, exactly or as SQL would read it."""
        quoted = ['"' + each.replace('"', '""') + '"' for each in (schema, table)]
        spellings = {table, quoted[1]}
        spellings |= {f"{one}.{two}" for one in (schema, quoted[0]) for two in spellings}
        return self.table is None or bool({self.table, self.table.lower()} & spellings)


@dataclass(slots=True)
class _Kept:
    committed: Committed
    events: Sequence[Event]
    whole: bool


class Ranking:
    """The answer to a question.  Its memory does not grow with the number of transactions."""

    def __init__(self, question: Question, catalogs: Catalogs) -> None:
        self._question, self._catalogs = question, catalogs
        self._since = time_of(question.since_wall_s)
        self._lists: dict[tuple[bytes, bytes], tuple[bytes | None, int]] = {}
        """For each operation and file: its list, and the rows of one record."""
        self._largest: dict[bytes, list[tuple[int, int, _Kept]]] = defaultdict(list)
        self._losses: list[_Kept] = []
        self._order = count()
        self.writers = 0
        """How many transactions changed rows of the question's tables that still exist."""
        self.needs_before: set[int] = set()
        """The beginnings of the stretches that lack the start of a transaction, or a name."""

    def offer(self, committed: Committed, tally: Tally) -> None:
        """Consider the next commit."""
        if committed.time < self._since:
            return
        events = self._events(committed, tally) if committed.edits else ()
        if committed.removes_files and not committed.edits:
            # The file of pg_class is unknown, because a VACUUM FULL has replaced it since.
            database = max((file[0] for file, _, _ in committed.rows()), default=0)
            events = [Event(Loss.UNKNOWN, database, 0, committed.lsn)]
        kept = _Kept(committed, events, tally.has_seen_all_of(committed))
        if not kept.whole:
            self.needs_before.add(tally.begin)
        if events:
            self._losses.append(kept)
        sizes: dict[bytes, int] = {}
        for key, records in committed.written.items():
            if (known := self._lists.get(key)) is None:
                known = self._lists[key] = (self._list_of(key[1]), rows_in(key[0]))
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

    def _events(self, committed: Committed, tally: Tally) -> list[Event]:
        events = self._catalogs.events(committed.edits)
        if not events or events[0].loss is not Loss.UNKNOWN:
            return events
        # Most edits of unknown rows are harmless, such as a GRANT.
        if not committed.removes_files and all(each.new is not None for each in committed.edits):
            return events[1:]
        if not tally.has_pages_at(events[0].lsn):
            self.needs_before.add(tally.begin)
        return events

    def _list_of(self, words: bytes) -> bytes | None:
        """Return the list in which a file's rows compete.  None: they don't count.

        A file that is gone has a list of its own.  Only its DROP tells its table and its parent.
        """
        file = file_of(words)
        relation = self._catalogs.relation_of(file)
        if relation is None or (file[0], relation.oid) in self._catalogs.gone:
            return words
        return b"" if relation.has_user_rows and self._is_asked(file[0], relation.oid) else None

    def _is_asked(self, database: int, oid: int) -> bool:
        question, catalogs = self._question, self._catalogs
        return question.database in (None, catalogs.database_name(database)) and (
            question.table is None
            or any(question.names(*each) for each in catalogs.ancestry(database, oid))
        )

    def knows_table(self) -> bool:
        """Whether the question names something that exists, or existed in the WAL that was read."""
        catalogs = self._catalogs
        keys = (*catalogs.relations, *((each, 0) for each in catalogs.databases))
        return any(self._is_asked(*key) for key in keys)

    def unlogged(self) -> list[str]:
        """Return the tables of the question whose rows are not in the WAL."""
        keys = (key for key, each in self._catalogs.relations.items() if each.unlogged)
        tables = (key for key in keys if self._catalogs.relations[key].has_user_rows)
        return [self._table(*key) for key in tables if self._is_asked(*key)]

    def transactions(self, history: History) -> list[Transaction]:
        """Return the answer, oldest first."""
        every = {each[2].committed.lsn: each[2] for heap in self._largest.values() for each in heap}
        sized = [(self._size(kept), lsn) for lsn, kept in every.items()]
        largest = [every[lsn] for rows, lsn in sorted(sized)[-self._question.limit :] if rows]
        losses = [each for each in self._losses if any(map(self._concerns, each.events))]
        chosen = {each.committed.lsn: each for each in (*largest, *losses)}
        return [
            Transaction(
                TransactionId.on(history, lsn), kept.committed.wall_s, self._told(kept), kept.whole
            )
            for lsn, kept in sorted(chosen.items())
        ]

    def _size(self, kept: _Kept) -> int:
        return sum(verbs.total() for key, verbs in self._rows(kept).items() if self._is_asked(*key))

    def _concerns(self, event: Event) -> bool:
        if event.loss in (Loss.DROP_DATABASE, Loss.UNKNOWN):
            # The table of the question may have been in it.
            name = self._catalogs.database_name(event.database)
            return event.database == 0 or self._question.database in (None, name)
        return self._is_asked(event.database, event.oid)

    def _rows(self, kept: _Kept) -> dict[tuple[int, int], Counter[str]]:
        """Count by database and table.  A file without a known table has its negative number."""
        copied = {each.oid for each in kept.events if each.loss is Loss.REWRITE}
        found = defaultdict[tuple[int, int], Counter[str]](Counter)
        for file, verb, rows in kept.committed.rows():
            relation = self._catalogs.relation_of(file)
            if relation is None and file[0] and file[1] >= FIRST_USER_OID and not copied:
                found[file[0], -file[1]][verb] += rows
            elif relation is not None and relation.has_user_rows and relation.oid not in copied:
                found[file[0], relation.oid][verb] += rows
        return found

    def _told(self, kept: _Kept) -> tuple[Change, ...]:
        """Describe all of a transaction, because `undo` takes all of it back."""
        catalogs, order = self._catalogs, list(Loss)
        found = [
            Change(catalogs.database_name(each.database), self._object(each), each.loss)
            for each in sorted(kept.events, key=lambda each: order.index(each.loss))
        ]
        tables = defaultdict[tuple[int, str], Counter[str]](Counter)
        for (database, oid), verbs in self._rows(kept).items():
            tables[database, self._table(database, oid)] += verbs
        for (database, name), verbs in sorted(tables.items(), key=lambda each: -each[1].total()):
            counts = (verbs["inserted"], verbs["updated"], verbs["deleted"])
            found.append(Change(catalogs.database_name(database), name, None, *counts))
        return tuple(found)

    def _object(self, event: Event) -> str:
        if event.loss is Loss.DROP_DATABASE:
            return self._catalogs.database_name(event.oid)
        if event.loss is Loss.DROP_SCHEMA:
            return self._catalogs.schema_name(event.database, event.oid)
        column = f".{self._catalogs.text(event.database, event.column)}" if event.column else ""
        return self._table(event.database, event.oid) + column

    def _table(self, database: int, oid: int) -> str:
        ancestry = self._catalogs.ancestry(database, oid)
        return ".".join(ancestry[0]) if ancestry else f"(file {-oid})" if oid else "(name unknown)"
