"""Chooses the objects that come back with some tables, and their order.  It does no I/O.

Three groups come back, if they don't exist today:

- the tables with their parts, such as indexes, triggers and grants;
- what depended on them, such as views and the foreign keys of other tables;
- what all of these need, such as schemas, types and functions.

Another table never comes back unless it is named.  An object that exists today is never changed,
except that it gets back a foreign key, a partition, or a table of its publication.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from flightmode.postgres.restore.tables.choose_role_per_entry import choose_rights
from flightmode.postgres.restore.tables.parse_dump_entries import RELATIONS, DumpEntry
from flightmode.postgres.restore.tables.step_tracker import TableRestoreStep

_AFTER_ROWS: Final = ("INDEX", "CONSTRAINT", "CHECK CONSTRAINT", "INDEX ATTACH")
_ESSENTIAL: Final = (*_AFTER_ROWS, "DEFAULT", "SEQUENCE", "ROW SECURITY", "TABLE ATTACH")
"""A table must not come back without these parts."""
_LOCKING: Final = ("FK CONSTRAINT", "TABLE ATTACH")
"""These block today's tables until the commit, so they come last."""
_NEVER_EARLY: Final = ("DEFAULT ACL", "EVENT TRIGGER", "PUBLICATION")
_UNLISTED: Final = (*_AFTER_ROWS, "TABLE", "DEFAULT")
_GRANT: Final = re.compile(
    r'(?:SET SESSION AUTHORIZATION (?:"[^"]*"|[^";])+;\s*)?(?:"[^"]*"|[^";])+;'
    r"(?:\s*RESET SESSION AUTHORIZATION;)?"
)
_CALL: Final = re.compile(r'([\w$]+)"?\s*\(')
_WORDS: Final = {
    "ACL": "grant on the",
    "DEFAULT ACL": "default privileges",
    "FK CONSTRAINT": "foreign key",
    "PUBLICATION TABLE": "table",
    "PUBLICATION TABLES IN SCHEMA": "tables of the schema",
    "SEQUENCE OWNED BY": "link between a column and the",
    "TABLE ATTACH": "attachment of the partition",
}


@dataclass(frozen=True, slots=True)
class RestoreSelection:
    """The steps of a restore, in their order."""

    before_rows: tuple[TableRestoreStep, ...] = ()
    after_rows: tuple[TableRestoreStep, ...] = ()
    last: tuple[TableRestoreStep, ...] = ()
    """None of these is required."""
    notes: tuple[str, ...] = ()
    relations: tuple[int, ...] = ()
    """The OIDs, in the restored server, of the tables and sequences that are created."""
    with_rows: tuple[TableRestoreStep, ...] = ()
    """The indexes that call the user's functions.  They come right before their table's rows.

    Since PostgreSQL 17, a function gets the user's `search_path` when a row arrives, but not while
    an index is built.
    """


def select_with_dependencies(entries: Sequence[DumpEntry], wanted: Collection[int]) -> RestoreSelection:
    """Return the steps that bring back the entries with these numbers: tables or schemas."""
    return _ObjectSelector(entries, wanted).build_selection()


def select_everything(entries: Sequence[DumpEntry]) -> RestoreSelection:
    """Return the steps that fill an empty database."""
    return _ObjectSelector(entries, [each.number for each in entries], is_whole=True).build_selection()


