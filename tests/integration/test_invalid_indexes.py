"""Leaves invalid indexes in a real PostgreSQL as users do, and repairs them as the finding and the runbook say."""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import psycopg
import pytest

from flightmode.health.finding import Level
from flightmode.health.resource_shortages import find_shortages
from flightmode.health.resource_trends import merge_with_history
from flightmode.model.monitoring.resource_limits import LimitMeasurements, LimitsReport
from flightmode.postgres.limits.measure_per_database_usage import DatabaseLimits
from tests.integration.postgres_server import Machine, Node
from tests.integration.runbook_statements import Link, connected, follow
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]

SCHEMA = """
CREATE TABLE orders (number int, note text); INSERT INTO orders VALUES (1), (1);
CREATE TABLE events (at date) PARTITION BY RANGE (at);
CREATE TABLE events_2027 PARTITION OF events FOR VALUES FROM ('2027-01-01') TO ('2028-01-01');
"""


async def describe(database: DatabaseLimits) -> list[str]:
    return [each.text for each in (await database.measure()).invalid_indexes]


async def repair(link: Link, database: DatabaseLimits) -> None:
    """Run the statement of each finding."""
    for text in await describe(database):
        await link.execute(re.findall("`(.*)`", text)[0].encode())
    assert await describe(database) == []


@asynccontextmanager
async def interrupted(node: Node, statement: str, table: str = "orders") -> AsyncIterator[None]:
    """The statement waits for a report on that table during the block, and is then cancelled."""
    async with connected(node) as report, connected(node) as builder:
        await report.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE {table}".encode())
        building = asyncio.create_task(builder.execute(statement.encode()))

        async def is_waiting() -> bool:
            rows = await report.execute("SELECT FROM pg_locks WHERE NOT granted")
            return rows.rowcount > 0

        await until(is_waiting, "the statement waits for the report")
        try:
            yield
        finally:
            await builder.cancel_safe()
            with pytest.raises(psycopg.errors.QueryCanceled):
                await building


async def test_an_invalid_index_is_named_unless_it_is_being_built(machine: Machine) -> None:
    """All on one server, because starting one takes longer than the checks."""
    node = await machine.primary()
    database = DatabaseLimits(node.config, 5, "postgres")
    async with connected(node) as link:
        await link.execute(SCHEMA)
        assert await describe(database) == []
        await _duplicates(node, link, database)
        await _cancelled_build(node, link, database)
        await _leftovers(node, link, database)
        await _partitions(node, link, database)


async def _duplicates(node: Node, link: Link, database: DatabaseLimits) -> None:
    with pytest.raises(psycopg.errors.UniqueViolation):
        await link.execute("CREATE UNIQUE INDEX CONCURRENTLY orders_number_key ON orders (number)")
    found = await database.measure()
    first = merge_with_history(LimitMeasurements(), found, 1000.0)
    assert find_shortages(LimitsReport("", 1000.0, first), 1000.0) == []
    (finding,) = find_shortages(LimitsReport("", 1120.0, merge_with_history(first, found, 1120.0)), 1120.0)
    assert (finding.code, finding.level) == ("FM998", Level.WARNING)
    assert finding.what == (
        "The unique index public.orders_number_key in database postgres is invalid: no query uses it, "
        "and it enforces nothing. Run `REINDEX INDEX CONCURRENTLY public.orders_number_key`."
    )
    async with interrupted(node, "CREATE INDEX CONCURRENTLY other ON orders (note)"):
        assert await describe(database) == [finding.what]
    await link.execute("DROP INDEX other; DELETE FROM orders")
    await follow(link, "FM998", 0)
    assert await describe(database) == []


async def _cancelled_build(node: Node, link: Link, database: DatabaseLimits) -> None:
    async with interrupted(node, 'CREATE UNIQUE INDEX CONCURRENTLY "No`te\n" ON orders (note)', "events"):
        assert await describe(database) == []
    (text,) = await describe(database)
    assert text.isprintable()
    assert "older rows may be duplicates" in text
    await repair(link, database)


async def _leftovers(node: Node, link: Link, database: DatabaseLimits) -> None:
    async with interrupted(node, "REINDEX TABLE CONCURRENTLY orders"):
        assert await describe(database) == []
    assert ["Run `DROP INDEX CONCURRENTLY" in text for text in await describe(database)] == [True] * 3
    await follow(link, "FM998", 1)
    await repair(link, database)
    async with interrupted(node, "DROP INDEX CONCURRENTLY orders_number_key"):
        assert await describe(database) == []
    assert len(await describe(database)) == 1
    await repair(link, database)


async def _partitions(node: Node, link: Link, database: DatabaseLimits) -> None:
    await link.execute("CREATE INDEX events_at ON ONLY events (at)")
    (text,) = await describe(database)
    assert "`ALTER INDEX public.events_at ATTACH PARTITION" in text
    async with interrupted(node, "CREATE INDEX CONCURRENTLY events_2027_at ON events_2027 (at)"):
        assert await describe(database) == []
    await link.execute("DROP INDEX events_2027_at")
    await follow(link, "FM998", 2)
    assert await describe(database) == []
