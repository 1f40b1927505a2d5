"""`flightmode changes`: find the transaction that did the damage."""

import time
from collections.abc import Iterator
from dataclasses import asdict
from datetime import datetime
from typing import Annotated, Final

import typer
from rich.text import Text

from flightmode.backups.rules.time_parsing import format_full_time, parse_since
from flightmode.cli.cancel_on_signal import run_cancellable
from flightmode.cli.options import AsJson, ConfigPath, NodeName
from flightmode.cli.output import err, out, print_json
from flightmode.cli.progress import make_progress_printer
from flightmode.cli.run_on_node import NodeCommand, run_on_node
from flightmode.cli.terminal import is_wrapping_enabled
from flightmode.daemon.factories import postgres_config
from flightmode.daemon.restores.restore_factories import (
    act_as_postgres_user,
    build_read_only_restore,
    is_operator_machine,
    local_node_name,
)
from flightmode.errors import ChangesIncomplete
from flightmode.model.text.printable import escape_unprintable
from flightmode.model.wal.wal_transaction_summary import ObjectChange, ObjectLoss, TransactionSummary
from flightmode.operations.backups.choose_restore_node import NodeNeed
from flightmode.operations.backups.list_and_request import require_backups_configured
from flightmode.operations.backups.parse_time import local_zone
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, load_cluster_dir
from flightmode.parts.undo.changes.ranking import ChangesQuery
from flightmode.parts.undo.operations.find_wal_transactions import ChangesResult, PrimaryWal

_LINES: Final = 12
"""How many lines one transaction gets.  A dropped schema may have hundreds of tables."""


def changes(
    table: Annotated[str | None, typer.Option("--table", metavar="NAME", help="Only changes of this table.")] = None,
    since: Annotated[
        str, typer.Option("--since", metavar="TIME", help='Such as "2 hours ago", "14:03" or yesterday.')
    ] = "1 hour ago",
    database: Annotated[str | None, typer.Option("--database", metavar="NAME", help="Only this database.")] = None,
    limit: Annotated[int, typer.Option("--limit", min=1, help="How many of the largest transactions to list.")] = 10,
    config: ConfigPath = DEFAULT_CONFIG,
    node: NodeName = None,
    json: AsJson = False,
) -> None:
    """List the transactions that changed the most rows, and each DROP, TRUNCATE and rewrite.

    The command only reads the primary's WAL. To revert a transaction, pass its ID to `flightmode undo`.
    """
    cluster_dir = load_cluster_dir(config)
    require_backups_configured(cluster_dir)
    if is_operator_machine(cluster_dir):
        options = {"--table": table, "--since": since, "--database": database, "--limit": limit, "--json": json}
        command = NodeCommand(["changes"], options, NodeNeed.PRIMARY, node, "--since", parse_since, only_reads=True)
        run_on_node(cluster_dir, command)
    me = local_node_name(cluster_dir, node, "changes")
    question = ChangesQuery(parse_since(since, time.time(), local_zone()), table, database, limit)
    restoring = build_read_only_restore(cluster_dir, me, make_progress_printer(json=json, words=err))
    restoring.report(f"looking for changes since {format_full_time(question.since_wall_s, local_zone())}")

    async def ask() -> ChangesResult:
        return await (await PrimaryWal.open(postgres_config(cluster_dir.config, me), restoring)).list_changes(question)

    with act_as_postgres_user(cluster_dir):
        answer = run_cancellable(ask())
    print_changes(answer, question, json=json)


def print_changes(answer: ChangesResult, question: ChangesQuery, *, json: bool) -> None:
    """Print an answer.  Then raise ChangesIncomplete if a part of the WAL could not be read."""
    if json:
        found = [{**asdict(each), "id": str(each.id)} for each in answer.transactions]
        print_json({"since_wall_s": question.since_wall_s, **asdict(answer), "transactions": found})
    else:
        for line in _format_answer(answer, question.limit):
            out.print(Text(escape_unprintable(line)))
    if answer.unread:
        periods = (
            f"\nfrom about {_format_local_time(each.from_wall_s)} to {_format_local_time(each.to_wall_s)}: {each.why}"
            for each in answer.unread
        )
        raise ChangesIncomplete("the list may lack transactions" + "".join(periods))


def _format_answer(answer: ChangesResult, limit: int) -> Iterator[str]:
    rows = [row for each in answer.transactions for row in _transaction_rows(each)]
    yield from _format_table(rows) if rows else ()
    if answer.begins_wall_s is not None:
        yield f"The oldest WAL that still exists is from {_format_local_time(answer.begins_wall_s)}."
    if answer.writers > limit:
        yield f"{answer.writers:,} transactions changed rows. To list more, use --limit."
    if answer.unlogged:
        names = ", ".join(answer.unlogged[:_LINES]) + (", …" if answer.unlogged[_LINES:] else "")
        yield f"Changed rows of unlogged tables can't be seen or undone: {names}"
    if rows:
        yield "To take one back: flightmode undo ID. It shows what it would do, and asks first."
    else:
        yield "Found no change in that period. To look further back, use --since."


def _format_table(rows: list[tuple[str, ...]]) -> Iterator[str]:
    """Lay out the rows.  If they are too wide, the changes go below their transaction's ID."""
    titled = [("ID", "time", "database", "table", "change"), *rows]
    widths = [max(map(len, column)) for column in zip(*titled, strict=True)]
    lines = ["  ".join(map(str.ljust, row, widths, strict=True)).rstrip() for row in titled]
    if not is_wrapping_enabled() or max(map(len, lines)) <= out.width:
        yield from lines
        return
    for name, at, database, table, change in rows:
        if name:
            yield f"ID {name}, committed {at}"
        where = " in ".join(filter(None, (table, database)))
        yield f"    {where}: {change}" if change else f"    {where}"


def _transaction_rows(transaction: TransactionSummary) -> Iterator[tuple[str, ...]]:
    head = (str(transaction.id), _format_local_time(transaction.wall_s))
    for change in transaction.changes[:_LINES]:
        name = "" if change.loss is ObjectLoss.DROP_DATABASE else change.name
        yield (*head, change.database, name, describe_change(change, whole=transaction.whole))
        head = ("", "")
    if len(transaction.changes) > _LINES:
        yield (*head, "", f"and {len(transaction.changes) - _LINES} more", "")


def describe_change(change: ObjectChange, *, whole: bool = True) -> str:
    """Describe a change, as in `1,200 updated, 3 deleted`."""
    if change.loss is not None:
        return change.loss.value
    counts = {"updated": change.updated, "deleted": change.deleted, "inserted": change.inserted}
    text = ", ".join(f"{rows:,} {verb}" for verb, rows in counts.items() if rows)
    return text if whole else f"at least {text}"


def _format_local_time(wall_s: float) -> str:
    return f"{datetime.fromtimestamp(wall_s, local_zone()):%Y-%m-%d %H:%M:%S}"
