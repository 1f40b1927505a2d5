"""`flightmode agent`, `fence` and `steward`: what systemd starts on a node."""

from pathlib import Path
from typing import Annotated

import typer

from flightmode.cli.options import ConfigPath, NodeName
from flightmode.cli.platform_check import require_binaries, require_linux
from flightmode.daemon.fence_launcher import exec_fence
from flightmode.daemon.startup.cluster_only_aiohttp import import_aiohttp_without_public_authorities
from flightmode.daemon.startup.drop_annotations import drop_function_annotations
from flightmode.daemon.startup.json_logging import configure_json_logging
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, load_cluster_dir


def agent(
    config: ConfigPath = DEFAULT_CONFIG,
    node: NodeName = None,
    stand_in: Annotated[
        bool, typer.Option("--stand-in", help="Do the agent's work while it restarts, and exit when it is back.")
    ] = False,
) -> None:
    """Run this node's agent until it is stopped. Started by systemd.

    PostgreSQL keeps running under the fence when the agent stops, and the next agent takes over.
    """
    require_linux("agent")
    drop_function_annotations()
    import_aiohttp_without_public_authorities()
    # Imported here and below, so that each of these verbs loads only its own service.
    from flightmode.daemon.agent import AgentSetup, run_agent

    cluster_dir = load_cluster_dir(config)
    name = cluster_dir.resolve_node(node)
    configure_json_logging()
    run_agent(AgentSetup(cluster_dir.config, name, lambda: load_cluster_dir(config).config, stand_in))


def steward(config: ConfigPath = DEFAULT_CONFIG, node: NodeName = None) -> None:
    """Run this node's steward until it is stopped. Started by systemd.

    It runs the tasks that failover does not depend on, such as backups and alerts, so stopping it does not affect
    clients.
    """
    require_linux("steward")
    drop_function_annotations()
    from flightmode.daemon.steward import run_steward

    cluster_dir = load_cluster_dir(config)
    configure_json_logging()
    run_steward(cluster_dir.config, cluster_dir.resolve_node(node), config.absolute())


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
