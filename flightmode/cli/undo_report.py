"""Shows what an undo would put back, and what it has done."""

from collections.abc import Iterable, Iterator
from dataclasses import asdict
from typing import Final

from rich.console import Console
from rich.text import Text

from flightmode.backup.times import told
from flightmode.cli.restored_tables import show_tables, tables_json
from flightmode.cli.show import out
from flightmode.model.plural import counted
from flightmode.model.printable import printable
from flightmode.model.undo import Example, TableRepair, Values, find_gaps
from flightmode.operations.backups.parse_time import my_zone
from flightmode.parts.undo.operations.undo import Undo

_COLUMNS: Final = 5
_CHARACTERS: Final = 40


def undo_json(undo: Undo) -> dict[str, object]:
    return {
        "id": str(undo.id),
        "wall_s": undo.wall_s,
        "database": undo.database,
        "applied": undo.applied,
        "rows": [asdict(each) for each in undo.rows],
        **tables_json([] if undo.dropped is None else [undo.dropped]),
        "sequences": [*undo.sequences],
        "gaps": undo.gaps,
        "whole_database": undo.whole_database,
        "kept": undo.kept and str(undo.kept),
        "reverse": undo.reverse and str(undo.reverse),
    }


def show_plan(console: Console, undo: Undo) -> None:
    """Print the counts and examples on which the user decides."""
    _print(console, plan_lines(undo))


def show_outcome(undo: Undo) -> None:
    """Print what was done, and how to take it back."""
    if undo.applied and undo.dropped is not None:
        show_tables([undo.dropped])
    _print(out, outcome_lines(undo))


def _print(console: Console, lines: Iterable[str]) -> None:
    for line in lines:
        console.print(Text(printable(line)))


def plan_lines(undo: Undo) -> Iterator[str]:
    moment = told(undo.wall_s, my_zone())
    yield f"{undo.id} was committed on {moment} in the database {undo.database}."
    if undo.whole_database is not None:
        tables, rows = len(undo.whole_database), sum(undo.whole_database.values())
        yield f"The database comes back: {counted(tables, 'table')}, {counted(rows, 'row')}."
    if undo.dropped is not None:
        for taken in undo.dropped.tables:
            yield f"{taken.table.written} comes back with {counted(taken.rows, 'row')}."
        yield from (f"  also: {each}" for each in undo.dropped.objects)
        yield from (f"  but not {each.what}: {each.why}" for each in undo.dropped.missing)
    yield from (f"The sequence {each} moves forward again." for each in undo.sequences)
    if undo.large_objects:
        yield f"With the rows: {counted(undo.large_objects, 'large object')}."
    for table in undo.rows:
        yield f"{table.table}: {_counts(table)}"
        yield from (f"    {_example(table, each)}" for each in table.examples)
        if table.left_alone:
            yield f"  changed again since, and left alone: {counted(table.left_alone, 'row')}"
        yield from (f"    {_example(table, each)}" for each in table.left_alone_examples)
        if more := table.left_alone - len(table.left_alone_examples):
            yield f"    and {more} more"
    yield from _options(undo)


def _options(undo: Undo) -> Iterator[str]:
    if mergeable := sum(each.mergeable for each in undo.rows):
        yield f"--merge repairs {counted(mergeable, 'more row')}, and keeps their later changes."
    if any(each.left_alone > each.mergeable for each in undo.rows):
        yield "--overwrite repairs all rows, and overwrites the later changes that conflict."


def outcome_lines(undo: Undo) -> Iterator[str]:
    gaps = find_gaps(undo.rows)
    if not undo.applied:
        is_open = undo.has_work or gaps
        yield "Nothing was changed." if is_open else "There is nothing to put back."
    elif undo.whole_database is not None:
        yield f"The database {undo.database} is back{' in part' if undo.gaps else ''}."
    elif undo.rows:
        rows, alone = sum(e.rows for e in undo.rows), sum(e.left_alone for e in undo.rows)
        done = "Done in part" if undo.gaps else "Done"
        yield f"{done}: {counted(rows, 'row')} repaired, {alone} left alone."
        yield from _options(undo)
    elif undo.sequences:
        yield f"Done: {counted(len(undo.sequences), 'sequence')} moved forward."
    yield from gaps
    if undo.kept is not None:
        which = "overwritten or left alone" if undo.applied else "left alone"
        yield f"The rows that were {which} are in {undo.kept}"
    if undo.reverse is not None:
        yield f"To take this undo back: flightmode undo {undo.reverse}"


def _counts(table: TableRepair) -> str:
    counts = (
        (table.updated, "updated row", "to change back"),
        (table.deleted, "deleted row", "to put back"),
        (table.inserted, "inserted row", "to remove"),
        (table.already_back, "row", "already repaired"),
    )
    found = [f"{counted(rows, noun)} {what}" for rows, noun, what in counts if rows]
    return ", ".join(found) or "nothing to put back"


def _example(table: TableRepair, row: Example) -> str:
    """Name a row by its key, and show the columns that matter."""
    some = row.before or row.after or {}
    key = ", ".join(f"{name}={_value(some, name)}" for name in table.key) or "a row"
    others = [name for name in some if name not in table.key]
    if row.before is None or row.today is None:
        cells = [f"{name}={_value(row.today or some, name)}" for name in others]
        what = "inserted" if row.before is None else "deleted since" if row.after else "deleted"
        return f"{key} ({what}): {_few(cells)}"
    before, today = row.before, row.today
    cells = [
        f"{name} is {_value(today, name)}, was {_value(before, name)}"
        for name in others
        if today[name] != before[name]
    ]
    key += " (deleted, and a later row has its key)" if row.after is None else ""
    return f"{key}: {_few(cells) or 'a long value differs'}"


def _few(cells: list[str]) -> str:
    return "; ".join(cells[:_COLUMNS]) + ("; …" if len(cells) > _COLUMNS else "")


def _value(row: Values, name: str) -> str:
    text = row[name]
    if text is None:
        return "NULL"
    return (text or "''") if len(text) <= _CHARACTERS else f"{text[:_CHARACTERS]}…"
