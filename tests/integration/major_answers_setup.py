"""The setup that `test_major_answers.py` shares with other tests."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import psycopg

from tests.integration.postgres_server import Machine, Node

ICU = """CREATE DATABASE shop OWNER app TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C.UTF-8'
  LOCALE_PROVIDER icu ICU_LOCALE 'und'"""
STREETS = """
CREATE EXTENSION pg_trgm;
CREATE TABLE streets (id serial PRIMARY KEY, s text, at timestamptz);
INSERT INTO streets (s, at) VALUES ('ΟΔΟΣ', '2026-01-01 00:30+01');
CREATE FUNCTION day(timestamptz) RETURNS date IMMUTABLE LANGUAGE plpgsql SET search_path = public AS
  $$ BEGIN ASSERT NOT (SELECT rolsuper FROM pg_roles WHERE rolname = session_user);
  RETURN $1::date; END $$;
CREATE INDEX trigrams ON streets USING gin (s gin_trgm_ops);
CREATE INDEX words ON streets USING gin (to_tsvector('simple', s));
CREATE INDEX days ON streets (day(at));
CREATE INDEX plain ON streets (lower(s));
CREATE UNIQUE INDEX once ON streets (id, day(at))
"""


@asynccontextmanager
async def as_app(node: Node) -> AsyncIterator[psycopg.AsyncConnection[Any]]:
    prefers_indexes = "-c enable_seqscan=off"
    async with await psycopg.AsyncConnection.connect(
        node.client(), dbname="shop", autocommit=True, options=prefers_indexes
    ) as link:
        yield link


async def ask(node: Node, query: str) -> list[tuple[Any, ...]]:
    async with as_app(node) as link:
        cursor = await link.execute(query.encode())
        return await cursor.fetchall() if cursor.description else []


async def open_shop(machine: Machine, schema: str) -> Node:
    ams = await machine.primary()
    await ams.sql(ICU)
    await ams.sql("ALTER ROLE app SET timezone = 'Europe/Berlin'")
    await ask(ams, schema)
    return ams
