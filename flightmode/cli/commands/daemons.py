"""`flightmode agent`, `fence` and `steward`: what systemd starts on a node."""

import sys
from pathlib import Path
from typing import Annotated

import typer

from flightmode.cli.options import ConfigPath, NodeName
from flightmode.cli.platform_check import require_binaries, require_linux
from flightmode.daemon.agent_process.certificate_ends import check_node_certificate
from flightmode.daemon.fence_launcher import exec_fence
from flightmode.daemon.reexec import exec_module
from flightmode.daemon.skip_public_authorities import hide_public_authorities
from flightmode.daemon.startup.json_logging import configure_json_logging
from flightmode.model.cluster.member import NodeKind
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, load_cluster_dir


def agent(
    config: ConfigPath = DEFAULT_CONFIG,
    node: NodeName = None,
    stand_in: Annotated[
        bool, typer.Option("--stand-in", help="Do the agent's work while it restarts, and exit when it is back.")
    ] = False,
) -> None:
    """Run this node's agent until it is stopped. Started by systemd.

    PostgreSQL keeps running under the fence when the agent stops, and the next agent carries on.
    """
    require_linux("agent")
    cluster_dir = load_cluster_dir(config)
    began, name = cluster_dir.config, cluster_dir.resolve_node(node)
    if began.nodes[name].kind is NodeKind.WITNESS:
        certificate = check_node_certificate(began, name)
        exec_module("flightmode.cli.witness_agent", began, name, sys.argv[1:], certificate, stand_in)
    with hide_public_authorities():
        # Imported here, so that the other verbs work without the libraries for etcd and PostgreSQL.
        from flightmode.daemon.agent import AgentSetup, fork_api, run_agent

    api = fork_api(began, name)
    configure_json_logging()
    # This reads the node's key, so it comes after the fork.
    certificate = check_node_certificate(began, name)
    run_agent(AgentSetup(began, name, lambda: load_cluster_dir(config).config, certificate, stand_in), api)


def steward(config: ConfigPath = DEFAULT_CONFIG, node: NodeName = None) -> None:
    """Run this node's steward until it is stopped. Started by systemd.

    It does the work that a failover doesn't need, such as backups and alerts. Stopping it does not
    affect clients.
    """
    require_linux("steward")
    cluster_dir = load_cluster_dir(config)
    exec_module("flightmode.cli.steward", cluster_dir.config, cluster_dir.resolve_node(node), sys.argv[1:])


def fence(
    config: ConfigPath = DEFAULT_CONFIG,
    node: NodeName = None,
    watchdog: Annotated[
        Path | None,
        typer.Option("--watchdog", help="A watchdog device to use if it exists and flightmode.toml names none."),
    ] = None,
) -> None:
    """Run this node's fence: the parent process that stops PostgreSQL when necessary.

    The command executes `flightmode-fence`, with the options from flightmode.toml.
    """
    require_binaries("fence")
    cluster_dir = load_cluster_dir(config)
    exec_fence(cluster_dir, cluster_dir.resolve_node(node), watchdog=watchdog)
