"""A short session that gives up instead of waiting for a lock."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final, LiteralString, cast

from flightmode.postgres.settings import SUPERUSER, PostgresConfig
from flightmode.postgres.sql.connection import Connection, fetch_rows, open_local, session_options
from flightmode.postgres.sql.login import connect_with_raw_names

_ANSWER_S: Final = 30.0
_CONNECT_S: Final = 10
POLITE: Final = """
SET lock_timeout = '20ms'; SET statement_timeout = '20s'; SET jit = off;
SET max_parallel_workers_per_gather = 0; SET quote_all_identifiers = off;
SET standard_conforming_strings = on; SET constraint_exclusion = off; SET bytea_output = hex
"""
"""With constraint exclusion, the planner would run the user's functions in CHECK constraints.
psycopg misreads an array of bytea in the format `escape`."""
IN_THE_WAY: Final = frozenset({"55P03", "42P01", "42703", "3F000"})
"""The SQLSTATEs of a relation that is locked, or was dropped or renamed a moment ago."""


@asynccontextmanager
async def open_short_session(config: PostgresConfig, database: str | None = None) -> AsyncIterator[Connection]:
    """Connect for one look.  Each statement is a transaction of its own.  Raises PostgresError.

    `database` is kept like a file name, so it may have bytes that are not UTF-8.
    """
    if database is None or os.fsencode(database) == database.encode(errors="replace"):
        link = await open_local(config, within_s=_CONNECT_S, database=database)
    else:
        link = await connect_with_raw_names(config, os.fsencode(database), SUPERUSER, session_options(config))
    try:
        await query_rows(link, POLITE)
        yield link
    finally:
        await link.close()


async def query_rows(link: Connection, query: LiteralString | bytes) -> list[tuple[Any, ...]]:
    """Return the rows of a query.  Raises PostgresError.

    A query in bytes can hold names that the server has quoted, whatever their encoding.
    """
    return await fetch_rows(link, cast("LiteralString", query), within_s=_ANSWER_S)
