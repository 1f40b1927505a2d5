"""`flightmode staging`: a copy of production for trying things out."""

import asyncio
from contextlib import AbstractContextManager, nullcontext
from typing import Annotated, Any

import typer

from flightmode.cli.cancel_on_signal import run_cancellable
from flightmode.cli.options import AsJson, ConfigPath
from flightmode.cli.output import err, format_size, format_time, out, print_json
from flightmode.cli.progress import make_progress_printer
from flightmode.cli.time_option import parse_at_option
from flightmode.daemon.restores.restore_factories import act_as_postgres_user, build_staging_factory
from flightmode.errors import FlightmodeError
from flightmode.operations.backups.list_and_request import require_backups_configured
from flightmode.operations.backups.parse_time import parse_deadline
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, load_cluster_dir
from flightmode.parts.staging.operations import manage_copies
from flightmode.parts.staging.operations.manage_copies import StagingUpOptions, read_scrub_sql
from flightmode.parts.staging.postgres.build_copy import StagingContentOptions

staging = typer.Typer(name="staging", help="Manage staging copies of the production database.", no_args_is_help=True)


On = Annotated[str, typer.Option("--on", metavar="NODE", help="The database node that holds the copy.")]
Scrub = Annotated[
    str | None,
    typer.Option(
        "--scrub",
        metavar="FILE",
        help="SQL that runs before anybody may connect. If it fails, the copy is deleted. "
        "It must change each table that has rows, or name it in a line `-- keep: DATABASE.SCHEMA.TABLE`. "
        "Databases that it does not connect to are left out. Use - for standard input.",
    ),
]
KeepRealData = Annotated[
    bool,
    typer.Option(
        "--keep-real-data",
        help="Allow production's rows in all tables that --scrub does not change, or in a copy without --scrub.",
    ),
]
ChecksTables = Annotated[bool, typer.Option("--no-keep-real-data", hidden=True)]
"""The default.  A node that can't check the tables refuses this option, and so makes no copy."""
Roles = Annotated[
    list[str] | None,
    typer.Option(
        "--role",
        metavar="ROLE",
        help="A role that gets the copy's password, besides `app` and the owners of databases. May be repeated.",
    ),
]


@staging.callback()
def _staging_group() -> None:
    """A copy of production for trying things out.

    It is made from the backups, runs on a database node at low priority, and can't touch the
    cluster.
    """


@staging.command()
def up(
    on: On,
    at: Annotated[
        str | None, typer.Option("--at", metavar="TIME", help="As in `flightmode restore`. Default: newest.")
    ] = None,
    scrub: Scrub = None,
    keep_real_data: KeepRealData = False,
    _checks_tables: ChecksTables = False,
    database: Annotated[
        str | None, typer.Option("--database", help="The database for --scrub, if there are several.")
    ] = None,
    role: Roles = None,
    lasts: Annotated[
        str, typer.Option("--for", metavar="TIME", help='When to delete it: "12h", "3d" or a date.')
    ] = "3d",
    port: Annotated[
        int | None,
        typer.Option(metavar="N", min=1, max=65535, help="The copy's port. Default: PostgreSQL's port plus 1."),
    ] = None,
    proxy_port: Annotated[
        int | None,
        typer.Option(
            "--proxy-port", metavar="N", min=1, max=65535, help="The port of its proxy. Default: `proxy.port` plus 1."
        ),
    ] = None,
    config: ConfigPath = DEFAULT_CONFIG,
    json: AsJson = False,
) -> None:
    """Create a staging copy from the backups, and print its connection details.

    Any client that may reach the cluster's database may reach the copy, over TLS and with a separate password. The
    copy archives no WAL, follows no primary, and has none of production's passwords. It runs as a separate system
    user, and needs free space of 1.2 times the database's size. Its own proxy pools connections as in production.
    """
    cluster_dir = load_cluster_dir(config)
    require_backups_configured(cluster_dir)
    until_s = parse_deadline(lasts)
    requests = StagingContentOptions(read_scrub_sql(scrub), database, tuple(role or ()), keep_real_data)
    order = StagingUpOptions(until_s, parse_at_option(at, cluster_dir), requests, port, proxy_port)
    report = make_progress_printer(json=json, words=err)
    report(f"{on} is making the copy")
    making = manage_copies.create_copy_on_node(
        cluster_dir, on, order, build_staging_factory(cluster_dir, report), manage_copies.format_cli_options(order)
    )
    with _drop_privileges(cluster_dir, on):
        found = run_cancellable(making)
    if json:
        print_json(found)
    else:
        _print_database_urls(found, on)


