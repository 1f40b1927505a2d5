"""Runs SQL on a database node over SSH, and opens the operator's psql there."""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from flightmode.config import Config
from flightmode.errors import DatabaseNotMade
from flightmode.operations.clients.machine_login import ssh_login_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.postgres.sql.connection import HOME
from flightmode.provision.commands import psql_commands
from flightmode.remote.port import RemoteHost
from flightmode.remote.ssh import SshHost
from flightmode.remote.terminal import run_on_terminal


@dataclass(frozen=True, slots=True)
class SuperuserPsql:
    """The superuser of one node's PostgreSQL."""

    config: Config
    node: str
    remote: RemoteHost

    async def run_script(self, purpose: str, script: str, database: str = HOME) -> str:
        """Run a script, and return its output.  Raises DatabaseNotMade, HostUnreachable."""
        command = psql_commands.sql_script_command(self.config, self.node, database)
        ran = await self.remote.run(command, stdin=script.encode())
        if ran.status != 0:
            said = " ".join(ran.err.split("\nCONTEXT:")[0].split())
            why = said.partition("ERROR: ")[2] or said
            raise DatabaseNotMade(f"could not {purpose} on {self.node}: {why}")
        return ran.out

    async def query_json(self, what: str, query: str, database: str = HOME) -> Any:
        """Return the JSON value that a query selects.  Raises like `run_script`."""
        return json.loads(await self.run_script(f"list the {what}", query, database))


async def open_psql_shell(
    cluster_dir: ClusterDir, node: str, database: str, role: str, arguments: Sequence[str]
) -> int:
    """Run psql on a node with our terminal, and return its exit status.

    Raises HostUnreachable, HostRefused, HostKeyChanged.
    """
    host = await SshHost.connect(node, cluster_dir.host_of(node), ssh_login_of(cluster_dir, node))
    try:
        return await run_on_terminal(
            host, psql_commands.interactive_psql_command(cluster_dir.config, node, database, role, arguments)
        )
    finally:
        await host.close()