class _ObjectSelector:
    def __init__(self, entries: Sequence[DumpEntry], wanted: Collection[int], *, is_whole: bool = False) -> None:
        self._is_whole = is_whole
        self._gone = [each for each in entries if each.kind == "FUNCTION" and not each.exists]
        self._all = {each.number: each for each in entries}
        self._users = defaultdict[int, list[DumpEntry]](list)
        self._parts = defaultdict[int | None, list[DumpEntry]](list)
        for each in entries:
            for number in each.needs:
                self._users[number].append(each)
            self._parts[each.host].append(each)
        start = [self._all[each] for each in wanted]
        self._reached = _transitive_closure(start, self._dependents)
        whole = [each for each in self._reached.values() if self._is_missing_object(each)]
        fresh = [each for each in start if not each.exists]
        self._chosen = _transitive_closure([*fresh, *whole], self._entries_restored_with)
        essential = [each for each in self._chosen.values() if self._is_essential(each)]
        self._required = _transitive_closure(essential, self._missing_prerequisites)

    def _dependencies(self, entry: DumpEntry) -> list[DumpEntry]:
        return [self._all[each] for each in entry.needs if each in self._all]

    def _dependents(self, entry: DumpEntry) -> Iterable[DumpEntry]:
        return (each for each in self._users[entry.number] if each.kind != "TABLE")

    def _is_missing_object(self, entry: DumpEntry) -> bool:
        """Whether it is an object of its own that is gone today."""
        return entry.host is None and entry.address[0] != 0 and not entry.exists

    def _missing_prerequisites(self, entry: DumpEntry) -> Iterable[DumpEntry]:
        needs = self._dependencies(entry)
        return (each for each in needs if self._is_missing_object(each) and each.kind != "TABLE")

    def _entries_restored_with(self, entry: DumpEntry) -> Iterator[DumpEntry]:
        """Yield what comes back with an entry."""
        yield from self._missing_prerequisites(entry)
        # A part is tried even if its name is taken, so that it is never left out silently.
        yield from self._parts[entry.number]
        yield from filter(self._is_missing_link, self._users[entry.number])
        if entry.kind == "FUNCTION" and not self._is_whole:
            # PostgreSQL does not record what the body of a function calls.
            called = set(_CALL.findall(entry.sql.lower()))
            yield from (each for each in self._gone if called & {*_CALL.findall(each.name.lower())})

    def _is_missing_link(self, entry: DumpEntry) -> bool:
        """Whether it tied an object that comes back to another one, and is gone today."""
        if entry.kind == "TABLE ATTACH":
            return entry.number in self._reached
        if entry.kind == "INDEX ATTACH":
            return self._is_parent_restored(entry)
        if entry.host is None or entry.address[0] == 0 or entry.exists:
            return False
        return entry.kind == "FK CONSTRAINT" or self._all[entry.host].exists

    def _is_parent_restored(self, attachment: DumpEntry) -> bool:
        """Whether the parent comes back too.  Today's parent attaches the indexes by itself."""
        tables = (self._all.get(each.host or each.number) for each in self._dependencies(attachment))
        return all(each.number in self._reached for each in tables if each and each.kind == "TABLE")

    def _is_essential(self, entry: DumpEntry) -> bool:
        if entry.kind.endswith(" ATTACH"):
            return self._is_parent_restored(entry)
        if entry.host is None:
            return entry.kind in ("TABLE", "SEQUENCE")
        is_of_table = entry.host in self._chosen and self._all[entry.host].kind == "TABLE"
        return is_of_table and entry.kind in _ESSENTIAL

    def build_selection(self) -> RestoreSelection:
        order, early = self._sort_entries(), dict[int, DumpEntry]()
        for each in order:
            early.update({each.number: each} if self._is_needed_before_rows(each, early) else {})
        required = [each for each in order if each.number in self._required]
        others = [e for e in order if e.number not in self._required and e.number not in early]
        late = [each for each in required if each.number not in early]
        locking = [each for each in others if self._is_locking(each)]
        return RestoreSelection(
            self._build_steps(early.values()),
            self._build_steps(each for each in late if not _is_index_with_user_code(each)),
            (
                *self._build_steps(each for each in others if not self._is_locking(each)),
                *(self._build_view_refresh_step(each) for each in order if each.is_filled),
                *self._build_steps(locking),
            ),
            tuple(self._list_operator_notes()),
            tuple(each.address[1] for each in required if each.kind in ("TABLE", "SEQUENCE")),
            self._build_steps(filter(_is_index_with_user_code, late)),
        )

    def _is_needed_before_rows(self, entry: DumpEntry, early: Collection[int]) -> bool:
        """Whether it comes before the rows.  A function of a check may use any other object."""
        if entry.number in self._required:
            return entry.kind not in _AFTER_ROWS
        is_ready = all(each in early or each not in self._chosen for each in entry.needs)
        if entry.kind == "ACL" and entry.host is not None and entry.host in early:
            # Code must not use a schema that is closed to its owner.
            return is_ready and self._all[entry.host].kind == "SCHEMA"
        return is_ready and self._is_missing_object(entry) and entry.kind not in _NEVER_EARLY

    def _build_view_refresh_step(self, view: DumpEntry) -> TableRestoreStep:
        refresh = f"REFRESH MATERIALIZED VIEW {view.name};"
        what = f"rows of the {self._describe_entry(view)}"
        return TableRestoreStep(what, refresh, completes=view.number, fills=view.name)

    def _is_locking(self, entry: DumpEntry) -> bool:
        host = self._all.get(entry.number if entry.host is None else entry.host, entry)
        return entry.kind in _LOCKING or host.kind in _LOCKING

    def _sort_entries(self) -> list[DumpEntry]:
        """Return pg_dump's order, corrected for split views and for the grants on schemas."""
        order, seen = list[DumpEntry](), set[int]()

        def visit(entry: DumpEntry) -> None:
            if entry.number in self._chosen and entry.number not in seen:
                seen.add(entry.number)
                for each in self._dependencies(entry):
                    visit(each)
                order.append(entry)
                for each in self._parts[entry.number] if entry.kind == "SCHEMA" else ():
                    if each.kind == "ACL":
                        visit(each)

        for each in self._all.values():
            visit(each)
        return order

    def _describe_entry(self, entry: DumpEntry) -> str:
        word = _WORDS.get(entry.kind)
        if entry.address[0] == 0 and entry.host is not None:
            return f"{word or entry.kind.lower() + ' of the'} {self._describe_entry(self._all[entry.host])}"
        return f"{word or entry.type or entry.kind.lower()} {entry.name}"

    def _find_obstacle(self, entry: DumpEntry) -> str | None:
        if entry.kind == "PUBLICATION" and not self._is_whole:
            return "it was dropped, and its other tables are not part of this restore"
        for each in self._dependencies(entry):
            if each.kind == "TABLE" and not each.exists and each.number not in self._chosen:
                return f"it needs the table {each.name}, which does not exist today"
        if entry.host is None or entry.host in self._chosen or entry.kind == "FK CONSTRAINT":
            return None
        return f"it would change the {self._describe_entry(self._all[entry.host])}, which exists today"

    def _build_steps(self, entries: Iterable[DumpEntry]) -> tuple[TableRestoreStep, ...]:
        return tuple(step for each in entries for step in self._build_entry_steps(each))

    def _build_entry_steps(self, entry: DumpEntry) -> Iterator[TableRestoreStep]:
        what, is_required = self._describe_entry(entry), entry.number in self._required
        is_object = entry.address[0] != 0
        step = TableRestoreStep(what, entry.sql, is_required, completes=None if is_object else entry.host)
        if not is_required:
            step = replace(step, needs=entry.needs, obstacle=self._find_obstacle(entry))
        if entry.kind in ("ACL", "DEFAULT ACL"):
            # One dropped role must not cost the other roles their grants.
            yield from (replace(step, sql=each.strip()) for each in _GRANT.findall(entry.sql))
            return
        # With the superuser as its owner, it would give its users more rights than they had.
        sql = f"{entry.sql}\n{entry.owning}" if entry.acts_as_owner else entry.sql
        is_late_partition = entry.kind == "TABLE ATTACH" and not is_required
        is_listed = (is_object and entry.kind not in _UNLISTED) or is_late_partition
        relation = entry.name if entry.address[0] == RELATIONS and entry.kind != "INDEX" else None
        rights = choose_rights(entry, self._all)
        step = replace(step, rights=rights, is_table=entry.kind == "TABLE", owning=entry.owning)
        yield replace(step, sql=sql, makes=entry.number, is_listed=is_listed, relation=relation)
        if entry.owning and not entry.acts_as_owner:
            yield TableRestoreStep(f"owner of the {what}", entry.owning, completes=entry.number)

    def _list_operator_notes(self) -> Iterator[str]:
        for each in self._all.values():
            if not each.exists or each.number in self._chosen:
                continue
            lost = [one for one in self._dependencies(each) if one.number in self._chosen]
            if each.kind == "TABLE" and lost:
                yield (
                    f"The table {each.name} used the {self._describe_entry(lost[0])}. If a DROP with CASCADE "
                    "removed a column, a default or a check from it, that does not come back."
                )
            elif lost and (each.host is None or each.kind == "FK CONSTRAINT"):
                yield f"The {self._describe_entry(each)} exists today, and stays as it is."


def _is_index_with_user_code(entry: DumpEntry) -> bool:
    return entry.calls_user_code and entry.kind in ("INDEX", "CONSTRAINT")


def _transitive_closure(
    start: Iterable[DumpEntry], neighbours: Callable[[DumpEntry], Iterable[DumpEntry]]
) -> dict[int, DumpEntry]:
    """Return the entries of `start`, their neighbours, and so on."""
    found, waiting = dict[int, DumpEntry](), list(start)
    while waiting:
        if (entry := waiting.pop()).number not in found:
            found[entry.number] = entry
            waiting += neighbours(entry)
    return found
