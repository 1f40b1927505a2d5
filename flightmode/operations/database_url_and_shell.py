"""Finds the way into a database: the URL for an application, or a shell for the operator."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

from flightmode.config import Config
from flightmode.config.derived.app_machine_selection import app_machines
from flightmode.config.derived.derive_entry_site import entry_machines
from flightmode.errors import NodeUnreachable, RequestWrong
from flightmode.operations.checks.cluster_health import fetch_status
from flightmode.operations.clients.machine_login import ssh_login_of
from flightmode.operations.clients.psql import open_psql_shell
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.provision.credentials.app_login_passwords import build_database_url
from flightmode.remote.ssh import SshHost
from flightmode.shell_template import sh


def default_database(config: Config, otherwise: str | None = None) -> str:
    """Return the database for a command that names none.  Raises RequestWrong."""
    if config.app.command or config.app.database in config.databases:
        return config.app.database
    if len(config.databases) == 1:
        return next(iter(config.databases))
    if otherwise is not None:
        return otherwise
    text = f"name the database with --database; choose from: {', '.join(config.databases)}"
    if not config.databases:
        text = "use --database, or add a table like [databases.app] to flightmode.toml"
    raise RequestWrong(text, hint="flightmode url --help")


def database_url(cluster_dir: ClusterDir, machine: str | None, database: str, *, socket: bool) -> str:
    """Return the URL of a database on that machine.  Raises RequestWrong if it could not work."""
    config, edit = cluster_dir.config, sh(t"sensible-editor {cluster_dir.path}")
    proxies = sorted({*config.provision.apps, *entry_machines(config), *app_machines(config)})
    if machine is not None and cluster_dir.select_machines([machine]) and machine not in proxies:
        others = f"choose from: {', '.join(proxies)}" if proxies else "add [provision.apps] or [app]"
        raise RequestWrong(f"{machine} has no proxy; {others}", hint=edit)
    pools = config.proxy.databases
    if pools and database not in pools:
        text = f"the proxy serves only {', '.join(pools)}: add {database} to [proxy.databases]"
        raise RequestWrong(text, hint=edit)
    if config.databases and database not in (*config.databases, *pools, config.app.database):
        text = f"there is no database {database!r} in flightmode.toml; choose from: "
        raise RequestWrong(text + ", ".join(config.databases), hint=edit)
    if socket and config.proxy.socket_dir is None:
        raise RequestWrong("the proxy has no Unix socket: set proxy.socket_dir", hint=edit)
    host = str(config.proxy.socket_dir) if socket else None
    return build_database_url(config, cluster_dir.home, database, host=host)


async def open_psql_on_primary(cluster_dir: ClusterDir, database: str, role: str, arguments: Sequence[str]) -> int:
    """Run psql on the primary, and return its exit status.  The standby may be down.

    Raises NodeUnreachable, HostUnreachable and related errors.
    """
    return await open_psql_shell(cluster_dir, await _find_primary(cluster_dir), database, role, arguments)


@asynccontextmanager
async def connect_to_primary(cluster_dir: ClusterDir) -> AsyncIterator[SshHost]:
    """Connect to the primary's machine.  Raises like `open_psql_on_primary`."""
    node = await _find_primary(cluster_dir)
    host = await SshHost.connect(node, cluster_dir.host_of(node), ssh_login_of(cluster_dir, node))
    try:
        yield host
    finally:
        await host.close()


async def _find_primary(cluster_dir: ClusterDir) -> str:
    status = await fetch_status(cluster_dir)
    if status.writes is None:
        hint = sh(t"flightmode status --config {cluster_dir.path}")
        raise NodeUnreachable(f"there is no primary now: {status.route}", hint=hint)
    return status.writes
