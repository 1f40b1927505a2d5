"""Runs queries as the superuser, in any database and any encoding."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from string.templatelib import Template
from typing import Any, Final, LiteralString

from psycopg import sql
from psycopg.conninfo import make_conninfo

from flightmode.postgres.settings import SUPERUSER, PostgresConfig
from flightmode.postgres.sql.connection import Connection, local_connection, no_event_trigger_options
from flightmode.postgres.sql.lenient_text_decoding import encoding_of
from flightmode.postgres.sql.login import connect
from flightmode.postgres.sql.row_transfer_session import DataSession, build_encoding_error
from flightmode.postgres.sql.templates import render_sql

_CONNECT_S: Final = 60.0
_HIDE: Final = """
UPDATE pg_index SET indisvalid = false WHERE indexprs IS NOT NULL OR indpred IS NOT NULL;
DELETE FROM pg_statistic_ext WHERE stxexprs IS NOT NULL;
UPDATE pg_constraint SET contype = 't' WHERE contypid <> 0 AND contype = 'c';
SET LOCAL constraint_exclusion = off
"""


async def connect_as_superuser(config: PostgresConfig, database: str) -> Connection:
    """Connect as the superuser over the socket."""
    where = make_conninfo(host=str(config.socket_dir), port=config.port, user=SUPERUSER, dbname=database)
    return await connect(where, options=no_event_trigger_options(config.pg_major))


@asynccontextmanager
async def open_superuser_session(config: PostgresConfig, database: str) -> AsyncIterator[DataSession]:
    """Open a superuser's session, in the database's encoding.  Raises PostgresError."""
    async with local_connection(config, within_s=_CONNECT_S, database=database) as link:
        session = await DataSession.start(link)
        encoding = await session.query_value("SHOW server_encoding")
        await session.set_settings({"client_encoding": encoding, "client_connection_check_interval": "1s"})
        yield session


@asynccontextmanager
async def hide_user_code(session: DataSession) -> AsyncIterator[None]:
    """Let the superuser read the tables of a copy that no client uses.  The block is rolled back.

    A query would otherwise run the user's functions: the planner evaluates those of indexes and
    statistics, and a temporary table checks domains.  The block must name no partitioned table,
    whose key is evaluated too.  `build_all_rows_query` avoids that.
    """
    async with session.link.transaction(force_rollback=True):
        await session.query(_HIDE)
        yield


def build_parts_query(table: str) -> Template:
    """Lists a table with its partitions and children."""
    return t"""
WITH RECURSIVE part (oid) AS (
  SELECT {table}::regclass::oid UNION SELECT inhrelid FROM pg_inherits JOIN part ON inhparent = part.oid
)
SELECT oid, oid::regclass::text, relkind FROM part JOIN pg_class USING (oid)
"""


async def build_all_rows_query(session: DataSession, table: str, columns: Sequence[str]) -> str:
    """Return a subquery with the rows of a table, its partitions and its children."""
    listed = ", ".join(columns)
    parts = await session.query(build_parts_query(table))
    sources = [f"ONLY {name}" for _, name, kind in parts if kind == "r"]
    sources = sources or [f"(SELECT (NULL::{table}).*) AS nothing WHERE false"]
    return f"({' UNION ALL '.join(f'SELECT {listed} FROM {each}' for each in sources)})"


def relation_oid_sql(name: str) -> str:
    """Return an expression for the OID of `schema.name`.  It needs no right on the schema."""
    parts = render_sql(t"(parse_ident({name}))")
    return (
        "(SELECT r.oid FROM pg_class AS r JOIN pg_namespace AS s ON s.oid = r.relnamespace "
        f"WHERE s.nspname = {parts}[1]::name AND r.relname = {parts}[2]::name)"
    )


async def query_catalogs(
    config: PostgresConfig, database: str, query: LiteralString | sql.Composed, *values: object
) -> list[tuple[Any, ...]]:
    """Query the catalogs.  Raises RequestWrong if the database's encoding lacks a character."""
    async with await connect_as_superuser(config, database) as link:
        text = query if isinstance(query, str) else query.as_string()
        try:
            cursor = await link.execute(text.encode(encoding_of(link)), values or None)
        except UnicodeEncodeError as wrong:
            raise build_encoding_error(database, wrong) from None
        return await cursor.fetchall() if cursor.description else []
