"""Shows what a restore of tables has brought back, and what is missing."""

from collections.abc import Iterator, Sequence
from dataclasses import asdict

from rich.text import Text

from flightmode.cli.line_wrap import wrap_line
from flightmode.cli.operator_machine import find_operator_machine
from flightmode.cli.terminal import is_wrapping_enabled, out
from flightmode.model.text.plural import format_count
from flightmode.model.text.printable import escape_unprintable
from flightmode.postgres.restore.table_restore_outcome import TableRestoreOutcome
from flightmode.shell_template import sh


def tables_json(outcomes: Sequence[TableRestoreOutcome]) -> dict[str, object]:
    """Return the keys of the command's JSON that describe the tables."""
    return {
        "tables": [
            {
                "table": each.table.quoted_name,
                "rows": each.rows,
                "from": each.source.quoted_name,
                "database": one.database,
            }
            for one in outcomes
            for each in one.tables
        ],
        "objects": [each for one in outcomes for each in one.objects],
        "missing": [{"database": one.database, **asdict(each)} for one in outcomes for each in one.missing],
        "notes": [each for one in outcomes for each in one.notes],
    }


def show_tables(outcomes: Sequence[TableRestoreOutcome]) -> None:
    """Print the tables, what came back with them, and the SQL for what is missing."""
    for outcome in outcomes:
        for line in _format_outcome(outcome):
            out.print(escape_unprintable(line))
        for missing in outcome.missing:
            comment = Text(escape_unprintable(f"{missing.what}: {missing.why}"))
            out.print()
            # The user copies all of this into psql, so a continued comment stays a comment.
            for part in wrap_line(comment, out.width - 3, 0) if is_wrapping_enabled() else [comment]:
                out.print(f"-- {part.plain}", soft_wrap=True)
            out.print(escape_unprintable(missing.sql, keep="\n"), soft_wrap=True)


def _format_outcome(outcome: TableRestoreOutcome) -> Iterator[str]:
    for each in outcome.tables:
        origin = "" if each.source == each.table else f" of {each.source.quoted_name}"
        yield f"{each.table.quoted_name} is in {outcome.database}: {format_count(each.rows, 'row')}{origin}"
    yield from (f"also back: {each}" for each in outcome.objects)
    yield from outcome.notes
    if outcome.missing:
        yield ""
        yield "The following did not come back. To add one, remove the cause. Then run its SQL"
        yield f"as a superuser in the database {outcome.database}."
        if (operator := find_operator_machine()) is not None:
            config = ["--config", operator.config] if operator.config else []
            yield f"To open it: {sh(t'flightmode psql --superuser {[outcome.database, *config]}')}"
