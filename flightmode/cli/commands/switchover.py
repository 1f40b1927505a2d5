"""`flightmode switchover`: let another node lead, without loss."""

import asyncio
import sys
from typing import Annotated

import typer

from flightmode.cli.cluster_request_helpers import submit_and_print
from flightmode.cli.options import AsJson, ConfigPath, TlsDirectory
from flightmode.cli.output import err
from flightmode.errors import InterfaceError, NotConfirmed
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, load_cluster_dir
from flightmode.operations.switchover import USUAL_S, build_switchover_request, fetch_switchover_losses

Wait = Annotated[
    float, typer.Option("--wait", metavar="SECONDS", help="Seconds to wait for the result; 0: don't wait.", min=0)
]


def switchover(
    to: Annotated[
        str | None, typer.Option("--to", help="The node to promote. Default: the synchronous standby.")
    ] = None,
    yes: Annotated[bool, typer.Option("--yes", help="Switch over even if a logical replication slot is lost.")] = False,
    config: ConfigPath = DEFAULT_CONFIG,
    tls: TlsDirectory = None,
    wait: Wait = USUAL_S,
    json: AsJson = False,
) -> None:
    """Make the standby the primary. No commit is lost; writes pause briefly.

    Use it before you work on the primary's machine. Then wait until `flightmode status` says that the next failure
    costs nothing, because for a few seconds new commits are on one disk only.

    Before writes pause, PostgreSQL writes a checkpoint and the standby catches up. This can take minutes after many
    changes or over a slow link: then add --wait 600. If a step fails, the old primary continues, and the command
    names the step. Logical replication consumers continue on the new primary if it has their slots. If it lacks
    one, the command asks for confirmation. In a script or with --json, it then refuses without --yes.
    """
    cluster_dir = load_cluster_dir(config)
    target = None if to is None else cluster_dir.require_node(to)

    async def go() -> None:
        async with operator_client(cluster_dir, cluster_dir.find_operator_cert(tls, None)) as cluster:
            request, leads_next = await build_switchover_request(cluster, target, wait)
            await _confirm_losses(cluster, leads_next, yes=yes, json=json)
            await submit_and_print(cluster, request, json=json)

    asyncio.run(go())


async def _confirm_losses(cluster: ClusterClient, target: str | None, *, yes: bool, json: bool) -> None:
    """Name what the next primary would lack.  Raises NotConfirmed unless the user accepts the loss of each slot."""
    try:
        losses = await fetch_switchover_losses(cluster, target)
    except InterfaceError as failure:
        if not yes:
            raise
        err.print(f"It is unknown whether a logical slot will be lost: {failure.message}", markup=False)
        return
    if losses.unlogged and not json:
        err.print(f"Unlogged tables will be empty in {', '.join(losses.unlogged)}.", markup=False)
    if not losses.slots:
        return
    if not yes and (json or not sys.stdin.isatty()):
        text = "\n  ".join((*losses.slots, "To switch over anyway, add --yes"))
        raise NotConfirmed(text, hint="flightmode switchover --help", changed_nothing=True)
    if not json:
        err.print("\n".join(losses.slots), markup=False)
    if not yes and not typer.confirm("Switch over anyway?", err=True):
        raise NotConfirmed("you have not confirmed it", hint="flightmode switchover --help", changed_nothing=True)
