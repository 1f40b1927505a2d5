"""`flightmode demo`: simulates the failures that Flightmode survives, on one machine."""

from pathlib import Path
from typing import Annotated

import typer

from flightmode.cli.platform_check import require_binaries
from flightmode.cli.terminal import make_console
from flightmode.demo.lab.sweep import remove_run
from flightmode.demo.run import CLIENTS, LONGEST_S, DemoOptions, newest_postgres_bin_dir, run_demo


def demo(
    keep: Annotated[bool, typer.Option(help="Leave the cluster running, and show how to remove it.")] = False,
    remove: Annotated[str | None, typer.Option(metavar="NAME", help="Remove the kept cluster with this name.")] = None,
    namespaces: Annotated[bool, typer.Option(help="Give each node its own network (needs root).")] = True,
    clients: Annotated[int, typer.Option(min=1, max=200, help="How many clients write.")] = CLIENTS,
    postgres: Annotated[
        Path | None, typer.Option(help="Where initdb and postgres are. Default: Debian's newest version.")
    ] = None,
    longest: Annotated[float, typer.Option(min=1, help="The time limit, in seconds.")] = LONGEST_S,
    typed: Annotated[str, typer.Option(hidden=True, help="The command in hints.")] = "flightmode",
) -> None:
    """Simulate failures in a three-node cluster on this machine, and show what clients saw.

    It takes about two minutes and removes everything at the end. It touches no other cluster.

    Exit status: 0 no acknowledged row was lost, and clients saw no error but 40001; 1 a guarantee
    was broken or a scenario failed; 130 interrupted.
    """
    require_binaries("demo")
    if remove is not None:
        remove_run(remove)
        typer.echo(f"removed: {remove}")
        return
    bin_dir = postgres if postgres is not None else newest_postgres_bin_dir()
    wanted = DemoOptions(bin_dir, clients, longest, keep, namespaces, typed)
    raise typer.Exit(run_demo(wanted, make_console(stderr=False)))
