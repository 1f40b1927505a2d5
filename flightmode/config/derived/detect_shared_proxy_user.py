"""Finds the database nodes whose proxy can't have a user of its own.  Pure."""

from pathlib import Path
from typing import Final

from flightmode.config import locations_of
from flightmode.config.derived.app_machine_selection import app_machines
from flightmode.config.derived.derive_entry_site import entry_machines
from flightmode.config.derived.derived_values import list_database_nodes
from flightmode.config.derived.proxy_socket import SOCKET_DIR
from flightmode.config.schema import Config

_OPEN: Final = frozenset(map(Path, ("/tmp", "/run/postgresql", "/var/run/postgresql")))
"""PostgreSQL may have a socket there too, but its group can write there."""


def list_nodes_with_proxy(config: Config) -> list[str]:
    """List the database nodes to which `provision` gives a proxy."""
    machines = (*entry_machines(config), *app_machines(config))
    return [name for name in list_database_nodes(config) if name in machines]


def shares_postgres_user(config: Config, node: str) -> bool:
    """Whether `proxy.socket_dir` is in a directory that PostgreSQL's user must keep."""
    directory, at = config.proxy.socket_dir, locations_of(config, node)
    if directory is None or directory in _OPEN:
        return False
    homes = (at.run_dir, at.state_dir, at.data_dir, Path("/var/lib/postgresql"))
    sockets = (at.socket_dir, *map(Path, config.postgres.also_at))
    return directory in sockets or any(map(directory.is_relative_to, homes))


def describe_shared_user(config: Config) -> str:
    """Say which proxies have the agent's rights, and what to change.  Empty if none has."""
    nodes = [each for each in list_nodes_with_proxy(config) if shares_postgres_user(config, each)]
    if not nodes:
        return ""
    return (
        f"proxy.socket_dir is in a directory of PostgreSQL, so the proxy on {', '.join(nodes)} "
        f"needs the user {config.postgres.user}, and can read the node's secrets: set it to "
        f"{SOCKET_DIR}"
    )
