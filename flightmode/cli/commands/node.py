"""`flightmode node` and `flightmode destroy`: change the cluster's machines, or uninstall."""

import asyncio
from collections.abc import Sequence
from typing import Annotated

import typer

from flightmode.cli.options import AsJson, ConfigPath, DropCommits, DuringFlight, ReindexLater
from flightmode.cli.output import err, out, print_json
from flightmode.cli.progress import make_progress_printer
from flightmode.errors import NotConfirmed, RequestWrong
from flightmode.model.cluster.member import NodeKind
from flightmode.operations.checks.flight_guard import require_no_flight
from flightmode.operations.checks.supported_release import require_supported_release
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, load_cluster_dir
from flightmode.operations.local.unfinished_node_replacements import list_reinstall_records, list_replace_records
from flightmode.operations.nodes.replace import NodeReplacer
from flightmode.operations.nodes.replacement_plan import (
    is_replacement_begun,
    plan_replacement,
    plan_swap_to_witness,
    plan_third_database,
)
from flightmode.operations.nodes.uninstall_cluster import destroy_cluster
from flightmode.operations.rollout.network_access import NETWORK
from flightmode.provision.desired.desired_state import ETC, DesiredHost
from flightmode.provision.rollout.node_replacement_order import NodeExchange
from flightmode.shell_template import sh

WaitWhole = Annotated[float, typer.Option("--wait", help="Seconds to wait for the cluster at each step.")]

node = typer.Typer(name="node", help="Add, remove or replace nodes.", no_args_is_help=True)


@node.callback()
def _node_group() -> None:
    """Add, remove or replace nodes."""


@node.command()
def add(
    node: Annotated[str, typer.Argument(help="A bare host.", metavar="NAME=HOST")],
    config: ConfigPath = DEFAULT_CONFIG,
    wait_s: WaitWhole = 300.0,
    json: AsJson = False,
    during_flight: DuringFlight = False,
    drop_commits: DropCommits = False,
    reindex_later: ReindexLater = False,
) -> None:
    """Add a third database node. It replaces the witness, and takes over its vote.

    A cluster has three nodes, because a quorum of four would still tolerate only one failure. The witness's machine
    leaves the cluster; `node remove` brings a witness back.
    """
    cluster_dir = load_cluster_dir(config)
    asyncio.run(require_no_flight(cluster_dir, during_flight=during_flight))
    asyncio.run(require_supported_release(cluster_dir))
    if is_replacement_begun(cluster_dir, None, node, NodeKind.DATABASE):
        finish(cluster_dir.path, wait_s, json)
        return
    exchange = plan_third_database(cluster_dir, node)
    _run_replacement(
        cluster_dir, exchange, wait_s=wait_s, json=json, drop_commits=drop_commits, reindex_later=reindex_later
    )


@node.command()
def remove(
    name: Annotated[str, typer.Argument(help="The database node to remove.")],
    witness: Annotated[
        str, typer.Option("--witness", help="The bare host that votes in its place.", metavar="NAME=HOST")
    ],
    config: ConfigPath = DEFAULT_CONFIG,
    wait_s: WaitWhole = 300.0,
    json: AsJson = False,
    during_flight: DuringFlight = False,
    drop_commits: DropCommits = False,
) -> None:
    """Replace one of three database nodes with a witness.

    If the node is the primary, a switchover happens first. Its data stays on its disk, under another name.
    """
    cluster_dir = load_cluster_dir(config)
    asyncio.run(require_no_flight(cluster_dir, during_flight=during_flight))
    asyncio.run(require_supported_release(cluster_dir))
    if is_replacement_begun(cluster_dir, name, witness, NodeKind.WITNESS):
        finish(cluster_dir.path, wait_s, json)
        return
    _run_replacement(
        cluster_dir,
        plan_swap_to_witness(cluster_dir, name, witness),
        wait_s=wait_s,
        json=json,
        drop_commits=drop_commits,
    )


@node.command()
def replace(
    name: Annotated[str, typer.Argument(help="The node to replace, dead or alive.")],
    by: Annotated[
        str | None,
        typer.Option("--by", help="The new node. Default: the same node on a new machine.", metavar="NAME=HOST"),
    ] = None,
    force: Annotated[bool, typer.Option("--force", help="Without --by: replace a node that still reports.")] = False,
    config: ConfigPath = DEFAULT_CONFIG,
    wait_s: WaitWhole = 300.0,
    json: AsJson = False,
    during_flight: DuringFlight = False,
    drop_commits: DropCommits = False,
    reindex_later: ReindexLater = False,
) -> None:
    """Replace a node, dead or alive, with a bare host. The cluster keeps serving.

    With --by, another machine takes its place under another name; a primary switches over first. HOST is an IP
    address, USER@ADDRESS:PORT, or an alias of ~/.ssh/config. Without --by, the node must be dead, and its new
    machine must already have the address in flightmode.toml. A node that still reports its state is not replaced.
    Any etcd data on an old disk there is moved aside. The command first reports whether commits would be lost.
    """
    cluster_dir = load_cluster_dir(config)
    asyncio.run(require_no_flight(cluster_dir, during_flight=during_flight))
    asyncio.run(require_supported_release(cluster_dir))
    if by is not None and is_replacement_begun(cluster_dir, name, by, None):
        finish(cluster_dir.path, wait_s, json)
        return
    kind = cluster_dir.config.nodes[cluster_dir.require_node(name)].kind
    if by is None:
        replacing = NodeReplacer(
            cluster_dir.path, wait_s=wait_s, report=make_progress_printer(json=json), reindex_later=reindex_later
        )
        asyncio.run(replacing.reinstall(name, force=force, drop_commits=drop_commits))
    else:
        _run_replacement(
            cluster_dir,
            plan_replacement(cluster_dir, name, by, kind),
            wait_s=wait_s,
            json=json,
            drop_commits=drop_commits,
            reindex_later=reindex_later,
        )


