"""Waits until a reloaded setting has taken effect."""

from typing import Any, LiteralString

from psycopg import sql

from flightmode.errors import SyncNamesUnproven
from flightmode.polling import Poll
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql import queries
from flightmode.postgres.sql.connection import fetch_rows, local_connection

_ACT_S = 5.0
_EFFECTIVE_S = 10.0
_POLL_S = 0.01


async def wait_for_setting(config: PostgresConfig, name: str, wanted: str) -> None:
    """Wait until a new connection sees the value.

    The postmaster signals its children before it forks again, so by then every process has the
    signal.  Raises SyncNamesUnproven.
    """
    show = queries.SHOW.format(sql.Identifier(name))
    await wait_for_query_result(config, show, (), wanted, f"{name} did not become {wanted!r}")


async def wait_for_query_result(
    config: PostgresConfig, query: LiteralString | sql.Composed, values: tuple[Any, ...], wanted: object, no: str
) -> None:
    """Wait until the query returns `wanted`.  Raises SyncNamesUnproven with the text `no`."""
    async for _ in Poll(_EFFECTIVE_S, _POLL_S, late_try=False):
        async with local_connection(config) as connection:
            rows = await fetch_rows(connection, query, values, within_s=_ACT_S)
        if rows and rows[0][0] == wanted:
            return
    raise SyncNamesUnproven(f"{no} within {_EFFECTIVE_S:g} s")
