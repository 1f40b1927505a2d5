"""A real primary refuses new logins while clients write a ledger."""

import asyncio
import os
import signal
import time
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock

import psycopg
import pytest

from flightmode.agent.clock import SystemClock
from flightmode.agent.login_probe import LoginProber
from flightmode.config.derived.derived_values import locations_of
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.errors import ServerRefusedConnection, ServerSilent
from flightmode.polling import Poll
from flightmode.postgres.health.login_probe import LocalLogins
from flightmode.postgres.server import PostgresServer
from tests.integration.live_cluster import Live, acknowledged, live, needs_servers, verdict_of
from tests.integration.postgres_server import Machine
from tests.unit.decide.views import leader
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(400), needs_servers]


def zero_file(path: Path) -> None:
    with path.open("r+b") as file:
        file.write(bytes(path.stat().st_size))


async def make_fault(here: Live, node: str, fault: str) -> None:
    data = locations_of(here.cluster.config, node).data_dir
    if fault == "shared map":
        zero_file(data / "global/pg_filenode.map")
    elif fault == "smart shutdown":
        os.kill(int((data / "postmaster.pid").read_text().split()[0]), signal.SIGTERM)
    else:
        ((oid,),) = await here.sql(node, "SELECT oid FROM pg_database WHERE datname = current_database()")
        zero_file(data / f"base/{oid}/pg_filenode.map")


async def wait_for_login(here: Live, node: str, *, as_standby: bool, within_s: float) -> None:
    ask, what = partial(here.sql, node, "SELECT pg_is_in_recovery()"), f"{node} to accept logins, {as_standby=}"
    await until(ask, what, within_s, holds=lambda rows: rows == [(as_standby,)], not_yet=psycopg.OperationalError)


async def check_healing(here: Live, role: str, fault: str) -> None:
    async with here.writers() as workload:
        state = (await here.whole()).state
        hit, other = (state.leader, state.sync[0]) if role == "primary" else (state.sync[0], state.leader)
        await make_fault(here, hit, fault)
        began_s = time.monotonic()
        await wait_for_login(here, other, as_standby=False, within_s=40)
        served_s = time.monotonic() - began_s
        await acknowledged(workload, 100)
        await workload.stop()
        await wait_for_login(here, hit, as_standby=True, within_s=90)
        assert (await here.whole()).state.leader == other
        verdict = await verdict_of(workload)
        print(f"{role}, {fault}: served in {served_s:.1f} s, whole in {time.monotonic() - began_s:.1f} s, {verdict}")
        assert verdict.is_consistent, verdict


async def check_crowd(here: Live) -> None:
    """A superuser's sessions take the reserved connections too, so the agent's own logins fail."""
    state = (await here.whole()).state
    await here.cluster.run_sql_as_superuser(state.leader, "ALTER ROLE app SUPERUSER")
    async with AsyncExitStack() as sessions:

        async def fill_and_look() -> bool:
            try:
                while True:
                    link = await psycopg.AsyncConnection.connect(here.cluster.socket_conninfo(state.leader))
                    await sessions.enter_async_context(link)
            except psycopg.OperationalError:
                return "refuses even a small write" in await here.printed()

        await until(fill_and_look, "the probe to have failed for ten seconds", 40)
    assert (await here.whole()).state.term == state.term


async def test_a_node_that_refuses_logins_is_replaced_and_heals_but_a_crowd_changes_nothing() -> None:
    async with live(LoopbackLab) as here:
        await check_healing(here, "primary", "shared map")
        await check_crowd(here)
        await check_healing(here, "primary", "map of one database")


async def test_an_agent_that_restarts_in_a_crowd_starts_no_failover() -> None:
    async with live(LoopbackLab) as here:
        state = (await here.whole()).state
        await here.cluster.run_sql_as_superuser(state.leader, "ALTER ROLE app SUPERUSER")
        connect = partial(psycopg.AsyncConnection.connect, here.cluster.socket_conninfo(state.leader), autocommit=True)
        async with AsyncExitStack() as sessions:
            writer = await sessions.enter_async_context(await connect())
            await writer.execute("CREATE TABLE crowd ()")

            async def fill_and_write(for_s: float) -> None:
                async for _ in Poll(for_s, 0.05):
                    with suppress(psycopg.OperationalError):
                        while True:
                            await sessions.enter_async_context(await connect())
                    await writer.execute("INSERT INTO crowd DEFAULT VALUES")

            await fill_and_write(0)
            (agent := here.cluster.find_process(state.leader, "agent")).kill()
            await agent.wait()
            await here.cluster.start_agent(state.leader)
            await fill_and_write(2 * leader().policy.start_patience_s)
            assert (await here.node(state.leader))["run"] == "silent"
            assert "too many clients" in await here.printed()
        assert (await here.whole()).state.term == state.term


async def test_a_damaged_standby_heals_and_a_smart_shutdown_is_a_failover() -> None:
    async with live(LoopbackLab) as here:
        await check_healing(here, "standby", "shared map")
        await check_healing(here, "primary", "smart shutdown")


async def test_the_probe_names_the_login_that_one_server_refuses(machine: Machine) -> None:
    ams, clock = await machine.primary(), SystemClock()
    await ams.sql("CREATE DATABASE shop OID 20000")
    await ams.observe()
    prober = LoginProber(clock, LocalLogins(lambda: ams.config))
    probing = asyncio.create_task(prober.run(lambda: leader(looked_s=clock.now_s())))

    def read_refusal() -> tuple[str, str] | None:
        return prober.seen.refused and (prober.seen.refused.database, prober.seen.refused.sqlstate)

    try:
        for folder, database in (("base/20000", "shop"), ("global", "")):
            zero_file(ams.config.data_dir / folder / "pg_filenode.map")
            await until(read_refusal, f"the damage in {folder}", equals=(database, "XX000"))
        os.kill(ams.pid, signal.SIGTERM)
        await until(read_refusal, "the smart shutdown", equals=("", "57P03"))
    finally:
        probing.cancel()


async def test_a_full_server_never_seems_to_start(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    """In a crowd, a login may also be slow, or be refused without a known reason."""
    ams = await machine.primary()
    full, unknown, starting = (ServerRefusedConnection("no", sqlstate=each) for each in ("53300", "", "57P03"))
    answers = [full, ServerSilent("slow"), unknown, starting, unknown]
    monkeypatch.setattr("flightmode.postgres.sql.observer_session.open_local", AsyncMock(side_effect=answers))
    restarted = PostgresServer(ams.config)
    try:
        assert [(await restarted.observe(ams.view())).run for _ in answers] == ["silent"] * 3 + ["starting"] * 2
    finally:
        await restarted.close()
