"""`flightmode status`: the cluster at a glance."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Annotated, Any

import typer
from rich.console import RenderableType
from rich.live import Live
from rich.text import Text

from flightmode.cli.choose_ci_access import choose_ci_access
from flightmode.cli.options import AsJson, ConfigPath, NodeName, TlsDirectory
from flightmode.cli.output import err, out, print_json, render_status
from flightmode.cli.terminal import FoldedRenderable
from flightmode.errors import FlightmodeError, RequestWrong
from flightmode.model.monitoring.status import FullStatus
from flightmode.model.text.printable import escape_unprintable
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.operations.checks.not_green_reasons import are_customers_affected, list_concerns
from flightmode.operations.clients.api import ClusterClient, decode_status, fetch_statuses
from flightmode.operations.clients.choose_best_status import choose_best_status
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.config_file import require_node
from flightmode.operations.local.node_addresses import DEFAULT_CONFIG, QuickConfig
from flightmode.operations.status import fetch_full_status
from flightmode.parts.app.deploy.ci.secret import SECRET_VARIABLE

_EVERY_S = 0.5


def status(
    context: typer.Context,
    config: ConfigPath = DEFAULT_CONFIG,
    node: NodeName = None,
    tls: TlsDirectory = None,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="Keep refreshing until Ctrl-C.")] = False,
    strict: Annotated[bool, typer.Option("--strict", help="Exit 1 unless all is green; for monitoring.")] = False,
    json: AsJson = False,
) -> None:
    """Show the primary, the standbys, and all current problems.

    The command queries all nodes, or only --node, and shows the most recent answer. With FLIGHTMODE_DEPLOY_SECRET
    and no --config, it needs no cluster directory but shows less.
    Exit status: 0 requests are served; 1 requests fail, wait or get the maintenance page, writes are unavailable,
    or the primary is unresponsive; 69 no node answers. With --strict, the status is 1 unless all is green.
    """
    fetch: Callable[[ClusterClient], Awaitable[dict[str, Any]]]
    if (ci := choose_ci_access(context)) is not None:
        if strict:
            text = f"--strict needs the cluster's directory: {SECRET_VARIABLE} can't read all that it checks"
            raise RequestWrong(text, hint="flightmode status")
        client = ci.open_client(None if node is None else require_node(node, ci.contacts))
        fetch = _fetch_agent_status
        err.print(f"Using {SECRET_VARIABLE} for {ci.cluster}. Backups, jobs, limits and updates are not checked.")
    else:
        cluster_dir = QuickConfig(config)
        only = None if node is None else cluster_dir.require_node(node)
        client = operator_client(cluster_dir, cluster_dir.find_operator_cert(tls, node), only)
        fetch = partial(fetch_full_status, cluster_dir)

    async def look() -> bool:
        async with client as cluster:
            if watch:
                return await _watch_status(partial(fetch, cluster), json=json)
            seen = await fetch(cluster)
        if json:
            print_json(seen)
        else:
            out.print(render_status(seen))
        full = decode_status(FullStatus, seen)
        is_closed = full.customers == CustomerVerdict.MAINTENANCE
        return not (are_customers_affected(full) or is_closed) and not (strict and list_concerns(full))

    if not asyncio.run(look()):
        raise typer.Exit(1)


async def _fetch_agent_status(cluster: ClusterClient) -> dict[str, Any]:
    """Return the best answer of /status, without what other routes add."""
    return choose_best_status(await fetch_statuses(cluster)).body


async def _watch_status(fetch: Callable[[], Awaitable[dict[str, Any]]], *, json: bool) -> bool:
    """Refresh the status until interrupted.  If no node answers, show the error and try again."""
    picture: RenderableType
    with Live(console=out, auto_refresh=False) as live:
        while True:
            try:
                seen = await fetch()
            except FlightmodeError as failure:
                seen, picture = (
                    {"error": str(failure)},
                    Text(escape_unprintable(str(failure), keep="\n"), style="red"),
                )
            else:
                picture = render_status(seen)
            if json:
                print_json(seen, one_line=True)
            else:
                live.update(FoldedRenderable(picture), refresh=True)
            await asyncio.sleep(_EVERY_S)
