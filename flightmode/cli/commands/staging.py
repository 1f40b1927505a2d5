"""`flightmode staging`: a copy of production for trying things out."""

import asyncio
from contextlib import AbstractContextManager, nullcontext
from typing import Annotated, Any

import typer

from flightmode.cli.options import AsJson, ConfigPath
from flightmode.cli.progress import reporter
from flightmode.cli.show import as_json, err, out, size, when
from flightmode.cli.signals import run_cancellable
from flightmode.cli.times import moment_of
from flightmode.daemon.restore import copies_on, limit_to_postgres
from flightmode.errors import FlightmodeError
from flightmode.operations.backups.backup import check_configured
from flightmode.operations.backups.parse_time import ahead
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, place
from flightmode.parts.staging.operations import copy as copies
from flightmode.parts.staging.operations.copy import Order, scrubbing
from flightmode.parts.staging.postgres.copy import Wishes

staging = typer.Typer(
    name="staging", help="A copy of production for trying things out.", no_args_is_help=True
)

_UNSAFE = "its copy has production's system user, and its scrub was not checked"

On = Annotated[
    str, typer.Option("--on", metavar="NODE", help="The database node that holds the copy.")
]
Scrub = Annotated[
    str | None,
    typer.Option(
        "--scrub",
        metavar="FILE",
        help="SQL that runs before anybody may connect. If it fails, the copy is deleted. "
        "Databases that it does not connect to are left out. Use - for standard input.",
    ),
]
Roles = Annotated[
    list[str] | None,
    typer.Option(
        "--role",
        metavar="ROLE",
        help="A role that gets the copy's password, besides `app` and the owners of databases. "
        "May be repeated.",
    ),
]


@staging.callback()
def _staging() -> None:
    """A copy of production for trying things out.

    It is made from the backups, runs on a database node at low priority, and can't touch the
    cluster.
    """


@staging.command()
def up(
    on: On,
    at: Annotated[
        str | None,
        typer.Option("--at", metavar="TIME", help="As in `flightmode restore`. Default: newest."),
    ] = None,
    scrub: Scrub = None,
    database: Annotated[
        str | None,
        typer.Option("--database", help="The database for --scrub, if there are several."),
    ] = None,
    role: Roles = None,
    lasts: Annotated[
        str,
        typer.Option("--for", metavar="TIME", help='When to delete it: "12h", "3d" or a date.'),
    ] = "3d",
    port: Annotated[
        int | None,
        typer.Option(
            metavar="N",
            min=1,
            max=65535,
            help="The copy's port. Default: PostgreSQL's port plus 1.",
        ),
    ] = None,
    proxy_port: Annotated[
        int | None,
        typer.Option(
            "--proxy-port",
            metavar="N",
            min=1,
            max=65535,
            help="The port of its proxy. Default: `proxy.port` plus 1.",
        ),
    ] = None,
    config: ConfigPath = DEFAULT_CONFIG,
    json: AsJson = False,
) -> None:
    """Make a copy of production from the backups, and print how to connect to it.

    Any client that may reach the cluster's database may reach the copy, over TLS and with a
    separate password. The copy archives no WAL, follows no primary, and has none of production's
    passwords. It runs as a system user of its own. It needs free space of 1.2 times the
    database's size. Its own proxy pools connections as in production.
    """
    here = place(config)
    check_configured(here)
    until_s = ahead(lasts)
    wishes = Wishes(scrubbing(scrub), database, tuple(role or ()))
    order = Order(until_s, moment_of(at, here), wishes, port, proxy_port)
    report = reporter(json=json, words=err)
    report(f"{on} is making the copy")
    making = copies.up(here, on, order, copies_on(here, report), copies.typed(order))
    with _limit_rights(here, on):
        found = run_cancellable(making)
    if json:
        as_json(found)
    else:
        _show(found, on)


def _show(found: dict[str, Any], on: str) -> None:
    """Print each database's URL on standard output, where existing scripts read it."""
    for url in found["urls"]:
        out.print(url)
    # An older node makes copies without a proxy.
    pooled = found.get("pooled_urls", [])
    if pooled:
        err.print("through its own proxy, which pools connections as in production:")
    for url in pooled:
        err.print(url)
    for note in found.get("notes", [f"{on} has an older version: {_UNSAFE}"]):
        err.print(f"note: {note}")
    err.print(
        f"it will be deleted on {when(found['until_wall_s'])}: flightmode staging down --on {on}"
    )


@staging.command("list")
def listed(
    on: Annotated[
        str | None, typer.Option("--on", metavar="NODE", help="Ask only this node.")
    ] = None,
    config: ConfigPath = DEFAULT_CONFIG,
    json: AsJson = False,
) -> None:
    """List the staging copies."""
    here = place(config)
    hands = copies_on(here, reporter(json=json, words=err))
    found = asyncio.run(copies.listed(here, on, hands))
    silent = {name: each for name, each in found.items() if isinstance(each, FlightmodeError)}
    there = {name: each for name, each in found.items() if isinstance(each, dict)}
    if json:
        as_json({"copies": there, "silent": {name: str(each) for name, each in silent.items()}})
        return
    for name, each in there.items():
        out.print(f"{name}: {_told(each, here.config.postgres.staging_user)}")
    for name, failure in silent.items():
        err.print(f"can't query {name}: {failure.message}")
    if not there and not silent:
        out.print("there are no copies")


def _told(copy: dict[str, Any], user: str) -> str:
    if not copy["open"]:
        return "a copy is being made"
    # An older node reports no user, and still runs its copy.
    if copy.get("user", user) != user:
        why = "an older version made it" if not copy["user"] else f"it is not {user}'s"
        until = when(copy["until_wall_s"])
        return f"stopped, because {why}: delete it and make a new one; deleted on {until}"
    moment_s = copy["moment_wall_s"] or copy["made_wall_s"]
    about = f"{size(copy['database_bytes'])} of {when(moment_s)}, at port {copy['port']}"
    if copy.get("proxy_port"):
        about += f", with its proxy at {copy['proxy_port']}"
    return f"{about}; deleted on {when(copy['until_wall_s'])}"


@staging.command()
def down(on: On, config: ConfigPath = DEFAULT_CONFIG, json: AsJson = False) -> None:
    """Delete the copy on that node now."""
    here = place(config)
    with _limit_rights(here, on):
        gone = asyncio.run(copies.down(here, on, copies_on(here, reporter(json=json, words=err))))
    if json:
        as_json({"deleted": gone})
    else:
        out.print("the copy is deleted" if gone else f"there is no copy on {on}")


def _limit_rights(here: ClusterDir, on: str) -> AbstractContextManager[None]:
    """For another machine, the command that runs there does this."""
    copies.check_machine(here, on)
    return limit_to_postgres(here) if copies.is_here(here, on) else nullcontext()
