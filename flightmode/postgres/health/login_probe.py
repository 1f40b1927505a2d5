"""Logs in to the local server, only to see whether that works (S10)."""

from collections.abc import Callable
from typing import Final

from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.connection import CONNECT_S, fetch_rows, local_connection

_DATABASES: Final = "SELECT datname FROM pg_database WHERE datallowconn AND NOT datistemplate AND datconnlimit = -1"
"""Under a limit, the probe could take a client's place."""


class LocalLogins:
    """Implements `port.LoginTester`."""

    def __init__(self, get_config: Callable[[], PostgresConfig]) -> None:
        self._get_config = get_config

    async def list_databases(self) -> list[str]:
        async with local_connection(self._get_config()) as connection:
            return sorted(name for (name,) in await fetch_rows(connection, _DATABASES, within_s=CONNECT_S))

    async def try_login(self, database: str) -> None:
        async with local_connection(self._get_config(), database=database or None):
            return
