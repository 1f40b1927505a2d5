"""`flightmode restart`, `reload`, `reinit`: act on the PostgreSQL of one node."""

import asyncio
from typing import Annotated

import typer

from flightmode.cli.cluster_request_helpers import submit_and_print
from flightmode.cli.commands.switchover import Wait
from flightmode.cli.options import AsJson, ConfigPath, DropCommits, TlsDirectory
from flightmode.cli.output import err
from flightmode.errors import NotConfirmed
from flightmode.model.cluster.member import NodeKind
from flightmode.model.monitoring.status import Status
from flightmode.operations.clients.api import fetch_freshest_status
from flightmode.operations.clients.submit_and_await_request import OperatorRequest, await_all_requests, operator_client
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, load_cluster_dir
from flightmode.operations.nodes.only_copy_check import check_data_dispensable

Node = Annotated[str, typer.Argument(help="The database node.", metavar="NODE")]


def restart(
    node: Node, config: ConfigPath = DEFAULT_CONFIG, tls: TlsDirectory = None, wait: Wait = 300, json: AsJson = False
) -> None:
    """Restart PostgreSQL on a node. On the primary, writes stop during the restart.

    To avoid that, restart the standby, run `flightmode switchover`, then restart the old primary.
    """
    _request_for_each_node(load_cluster_dir(config), tls, "/restart", (node,), wait, json=json)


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
