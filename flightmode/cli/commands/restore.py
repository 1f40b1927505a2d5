"""`flightmode restore`: get back the data of an earlier moment."""

import shlex
from collections.abc import Sequence
from dataclasses import asdict, replace
from typing import Annotated

import typer

from flightmode.backup.times import told
from flightmode.cli.exit_status import DONE_IN_PART
from flightmode.cli.options import AsJson, BackupsOf, ConfigPath, NodeName
from flightmode.cli.progress import reporter
from flightmode.cli.requests import confirm
from flightmode.cli.restored_tables import show_tables, tables_json
from flightmode.cli.show import as_json, err, out
from flightmode.cli.signals import run_cancellable
from flightmode.cli.times import moment_of
from flightmode.daemon.restore import (
    choosing_on,
    fill_node,
    limit_to_postgres,
    restoring_on,
    this_machine,
)
from flightmode.daemon.restore_in_place import go_back
from flightmode.errors import typed
from flightmode.operations.backups.backup import check_configured
from flightmode.operations.backups.parse_time import my_zone
from flightmode.operations.backups.restore import Restoring, Wanted
from flightmode.operations.backups.restore_as_database import NewDatabase
from flightmode.operations.backups.restore_in_place import whole_at
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, place
from flightmode.postgres.restore.outcome import Outcome
from flightmode.postgres.restore.server import Scratch
from flightmode.steward.backups.recover import Restored

At = Annotated[
    str | None,
    typer.Option(
        "--at",
        metavar="TIME",
        help='"2026-12-21 14:03", "14:03" or "5 minutes ago", in your time zone; or "before the '
        'last switchover". Default: the newest moment.',
    ),
]
Tables = Annotated[
    list[str] | None,
    typer.Option("--table", metavar="NAME", help="Restore this table; may be repeated."),
]
Schema = Annotated[
    str | None,
    typer.Option("--into", metavar="SCHEMA", help="Put the rows of --table in this schema."),
]
Database = Annotated[
    str | None, typer.Option("--database", help="The database of --table, if it is ambiguous.")
]


def restore(
    at: At = None,
    table: Tables = None,
    into: Schema = None,
    database: Database = None,
    remove: Annotated[
        bool, typer.Option("--remove", help="Delete the copy from an earlier restore.")
    ] = False,
    first: Annotated[
        bool, typer.Option("--as-database", help="Restore into this node, which has no data.")
    ] = False,
    in_place: Annotated[
        bool, typer.Option("--in-place", help="Roll the whole cluster back to --at.")
    ] = False,
    yes: Annotated[
        bool, typer.Option("--yes", help="With --in-place: do not ask for the cluster's name.")
    ] = False,
    backups_of: BackupsOf = None,
    config: ConfigPath = DEFAULT_CONFIG,
    node: NodeName = None,
    json: AsJson = False,
) -> None:
    """Restore the data of an earlier moment next to the cluster, which keeps running.

    Run it on a database node with space for a second copy. The copy runs in a separate PostgreSQL
    on this machine. Connect to it with the printed command; --remove deletes it.
    With --table, that table is restored into the cluster under its own name, with what belongs to
    it, and the copy is deleted. What can't come back is printed with the SQL that adds it.
    With --into, only its rows go into another schema, next to the current table.
    Run --table on the primary's machine.
    Exit status: 0 done; 3 the tables are back, but something that belongs to them is missing.
    """
    here = place(config)
    check_configured(here)
    me = this_machine(here, node, "restore")
    with limit_to_postgres(here):
        doing = restoring_on(here, me, reporter(json=json, words=err))
        if remove:
            run_cancellable(doing.scratch.remove())
            return
        wall_s = moment_of(at, here)
        choosing = choosing_on(here, me, doing.scratch, doing.report, backups_of)
        if first:
            _show_database(run_cancellable(fill_node(here, me, doing, choosing, wall_s)), json=json)
            return
        if in_place:
            wall_s = whole_at(wall_s, table)
            choosing.check_in_place(wall_s)
            _go_back(here, me, replace(doing, elsewhere=None), wall_s, yes=yes, json=json)
            return
        doing = replace(doing, elsewhere=choosing.elsewhere)
        _beside(doing, Wanted(wall_s, tuple(table or ()), database, into), json=json)


def _beside(doing: Restoring, wanted: Wanted, *, json: bool) -> None:
    """Restore beside the cluster, and say what came back."""
    found = list[Restored]()
    taken = run_cancellable(doing.bring_back(wanted, found.append))
    (restored,) = found
    if json:
        psql = None if wanted.tables else doing.scratch.psql()
        as_json({**_moments(wanted.wall_s, restored), "psql": psql, **tables_json(taken)})
    else:
        _show_moment(restored)
        _show(taken, doing.scratch)
    if any(each.gaps for each in taken):
        raise typer.Exit(DONE_IN_PART)


def _moments(wall_s: float | None, restored: Restored) -> dict[str, float | None]:
    return {"wall_s": wall_s, "restored_wall_s": restored.wall_s}


def _show_moment(restored: Restored) -> None:
    """Print it on standard error: scripts read the other lines."""
    at = told(restored.wall_s, my_zone())
    if restored.last_commit_wall_s is None:
        err.print(f"restored the backup of {at}: nothing was committed between it and that moment")
    else:
        err.print(f"restored everything up to the commit at {at}")


def _show_database(made: NewDatabase, *, json: bool) -> None:
    if json:
        as_json(asdict(made))
        return
    for line in made.lines(my_zone()):
        out.print(line)


def _go_back(
    here: ClusterDir, me: str, doing: Restoring, wall_s: float, *, yes: bool, json: bool
) -> None:
    """Explain the in-place restore, ask for confirmation, run it, and say where the old data is."""
    err.print(
        "All nodes go back to that moment. The cluster loses all later writes, including those "
        "made during the restore. They are kept in a directory next to the restored data.",
    )
    if not yes:
        confirm(here.config.cluster.name)
    restored, kept = run_cancellable(go_back(here, me, doing, wall_s, doing.report))
    if json:
        as_json({**_moments(wall_s, restored), "psql": None, "tables": [], "kept": str(kept)})
        return
    _show_moment(restored)
    out.print(f"{me} serves the data of that moment; the other nodes are copying it")
    out.print(f"the previous data is kept in {kept}")
    out.print(f"when you no longer need it: rm -r {typed(kept)}")


def _show(taken: Sequence[Outcome], scratch: Scratch) -> None:
    show_tables(taken)
    if not taken:
        out.print(f"connect to it: {shlex.join(scratch.psql())}")
        out.print("then delete it: flightmode restore --remove")
