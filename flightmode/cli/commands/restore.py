"""`flightmode restore`: get back the data of an earlier moment."""

import shlex
from dataclasses import asdict, replace
from pathlib import Path
from typing import Annotated

import typer

from flightmode.backups.restore import CompletedRestore
from flightmode.backups.rules.time_parsing import format_full_time
from flightmode.cli.cancel_on_signal import run_cancellable
from flightmode.cli.cluster_request_helpers import confirm_cluster_name
from flightmode.cli.exit_status import DONE_IN_PART
from flightmode.cli.operator_machine import find_operator_machine, format_node_command, node_json
from flightmode.cli.options import AsJson, BackupsOf, ConfigPath, NodeName
from flightmode.cli.output import err, out, print_json
from flightmode.cli.progress import make_progress_printer
from flightmode.cli.restored_tables_report import show_tables, tables_json
from flightmode.cli.run_on_node import NodeCommand, run_on_node
from flightmode.cli.time_option import parse_at_option
from flightmode.daemon.restores.in_place_restore_factory import restore_cluster_in_place
from flightmode.daemon.restores.restore_factories import (
    act_as_postgres_user,
    build_backup_chooser,
    build_locked_restore,
    is_operator_machine,
    list_restored_copies,
    local_node_name,
    restore_node,
)
from flightmode.errors import DataDirNotEmpty, PostgresError
from flightmode.operations.backups.choose_restore_node import NodeNeed
from flightmode.operations.backups.list_and_request import require_backups_configured
from flightmode.operations.backups.parse_time import local_zone
from flightmode.operations.backups.restore_beside_cluster import NodeRestore, RestoreTarget
from flightmode.operations.backups.restore_in_place import validate_in_place_options
from flightmode.operations.backups.restore_into_empty_node import RestoredDatabase
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, load_cluster_dir
from flightmode.postgres.restore.scratch_server import ScratchServer
from flightmode.shell_template import sh

At = Annotated[
    str | None,
    typer.Option(
        "--at",
        metavar="TIME",
        help='"2026-12-21 14:03", "14:03" or "5 minutes ago", in this machine\'s time zone; or "before the last '
        'switchover". Default: the latest recoverable time.',
    ),
]
Tables = Annotated[
    list[str] | None, typer.Option("--table", metavar="NAME", help="Restore this table; may be repeated.")
]
Schema = Annotated[str | None, typer.Option("--into", metavar="SCHEMA", help="Put the rows of --table in this schema.")]
Database = Annotated[str | None, typer.Option("--database", help="The database of --table, if it is ambiguous.")]
DropsCommits = Annotated[
    bool,
    typer.Option("--drop-commits", help="Proceed without commits that the backups lack and that can't be recovered."),
]


def restore(
    at: At = None,
    table: Tables = None,
    into: Schema = None,
    database: Database = None,
    remove: Annotated[bool, typer.Option("--remove", help="Delete the copy from an earlier restore.")] = False,
    first: Annotated[bool, typer.Option("--as-database", help="Restore into this node, which has no data.")] = False,
    in_place: Annotated[bool, typer.Option("--in-place", help="Roll the whole cluster back to --at.")] = False,
    yes: Annotated[bool, typer.Option("--yes", help="With --in-place: do not ask for the cluster's name.")] = False,
    drop_commits: DropsCommits = False,
    backups_of: BackupsOf = None,
    config: ConfigPath = DEFAULT_CONFIG,
    node: NodeName = None,
    json: AsJson = False,
) -> None:
    """Perform a point-in-time recovery beside the running cluster.

    The data is restored into a separate PostgreSQL instance on the primary, or on --node, which needs space for a
    second copy. Connect to it with the printed command; only --remove deletes it.

    With --table, that table and its dependent objects are restored into the cluster under their own names, and the
    copy is deleted. Objects that can't be restored are listed with the SQL that creates them. With --into, only the
    rows are restored, into another schema. If the connection drops, the node continues; repeat the command to see
    the result. Ctrl-C cancels the operation.
    Exit status: 0 done; 3 the tables were restored, but a dependent object is missing.
    """
    cluster_dir = load_cluster_dir(config)
    require_backups_configured(cluster_dir)
    if is_operator_machine(cluster_dir):
        options = {"--at": at, "--table": table, "--into": into, "--database": database, "--backups-of": backups_of}
        modes = {"--remove": remove, "--as-database": first, "--in-place": in_place}
        flags = {"--drop-commits": drop_commits, "--yes": yes, "--json": json}
        need = _find_node_need(removes=remove, is_first=first, changes_cluster=in_place or bool(table))
        command = NodeCommand(["restore"], {**modes, **options, **flags}, need, node, "--at", overwrites=in_place)
        run_on_node(cluster_dir, command)
    me = local_node_name(cluster_dir, node, "restore")
    stays = not (table or first or in_place)
    with act_as_postgres_user(cluster_dir):
        doing = build_locked_restore(cluster_dir, me, make_progress_printer(json=json, words=err), stays=stays)
        if remove:
            _remove_copy(*list_restored_copies(cluster_dir, me))
            return
        if stays:
            _make_way_for_copy(*list_restored_copies(cluster_dir, me), config, node)
        wall_s = parse_at_option(at, cluster_dir)
        choosing = build_backup_chooser(cluster_dir, me, doing.scratch, doing.report, backups_of)
        doing = replace(doing, accepts_lost_commits=drop_commits)
        if first:
            doing = replace(doing, may_drop_commits=drop_commits or wall_s is not None)
            _print_restored_database(run_cancellable(restore_node(cluster_dir, me, doing, choosing, wall_s)), json=json)
        elif in_place:
            wall_s = validate_in_place_options(wall_s, table)
            choosing.check_in_place_restore(wall_s)
            doing = replace(doing, choose=choosing.choose_own_backups)
            _restore_in_place(cluster_dir, me, doing, wall_s, yes=yes, json=json)
        else:
            doing = replace(doing, choose=choosing.choose_backups)
            _restore_beside_cluster(doing, RestoreTarget(wall_s, tuple(table or ()), database, into), json=json)
        if stays and not json:
            _print_how_to_use_copy(doing.scratch, config, node)


