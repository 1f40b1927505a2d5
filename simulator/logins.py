"""Models a PostgreSQL that refuses new logins, while its open sessions and its replication go on."""

from collections.abc import Callable
from typing import Any

from flightmode.errors import ServerRefusedConnection, ServerSilent
from simulator.postgres import SimServer
from simulator.processes import PRIMARY, STANDBY


def check_login(server: SimServer) -> None:
    """Raise ServerRefusedConnection if the data directory makes logins fail."""
    if server.data is not None and server.data.refusal:
        raise ServerRefusedConnection("FATAL:  no login", sqlstate=server.data.refusal)


class SimLogins:
    """Implements `LoginTester` of `postgres.port`."""

    def __init__(self, server: SimServer, gate: Callable[[], Any]) -> None:
        self._server, self._gate = server, gate

    async def list_databases(self) -> list[str]:
        await self.try_login("")
        return ["app"]

    async def try_login(self, database: str) -> None:
        await self._gate()
        if self._server.hung:
            raise ServerSilent(f"no login to {database}")
        if self._server.state not in (PRIMARY, STANDBY):
            raise ServerRefusedConnection(f"Postgres is {self._server.state}", sqlstate="57P03")
        check_login(self._server)