def _print_database_urls(found: dict[str, Any], on: str) -> None:
    """Print each database's URL on standard output, where existing scripts read it."""
    for url in found["urls"]:
        out.print(url)
    pooled = found["pooled_urls"]
    if pooled:
        err.print("through its own proxy, which pools connections as in production:")
    for url in pooled:
        err.print(url)
    for note in found["notes"]:
        err.print(f"note: {note}")
    err.print(f"it will be deleted on {format_time(found['until_wall_s'])}: flightmode staging down --on {on}")


@staging.command("list")
def listed(
    on: Annotated[str | None, typer.Option("--on", metavar="NODE", help="Ask only this node.")] = None,
    config: ConfigPath = DEFAULT_CONFIG,
    json: AsJson = False,
) -> None:
    """List the staging copies."""
    cluster_dir = load_cluster_dir(config)
    build_manager = build_staging_factory(cluster_dir, make_progress_printer(json=json, words=err))
    found = asyncio.run(manage_copies.list_copies(cluster_dir, on, build_manager))
    silent = {name: each for name, each in found.items() if isinstance(each, FlightmodeError)}
    there = {name: each for name, each in found.items() if isinstance(each, dict)}
    if json:
        print_json({"copies": there, "silent": {name: str(each) for name, each in silent.items()}})
        return
    for name, each in there.items():
        out.print(f"{name}: {_describe_copy(each, cluster_dir.config.postgres.staging_user)}")
    for name, failure in silent.items():
        err.print(f"can't query {name}: {failure.message}")
    if not there and not silent:
        out.print("there are no copies")


def _describe_copy(copy: dict[str, Any], user: str) -> str:
    if not copy["open"]:
        return "a copy is being made"
    if copy["user"] != user:
        why = "an older version made it" if not copy["user"] else f"it is not {user}'s"
        until = format_time(copy["until_wall_s"])
        return f"stopped, because {why}: delete it and make a new one; deleted on {until}"
    moment_s = copy["moment_wall_s"] or copy["made_wall_s"]
    about = f"{format_size(copy['database_bytes'])} of {format_time(moment_s)}, at port {copy['port']}"
    if copy["proxy_port"]:
        about += f", with its proxy at {copy['proxy_port']}"
    return f"{about}; deleted on {format_time(copy['until_wall_s'])}"


@staging.command()
def down(on: On, config: ConfigPath = DEFAULT_CONFIG, json: AsJson = False) -> None:
    """Delete the copy on that node now."""
    cluster_dir = load_cluster_dir(config)
    with _drop_privileges(cluster_dir, on):
        gone = asyncio.run(
            manage_copies.delete_copy_on_node(
                cluster_dir, on, build_staging_factory(cluster_dir, make_progress_printer(json=json, words=err))
            )
        )
    if json:
        print_json({"deleted": gone})
    else:
        out.print("the copy is deleted" if gone else f"there is no copy on {on}")


def _drop_privileges(cluster_dir: ClusterDir, on: str) -> AbstractContextManager[None]:
    """For another machine, the command that runs there does this."""
    manage_copies.check_node_eligible(cluster_dir, on)
    return act_as_postgres_user(cluster_dir) if manage_copies.is_local_node(cluster_dir, on) else nullcontext()
