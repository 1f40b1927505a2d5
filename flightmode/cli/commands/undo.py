"""`flightmode undo`: take one transaction back."""

import asyncio
import os
import sys
from typing import Annotated

import typer

from flightmode.cli.exit_status import DONE_IN_PART
from flightmode.cli.options import AsJson, ConfigPath, NodeName
from flightmode.cli.progress import reporter
from flightmode.cli.show import as_json, err, out
from flightmode.cli.signals import run_cancellable
from flightmode.cli.undo_report import show_outcome, show_plan, undo_json
from flightmode.daemon.factories import postgres_config
from flightmode.daemon.restore import limit_to_postgres, restoring_on, this_machine
from flightmode.errors import NotConfirmed
from flightmode.model.transaction import TransactionId
from flightmode.model.undo import chosen_states
from flightmode.operations.backups.backup import check_configured
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, place
from flightmode.parts.undo.operations.undo import Undo, Undoing

Merge = Annotated[
    bool,
    typer.Option(
        "--merge", help="Also repair rows in which only other columns were changed since."
    ),
]
Overwrite = Annotated[
    bool,
    typer.Option("--overwrite", help="Repair all rows, and overwrite later changes that conflict."),
]


def undo(
    transaction: Annotated[str, typer.Argument(metavar="ID", help="From `flightmode changes`.")],
    merge: Merge = False,
    overwrite: Overwrite = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only show what it would put back.")
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for a confirmation.")] = False,
    config: ConfigPath = DEFAULT_CONFIG,
    node: NodeName = None,
    json: AsJson = False,
) -> None:
    """Take one transaction back: changed and deleted rows, dropped tables, schemas or databases.

    Run it on the primary's machine, with space for a second copy of the data. It shows what it
    would put back, and asks. Rows that were written later stay. A row that was changed again is
    listed and left alone, unless you give --merge or --overwrite.
    Exit status: 0 all is back; 3 done in part, and it says what is missing.
    """
    wanted, here = TransactionId.parse(transaction), place(config)
    check_configured(here)
    me = this_machine(here, node, "undo")

    async def decide(plan: Undo) -> bool:
        asks = plan.has_work and not (yes or dry_run)
        if asks or not json:
            show_plan(err if json else out, plan)
        if asks and not await _is_confirmed():
            raise NotConfirmed("nothing was changed", hint=f"flightmode undo {wanted} --yes")
        return not dry_run

    chosen = chosen_states(merge=merge, overwrite=overwrite)
    with limit_to_postgres(here):
        restoring = restoring_on(here, me, reporter(json=json, words=err))
        undoing = Undoing(postgres_config(here.config, me), restoring, chosen, decide)
        done = run_cancellable(undoing.undo(wanted))
    if json:
        as_json(undo_json(done))
    else:
        show_outcome(done)
    if done.gaps and not dry_run:
        raise typer.Exit(DONE_IN_PART)


async def _is_confirmed() -> bool:
    """Ask without blocking the event loop, so that a signal still deletes the restored copy."""
    err.print("Put this back? [y/N] ", end="")
    loop, ready, source = asyncio.get_running_loop(), asyncio.Event(), sys.stdin.fileno()
    try:
        loop.add_reader(source, ready.set)
    except PermissionError:
        # A file or /dev/null can't be waited for, and is always ready.
        ready.set()
    try:
        await ready.wait()
    finally:
        loop.remove_reader(source)
    return os.read(source, 1024).strip().lower() in (b"y", b"yes")
