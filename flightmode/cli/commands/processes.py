"""`flightmode agent`, `fence` and `steward`: what systemd starts on a node."""

import sys
from pathlib import Path
from typing import Annotated

import typer

from flightmode.cli.machine_check import need_binaries, need_linux
from flightmode.cli.options import ConfigPath, NodeName
from flightmode.daemon.fence import become_fence
from flightmode.daemon.log import log_as_json
from flightmode.daemon.reexec import become
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, place


def agent(
    config: ConfigPath = DEFAULT_CONFIG,
    node: NodeName = None,
    stand_in: Annotated[
        bool,
        typer.Option(
            "--stand-in",
            help="Do the agent's work while it restarts, and exit when it is back.",
        ),
    ] = False,
) -> None:
    """Run this node's agent until it is stopped. Started by systemd.

    PostgreSQL keeps running under the fence when the agent stops, and the next agent carries on.
    """
    need_linux("agent")
    # Imported here, so that the other verbs work without the libraries for etcd and PostgreSQL.
    from flightmode.daemon.agent import run_agent

    here = place(config)
    name = here.node(node)
    log_as_json()
    run_agent(here.config, name, lambda: place(config).config, stands_in=stand_in)


def steward(config: ConfigPath = DEFAULT_CONFIG, node: NodeName = None) -> None:
    """Run this node's steward until it is stopped. Started by systemd.

    It does the work that a failover doesn't need, such as backups and alerts. Stopping it does not
    affect clients.
    """
    need_linux("steward")
    here = place(config)
    become("flightmode.cli.steward", here.config, here.node(node), sys.argv[1:])


def fence(
    config: ConfigPath = DEFAULT_CONFIG,
    node: NodeName = None,
    watchdog: Annotated[
        Path | None,
        typer.Option(
            "--watchdog",
            help="A watchdog device to use if it exists and flightmode.toml names none.",
        ),
    ] = None,
) -> None:
    """Run this node's fence: the parent process that stops PostgreSQL when necessary.

    The command executes `flightmode-fence`, with the options from flightmode.toml.
    """
    need_binaries("fence")
    here = place(config)
    become_fence(here, here.node(node), watchdog=watchdog)
