"""On a running cluster, the witness's record alone tells a failover, and no record has a value."""

import os
import signal
import time
from contextlib import suppress

import psycopg
import pytest

from flightmode.config import locations_of
from flightmode.demo.cluster.host_names import APP, NODES
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.model.monitoring.history_record import (
    FILE,
    HistoryEventKind,
    HistoryPage,
    SamplesPage,
    VerdictSpan,
    sum_counts,
)
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.parts.app.deploy.release_change import report_deploy_events
from flightmode.store import codec
from tests.integration.live_cluster import Live, live, needs_servers
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(400), needs_servers]

SECRET = "hunter4711x"
TABLES = f"""
CREATE TABLE people (name text PRIMARY KEY, age int NOT NULL CHECK (age < 200));
CREATE TABLE orders (name text REFERENCES people);
INSERT INTO people VALUES ('{SECRET}', 1)
"""
MISTAKES = (
    ("23505", f"INSERT INTO people VALUES ('{SECRET}', 2)"),
    ("23502", f"INSERT INTO people VALUES ('{SECRET}2', NULL)"),
    ("23514", f"INSERT INTO people VALUES ('{SECRET}3', 300)"),
    ("23503", f"INSERT INTO orders VALUES ('{SECRET}4')"),
    ("22P02", f"SELECT '{SECRET}'::int"),
    ("22P02", f"""SELECT '{{"card": {SECRET}}}'::json"""),
    ("22007", f"SELECT '{SECRET}'::date"),
    ("42601", f"SELECT 1 1 '{SECRET}'"),
    ("42703", f"SELECT {SECRET} FROM people"),
    ("42P01", f"SELECT * FROM {SECRET}"),
    ("22023", f"SET work_mem = '{SECRET}'"),
    ("P0001", f"DO $$BEGIN RAISE E'{SECRET}\\nERROR:  {SECRET}' USING HINT = '{SECRET}'; END$$"),
    ("53100", f"DO $$BEGIN RAISE '{SECRET}' USING ERRCODE = '53100'; END$$"),
)


async def record_of(here: Live, node: str) -> HistoryPage:
    return codec.from_data(HistoryPage, (await here.asks(node, "/record?counts=all")).json)


async def has(here: Live, node: str, kind: HistoryEventKind, code: str | None = None) -> None:
    async def is_there() -> bool:
        events = (await record_of(here, node)).events
        return any(each.kind == kind and code in (None, each.code) for each in events)

    await until(is_there, f"{node} to record {kind} {code or ''}", 90, not_yet=(OSError,))


async def has_load(here: Live, node: str) -> bool:
    samples = codec.from_data(SamplesPage, (await here.asks(node, "/record/samples")).json).samples
    return any(each.commits_per_s is not None and each.disk_bytes for each in samples)


async def stop_since(here: Live, node: str, wall_s: float) -> VerdictSpan | None:
    """Return the first time without writes since then, once it is over."""
    spans = [each for each in (await record_of(here, node)).spans if each.to_s > wall_s]
    stops = [each for each in spans if each.customers is CustomerVerdict.STOPPED]
    return stops[0] if stops and spans[-1].customers is not CustomerVerdict.STOPPED else None


async def server_of(db: psycopg.AsyncConnection) -> object:
    return await (await db.execute("SELECT inet_server_addr()")).fetchone()


async def plant_values(here: Live, leader: str) -> None:
    """Make each mistake through the proxy, and one of them until a finding quotes it."""
    async with await psycopg.AsyncConnection.connect(here.cluster.proxy_conninfo(), autocommit=True) as db:
        await db.execute(TABLES.encode())
        for sqlstate, statement in MISTAKES:
            with pytest.raises(psycopg.Error) as raised:
                await db.execute(statement.encode())
            assert raised.value.sqlstate == sqlstate

        async def is_quoted() -> bool:
            with suppress(psycopg.errors.DiskFull):
                await db.execute(MISTAKES[-1][1].encode())
            return SECRET in (await here.asks(leader, "/status")).text

        await until(is_quoted, "a finding to quote the value", 90)


def files_keep_no_value(here: Live) -> None:
    for node in NODES:
        files = list((locations_of(here.cluster.config, node).state_dir / FILE).parent.iterdir())
        assert {each.stat().st_mode & 0o777 for each in files} == {0o600}
        stored = b"".join(each.read_bytes() for each in files)
        assert b'"hurts":true' in stored
        assert SECRET.encode() not in stored


async def test_the_record_tells_a_failover_and_holds_no_values() -> None:
    async with live(lambda nodes: LoopbackLab((*nodes, APP))) as here:
        cluster, old = here.cluster, (await here.whole()).state.leader
        for node in NODES:
            await cluster.start_steward(node)
        for node in NODES:
            await has(here, node, HistoryEventKind.START, "recorder")

        async def proxy_reports() -> bool:
            return '"totals":{' in (await here.asks(old, "/traffic")).text

        await until(proxy_reports, "the proxy to report", 60)
        await plant_values(here, old)
        async with report_deploy_events(load_cluster_dir(here.toml), "deploy", "r1"):
            pass
        await has(here, old, HistoryEventKind.POSTGRES_ERROR, "53100")
        await has(here, "wit", HistoryEventKind.CLIENT_ERROR, "53100")

        async with await psycopg.AsyncConnection.connect(cluster.proxy_conninfo(), autocommit=True) as db:
            before = await server_of(db)
            killed_s = time.time()
            os.kill(cluster.postmaster_pid(old), signal.SIGKILL)
            cluster.find_process(old, "agent").kill()

            async def is_replaced() -> bool:
                """A backend answers for a moment after its postmaster's death."""
                return await server_of(db) != before

            await until(is_replaced, "the other node to answer", 90)
            served_s = time.time()
        stop = await until(lambda: stop_since(here, "wit", killed_s), "a recorded stop", 90)
        await has(here, "wit", HistoryEventKind.PAUSE)
        await has(here, "wit", HistoryEventKind.NODE, "silent")
        told = await record_of(here, "wit")
        of_kind = {each.kind: each for each in told.events}
        term, pause = of_kind[HistoryEventKind.TERM], of_kind[HistoryEventKind.PAUSE]
        assert (term.previous, term.term) == (old, 2)
        assert killed_s <= min(stop.from_s, term.wall_s)
        assert term.wall_s <= served_s
        assert killed_s <= pause.wall_s + 0.5
        assert pause.wall_s <= term.wall_s <= pause.wall_s + pause.lasted_s + 0.5
        assert pause.lasted_s <= served_s - killed_s
        assert (of_kind[HistoryEventKind.DEPLOY].id, of_kind[HistoryEventKind.DEPLOY].level) == (
            "r1",
            "done",
        )
        assert {each.node for each in told.offsets} == {*NODES} - {"wit"}
        await until(lambda: has_load(here, "wit"), "a sample with the primary's load", 90)
        errors = sum_counts(told.counts)[1]
        assert errors >= len(MISTAKES)
        assert sum_counts((*told.counts, *(await record_of(here, term.node)).counts))[1] == errors

        await cluster.start_agent(old, first=False)
        await has(here, old, HistoryEventKind.AGENT_BACK)
        events = (await record_of(here, old)).events
        logged = {each.code for each in events if each.kind == HistoryEventKind.POSTGRES_ERROR}
        assert logged >= {sqlstate for sqlstate, _ in MISTAKES}
        assert SECRET in locations_of(cluster.config, old).postgres_log.read_text()
        files_keep_no_value(here)
