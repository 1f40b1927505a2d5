"""`flightmode undo`: take one transaction back."""

import asyncio
import os
import sys
from typing import Annotated

import typer

from flightmode.cli.cancel_on_signal import run_cancellable
from flightmode.cli.exit_status import DONE_IN_PART
from flightmode.cli.options import AsJson, ConfigPath, NodeName
from flightmode.cli.output import err, out, print_json
from flightmode.cli.progress import make_progress_printer
from flightmode.cli.run_on_node import NodeCommand, run_on_node
from flightmode.cli.undo_report import show_outcome, show_plan, undo_json
from flightmode.daemon.factories import postgres_config
from flightmode.daemon.restores.restore_factories import (
    act_as_postgres_user,
    build_locked_restore,
    is_operator_machine,
    local_node_name,
)
from flightmode.errors import NotConfirmed
from flightmode.model.backups.undo_row_states import row_states_to_undo
from flightmode.model.wal.wal_transaction_summary import TransactionId
from flightmode.operations.backups.choose_restore_node import NodeNeed
from flightmode.operations.backups.list_and_request import require_backups_configured
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, load_cluster_dir
from flightmode.parts.undo.operations.undo import UndoOperation, UndoResult

Merge = Annotated[
    bool, typer.Option("--merge", help="Also repair rows in which only other columns were changed since.")
]
Overwrite = Annotated[
    bool, typer.Option("--overwrite", help="Repair all rows, and overwrite later changes that conflict.")
]


def undo(
    transaction: Annotated[str, typer.Argument(metavar="ID", help="From `flightmode changes`.")],
    merge: Merge = False,
    overwrite: Overwrite = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what would be restored.")] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for a confirmation.")] = False,
    config: ConfigPath = DEFAULT_CONFIG,
    node: NodeName = None,
    json: AsJson = False,
) -> None:
    """Revert one transaction: restore changed and deleted rows, and dropped tables, schemas or databases.

    The primary needs space for a second copy of the data. The command shows its plan and asks for confirmation.
    Rows written later are kept. A row that has changed again is listed and skipped, unless you give --merge or
    --overwrite. If the connection drops, the node continues; repeat the command to see the result. Ctrl-C cancels
    the operation.
    Exit status: 0 fully restored; 3 partly restored, and the output lists what is missing.
    """
    wanted, here = TransactionId.parse(transaction), load_cluster_dir(config)
    require_backups_configured(here)
    if is_operator_machine(here):
        options = {"--merge": merge, "--overwrite": overwrite, "--dry-run": dry_run, "--yes": yes, "--json": json}
        command = NodeCommand(["undo", str(wanted)], options, NodeNeed.PRIMARY, node, overwrites=not dry_run)
        run_on_node(here, command)
    me = local_node_name(here, node, "undo")

    async def decide(plan: UndoResult) -> bool:
        asks = plan.has_work and not (yes or dry_run)
        if asks or not json:
            show_plan(err if json else out, plan)
        if asks and not await _ask_confirmation():
            options = (" --merge" if merge else "") + (" --overwrite" if overwrite else "")
            raise NotConfirmed(
                "you have not confirmed it", hint=f"flightmode undo {wanted}{options} --yes", changed_nothing=True
            )
        return not dry_run

    chosen = row_states_to_undo(merge=merge, overwrite=overwrite)
    with act_as_postgres_user(here):
        restoring = build_locked_restore(here, me, make_progress_printer(json=json, words=err))
        undoing = UndoOperation(postgres_config(here.config, me), restoring, chosen, decide)
        done = run_cancellable(undoing.undo(wanted))
    if json:
        print_json(undo_json(done))
    else:
        show_outcome(done)
    if done.unrepaired_items and not dry_run:
        raise typer.Exit(DONE_IN_PART)


async def _ask_confirmation() -> bool:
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