def _find_node_need(*, removes: bool, is_first: bool, changes_cluster: bool) -> NodeNeed:
    if removes:
        return NodeNeed.COPY
    if is_first:
        return NodeNeed.LEADER
    return NodeNeed.PRIMARY if changes_cluster else NodeNeed.ANY


def _make_way_for_copy(kept: ScratchServer, temporary: ScratchServer, config: Path, node: str | None) -> None:
    """Delete what a killed command has left.  Raise DataDirNotEmpty for a finished copy: somebody may be using it."""
    if kept.has_finished_copy():
        text = f"the copy from an earlier restore is still in {kept.room}: delete it first"
        raise DataDirNotEmpty(text, hint=_format_remove_command(config, node))
    run_cancellable(temporary.remove())


def _remove_copy(*copies: ScratchServer) -> None:
    """Delete the copy and what a killed command has left, and see that it is gone: it has customers' data."""
    existing = [scratch for scratch in copies if scratch.room.exists()]
    for scratch in existing:
        run_cancellable(scratch.remove())
        if scratch.room.exists():
            text = f"a part of the restored copy in {scratch.room} could not be deleted"
            raise PostgresError(text, hint=sh(t"sudo rm -r {scratch.room}"))
        err.print(f"deleted the restored copy in {scratch.room}")
    if not existing:
        err.print("this node has no restored copy")


def _restore_beside_cluster(doing: NodeRestore, wanted: RestoreTarget, *, json: bool) -> None:
    """Restore beside the cluster, and say what came back."""
    found = list[CompletedRestore]()
    taken = run_cancellable(doing.restore_tables(wanted, found.append))
    (restored,) = found
    if json:
        psql = None if wanted.tables else _list_psql_words(doing.scratch)
        print_json({**_restore_times_json(wanted.wall_s, restored), "psql": psql, **tables_json(taken), **node_json()})
    else:
        _print_restored_time(restored)
        show_tables(taken)
    if any(each.missing_descriptions for each in taken):
        raise typer.Exit(DONE_IN_PART)


def _restore_times_json(wall_s: float | None, restored: CompletedRestore) -> dict[str, float | None]:
    return {"wall_s": wall_s, "restored_wall_s": restored.wall_s, "used_witness": restored.used_witness}


def _print_restored_time(restored: CompletedRestore) -> None:
    """Print it on standard error: scripts read the other lines."""
    at = format_full_time(restored.wall_s, local_zone())
    if restored.last_commit_wall_s is None:
        err.print(f"restored the backup of {at}: nothing was committed between it and that moment")
    else:
        source = ", from the backups and the witness" if restored.used_witness else ""
        err.print(f"restored everything up to the commit at {at}{source}")


def _print_restored_database(made: RestoredDatabase, *, json: bool) -> None:
    if json:
        print_json({**asdict(made), **node_json()})
        return
    for line in made.describe(local_zone()):
        out.print(line)


def _restore_in_place(
    cluster_dir: ClusterDir, me: str, doing: NodeRestore, wall_s: float, *, yes: bool, json: bool
) -> None:
    """Explain the in-place restore, ask for confirmation, run it, and say where the old data is."""
    err.print(
        "All nodes go back to that moment. The cluster loses all later writes, including those "
        "made during the restore. They are kept in a directory next to the restored data."
    )
    if not yes:
        confirm_cluster_name(cluster_dir.config.cluster.name)
    restored, kept = run_cancellable(restore_cluster_in_place(cluster_dir, me, doing, wall_s, doing.report))
    if json:
        print_json(
            {**_restore_times_json(wall_s, restored), "psql": None, "tables": [], "kept": str(kept), **node_json()}
        )
        return
    _print_restored_time(restored)
    out.print(f"{me} serves the data of that moment; the other nodes are copying it")
    out.print(f"the previous data is kept in {kept}")
    out.print(f"when you no longer need it: {format_node_command(sh(t'rm -r {kept}'))}")


def _format_psql_command(scratch: ScratchServer) -> str:
    return format_node_command(shlex.join(scratch.psql_command()), terminal=True)


def _list_psql_words(scratch: ScratchServer) -> list[str]:
    return shlex.split(_format_psql_command(scratch))


def _format_remove_command(config: Path, node: str | None) -> str:
    if (operator := find_operator_machine()) is not None:
        config = Path(operator.config or DEFAULT_CONFIG)
    options = ["--node", node] if node else []
    options += ["--config", str(config)] if config != DEFAULT_CONFIG else []
    return shlex.join(["flightmode", "restore", "--remove", *options])


def _print_how_to_use_copy(scratch: ScratchServer, config: Path, node: str | None) -> None:
    out.print(f"connect to it: {_format_psql_command(scratch)}", soft_wrap=True)
    out.print(f"then delete it: {_format_remove_command(config, node)}")
