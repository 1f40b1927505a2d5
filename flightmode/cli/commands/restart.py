"""`flightmode restart`, `reload`, `reinit`: act on the PostgreSQL of one node, or restart the application."""

import asyncio
import time
from typing import Annotated

import typer

from flightmode.cli.cancel_on_signal import run_cancellable
from flightmode.cli.cluster_request_helpers import submit_and_print
from flightmode.cli.commands.switchover import Wait
from flightmode.cli.options import AsJson, ConfigPath, DropCommits, TlsDirectory
from flightmode.cli.output import err, out, print_json
from flightmode.cli.progress import make_progress_printer
from flightmode.errors import NotConfirmed, RequestWrong
from flightmode.model.app.releases import ALL_PROCESSES, WEB_SERVER
from flightmode.model.cluster.member import NodeKind
from flightmode.model.monitoring.status import Status
from flightmode.operations.clients.api import fetch_freshest_status
from flightmode.operations.clients.submit_and_await_request import OperatorRequest, await_all_requests, operator_client
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, load_cluster_dir
from flightmode.operations.nodes.only_copy_check import check_data_dispensable

Node = Annotated[str, typer.Argument(help="The database node.", metavar="NODE")]


def restart(
    node: Annotated[str | None, typer.Argument(help="The database node.", metavar="[NODE]")] = None,
    app: Annotated[bool, typer.Option("--app", help="Restart your application and its workers.")] = False,
    worker: Annotated[str | None, typer.Option(metavar="NAME", help="Restart one worker.")] = None,
    config: ConfigPath = DEFAULT_CONFIG,
    tls: TlsDirectory = None,
    wait: Wait = 300,
    json: AsJson = False,
) -> None:
    """Restart your application, one worker, or PostgreSQL on a node.

    The cluster restarts the application on one machine at a time, and stops at one that does not recover. A web server
    is drained first, and workers finish their tasks.

    On the primary, writes stop while PostgreSQL restarts. To avoid that, restart the standby, run
    `flightmode switchover`, then restart the old primary.
    """
    if (node is not None) == (app or worker is not None):
        text = "name one thing to restart: --app, --worker NAME, or a database node for its PostgreSQL"
        raise RequestWrong(text, hint="flightmode restart --help")
    if node is not None:
        _request_for_each_node(load_cluster_dir(config), tls, "/restart", (node,), wait, json=json)
    elif tls is not None:
        raise RequestWrong("--tls applies only to a node's PostgreSQL", hint="flightmode restart --help")
    else:
        _restart_application(load_cluster_dir(config), worker, json=json)


def _restart_application(cluster_dir: ClusterDir, worker: str | None, *, json: bool) -> None:
    # Imported here, because the other verbs start faster without them.
    from flightmode.parts.app.deploy.orders.commands import OwnerOrders
    from flightmode.parts.app.deploy.over_ssh import Deployer

    app = cluster_dir.config.app
    if not app.command:
        raise RequestWrong(f"{cluster_dir.path} has no [app] with a command", hint="flightmode restart --help")
    if worker is not None and worker not in app.workers:
        known = f"choose from: {', '.join(app.workers)}" if app.workers else "[app.workers] has none"
        raise RequestWrong(f"there is no worker {worker!r}; {known}", hint="flightmode restart --help")
    processes = [WEB_SERVER, *(f"worker-{name}" for name in app.workers)] if worker is None else [f"worker-{worker}"]
    began_s = time.monotonic()
    orders = OwnerOrders(Deployer(cluster_dir, make_progress_printer(json=json, words=err)))
    machines = run_cancellable(orders.restart(ALL_PROCESSES if len(processes) > 1 else processes[0]))
    took_s = time.monotonic() - began_s
    if json:
        print_json({"processes": processes, "restarted": list(machines), "took_s": round(took_s, 1)})
    else:
        what = "the application" if worker is None else f"the worker {worker}"
        out.print(f"{what} has restarted on {' and '.join(machines)}; this took {took_s:.0f} s")


def reload(
    node: Annotated[str | None, typer.Argument(help="The database node. Default: all.", metavar="[NODE]")] = None,
    config: ConfigPath = DEFAULT_CONFIG,
    tls: TlsDirectory = None,
    wait: Wait = 60,
    json: AsJson = False,
) -> None:
    """Reload PostgreSQL's settings and access rules from the node's flightmode.toml.

    No client is disconnected. If other changes in the file need a restart of the agent, the command
    says so.
    """
    cluster_dir = load_cluster_dir(config)
    nodes = _database_nodes(cluster_dir) if node is None else (node,)
    _request_for_each_node(cluster_dir, tls, "/reload", nodes, wait, json=json)


def reinit(
    node: Node,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    config: ConfigPath = DEFAULT_CONFIG,
    tls: TlsDirectory = None,
    wait: Wait = 3600,
    json: AsJson = False,
    drop_commits: DropCommits = False,
) -> None:
    """Rebuild a standby from a fresh copy of the primary.

    Use it if the standby's data is damaged or too far behind. The old directory is kept next to the new one. If the
    primary has all its commits, it is deleted after 7 days, or immediately if the copy needs the space. The node
    can't be promoted until the copy is complete. The command first reports whether commits would be lost.
    """
    cluster_dir = load_cluster_dir(config)
    name = cluster_dir.require_node(node)

    async def fetch_status() -> Status:
        async with operator_client(cluster_dir, cluster_dir.find_operator_cert(tls, None)) as cluster:
            return (await fetch_freshest_status(cluster)).status

    loss = check_data_dispensable(asyncio.run(fetch_status()), name, drop_commits=drop_commits, is_leaving=False)
    err.print(loss, markup=False)
    if not yes and not typer.confirm(f"Copy all data to {name} again?", err=True):
        raise NotConfirmed("you have not confirmed it", changed_nothing=True)
    more = {"drop_commits": True} if drop_commits else {}
    _request_for_each_node(cluster_dir, tls, "/reinit", (name,), wait, json=json, **more)


def _database_nodes(cluster_dir: ClusterDir) -> tuple[str, ...]:
    nodes = cluster_dir.config.nodes.items()
    return tuple(name for name, each in nodes if each.kind is NodeKind.DATABASE)


def _request_for_each_node(
    cluster_dir: ClusterDir,
    tls: TlsDirectory,
    path: str,
    nodes: tuple[str, ...],
    wait: float,
    *,
    json: bool,
    **more: bool,
) -> None:
    async def go() -> None:
        async with operator_client(cluster_dir, cluster_dir.find_operator_cert(tls, None)) as cluster:
            requests = [OperatorRequest(path, {"node": cluster_dir.require_node(name), **more}, wait) for name in nodes]
            await await_all_requests(submit_and_print(cluster, each, json=json) for each in requests)

    asyncio.run(go())