@node.command()
def finish(config: ConfigPath = DEFAULT_CONFIG, wait_s: WaitWhole = 300.0, json: AsJson = False) -> None:
    """Continue an interrupted node replacement. If there is none, do nothing.

    If the leaving node has meanwhile become the primary, another node takes over first. Until one
    can, nothing more is changed.
    """
    path = config
    if list_replace_records(path) or list_reinstall_records(path):
        asyncio.run(require_supported_release(load_cluster_dir(path)))
    elif not json:
        out.print("no node is being replaced")
    asyncio.run(NodeReplacer(path, wait_s=wait_s, report=make_progress_printer(json=json)).finish_pending())


def _run_replacement(
    cluster_dir: ClusterDir,
    exchange: NodeExchange,
    *,
    wait_s: float,
    json: bool,
    drop_commits: bool,
    reindex_later: bool = False,
) -> None:
    replacing = NodeReplacer(
        cluster_dir.path, wait_s=wait_s, report=make_progress_printer(json=json), reindex_later=reindex_later
    )
    asyncio.run(replacing.replace_node(exchange, drop_commits=drop_commits))


def destroy(
    config: ConfigPath = DEFAULT_CONFIG,
    name: Annotated[str | None, typer.Option("--name", help="The cluster's name, to skip the prompt.")] = None,
    without: Annotated[
        list[str] | None, typer.Option("--without", metavar="NAME", help="Skip this dead machine; may be repeated.")
    ] = None,
    lost_directory: Annotated[
        bool,
        typer.Option(
            "--lost-directory",
            help="Skip the check that the cluster is yours, because the directory that it was created with is lost.",
        ),
    ] = False,
    json: AsJson = False,
) -> None:
    """Remove Flightmode from all machines in flightmode.toml. The databases go down.

    The command asks for the cluster's name. Another cluster may have the same name, so each machine
    must also trust the CA next to flightmode.toml (`ca/`).

    The data directories and all their older copies are kept next to where they were; the output
    lists them. Debian's packages stay too. If a machine does not answer, nothing is done. Skip a
    dead machine with --without; the output says what remains on it.
    """
    cluster_dir = load_cluster_dir(config)
    left_out = without or []
    if cluster_dir.select_machines(left_out) == cluster_dir.machines:
        text = "that leaves out every machine: there is nothing to take down"
        raise RequestWrong(text, hint="flightmode destroy --help")
    asked = cluster_dir.config.cluster.name
    if not name:
        machines = ", ".join(f"{each} ({cluster_dir.host_of(each)})" for each in cluster_dir.machines)
        err.print(f"{cluster_dir.path.absolute()} lists these machines: {machines}")
    said = name or typer.prompt(f"Type the cluster's name ({asked}) to take it down", err=True)
    if said.strip() != asked:
        raise NotConfirmed("that is not the cluster's name", changed_nothing=True)
    done = asyncio.run(
        destroy_cluster(
            cluster_dir,
            NETWORK,
            without=left_out,
            directory_is_lost=lost_directory,
            report=make_progress_printer(json=json),
        )
    )
    if json:
        print_json({"steps": done.steps, "kept": done.kept, "left_out": left_out})
    else:
        print_destroy_leftovers(cluster_dir, done.left_out)


def print_destroy_leftovers(cluster_dir: ClusterDir, left: Sequence[DesiredHost]) -> None:
    """Print what `destroy` left on the skipped machines, and how to remove it later."""
    there = " on those machines" if left else ""
    out.print(f"Flightmode no longer runs{there}; the kept directories are listed above, by host")
    if cluster_dir.config.entry.domains:
        out.print("Your DNS records stay as they are. Change them before you give up the machines.")
    for host in left:
        data = f", PostgreSQL's data in {host.data_dir}" if host.data_dir else ""
        out.print(
            f"{host.name} ({host.host}) was left out, and still has everything: "
            f"{', '.join(host.units)}, which start at boot; certificates and passwords in "
            f"{ETC}{data}"
        )
    if left:
        out.print(f"when it is back: {sh(t'flightmode destroy --config {cluster_dir.path}')}")
