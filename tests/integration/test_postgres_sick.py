"""`PostgresServer` with a real PostgreSQL that hangs, is suspended, or dies."""

import asyncio
import os
import shutil
import signal
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from functools import partial
from itertools import count

import psutil
import psycopg
import pytest

from chaos import disks
from flightmode.errors import DiskSilent, ServerConnectTimeout, ServerRefusedConnection, ServerSilent
from flightmode.model.postgres.postgres_state import FenceView, PostgresRunState
from flightmode.postgres.port import AT_ONCE_S, PROBE_S
from flightmode.postgres.server import PostgresServer
from flightmode.postgres.sql import connection as connections
from tests.integration.postgres_server import Machine, Node
from tests.wait import NEVER_S, WAIT_S, also_timed, until

LOOK_S = 1.0
Test = Callable[..., Awaitable[None]]

pytestmark = [pytest.mark.integration, pytest.mark.slow]


async def observing_backend(node: Node) -> psutil.Process:
    """Return the backend of the observations' session, once those of closed sessions are gone."""
    (backend,) = await until(lambda: node.backends("[local]"), "one session is left", holds=lambda all_: len(all_) == 1)
    return backend


@also_timed(LOOK_S)
async def test_a_stopped_postmaster_does_not_hold_up_a_look(machine: Machine, limit_s: float) -> None:
    ams = await machine.primary()
    await ams.observe()
    os.kill(ams.pid, signal.SIGSTOP)
    try:
        # The open connection still works, but nothing accepts a new one.
        other = PostgresServer(ams.config)
        with machine.real_timeouts():
            began_s = time.monotonic()
            seen = await other.observe(ams.view())
            assert time.monotonic() - began_s < limit_s
            assert seen.run is PostgresRunState.STARTING, "this PostgresServer never had an answer"
            began_s = time.monotonic()
            await ams.look()
            assert time.monotonic() - began_s < limit_s
        await other.close()
    finally:
        os.kill(ams.pid, signal.SIGCONT)
    await ams.until("it answers again", lambda seen: seen.run is PostgresRunState.PRIMARY)


@also_timed(LOOK_S)
async def test_a_probe_finds_a_stopped_postmaster_and_leaves_nothing_behind(machine: Machine, limit_s: float) -> None:
    ams = await machine.primary()
    before = await ams.observe()
    await ams.server.probe_write()
    assert (await ams.observe()).position > before.position, "it has to reach the disk"
    os.kill(ams.pid, signal.SIGSTOP)
    try:
        began_s = time.monotonic()
        with machine.real_timeouts(), pytest.raises(ServerConnectTimeout):
            await ams.server.probe_write()
        assert time.monotonic() - began_s < PROBE_S + limit_s
        assert (await ams.observe()).run is PostgresRunState.PRIMARY, "sessions that stand go on"
    finally:
        os.kill(ams.pid, signal.SIGCONT)
    await ams.server.probe_write()
    tables = "SELECT count(*)::int FROM pg_class WHERE relname LIKE '%flightmode%'"
    assert await ams.sql(tables) == [(0,)]


async def test_a_queue_that_is_full_is_no_refusal(machine: Machine) -> None:
    """Retrying clients fill the listen queue, and the kernel then refuses the next one."""
    ams = await machine.primary()
    os.kill(ams.pid, signal.SIGSTOP)
    try:
        with ExitStack() as waiting:
            path = str(ams.config.socket_dir / f".s.PGSQL.{ams.config.port}")
            full = False
            while not full:
                client = waiting.enter_context(socket.socket(socket.AF_UNIX))
                client.setblocking(False)
                full = client.connect_ex(path) != 0
            with machine.real_timeouts(), pytest.raises(ServerConnectTimeout):
                await ams.server.probe_write()
    finally:
        os.kill(ams.pid, signal.SIGCONT)
    await ams.until("it answers again", lambda seen: seen.run is PostgresRunState.PRIMARY)


async def take_all(node: Node, into: AsyncExitStack) -> int:
    """Open connections until the server refuses one, and return their number."""
    for taken in count():
        try:
            other = await connections.open_local(node.config)
        except ServerRefusedConnection:
            return taken
        into.push_async_callback(other.close)
    raise AssertionError


async def test_a_server_without_a_connection_left_is_not_one_that_starts(machine: Machine) -> None:
    """It still serves its clients. As STARTING, it would look stuck in recovery and be replaced."""
    ams = await machine.primary()
    await ams.observe()
    async with AsyncExitStack() as taken:
        kept = await observing_backend(ams)
        assert await take_all(ams, taken) > 10
        kept.terminate()
        kept.wait(WAIT_S)
        assert await take_all(ams, taken) == 1
        assert (await ams.look()).run is PostgresRunState.SILENT
    await ams.until("it answers again", lambda seen: seen.run is PostgresRunState.PRIMARY)


@asynccontextmanager
async def disk_of_its_own(machine: Machine) -> AsyncIterator[tuple[disks.Disks, Node]]:
    """Start the primary ams on a file system of its own."""
    home = machine.base / "disk"
    home.mkdir()
    shutil.chown(home, machine.user.pw_uid, machine.user.pw_gid)
    made = disks.Disks(machine.base, ["ams"])
    made.put_under("ams", home)
    try:
        yield made, await machine.primary(data_dir=home / "data")
    finally:
        disks.thaw_all(machine.base)
        for node in machine.nodes.values():
            await node.end()
        disks.unmount_all(machine.base)


def on_a_disk(test: Test) -> Test:
    lacks = pytest.mark.skipif(disks.missing() is not None, reason="it needs a file system")
    return lacks(pytest.mark.parametrize("machine", ["15"], indirect=True)(test))


@on_a_disk
async def test_on_a_disk_that_has_died_nothing_runs(machine: Machine) -> None:
    """If the server counted as SILENT, its leader would renew forever and prevent a failover."""
    async with disk_of_its_own(machine) as (made, ams):
        await ams.observe()
        made.die("ams")
        with pytest.raises(psycopg.Error):
            await ams.sql("CREATE TABLE t ()")
        await ams.gone()
        assert (await ams.observe()).run is PostgresRunState.STOPPED


@on_a_disk
async def test_on_a_full_disk_a_primary_can_still_go_on_alone(machine: Machine) -> None:
    async with disk_of_its_own(machine) as (made, ams):
        await ams.server.set_sync_names(("fra",))
        made.fill("ams")
        await ams.server.set_sync_names(())
        assert await ams.sql("SHOW synchronous_standby_names") == [("",)]
        made.empty("ams")
        await ams.stop()


@on_a_disk
async def test_a_stalled_disk_is_asked_by_one_backend_at_a_time(machine: Machine) -> None:
    """Each further backend would hang until the disk answers, and use up a connection."""
    async with disk_of_its_own(machine) as (made, ams):
        await ams.server.probe_write()
        made.freeze("ams")
        with pytest.MonkeyPatch.context() as patch:
            # Only the write gets its real timeout. The login must not time out.
            patch.setattr("flightmode.postgres.health.write_probe.PROBE_S", PROBE_S)
            for _ in range(3):
                with pytest.raises(ServerSilent) as caught:
                    await ams.server.probe_write()
                assert not isinstance(caught.value, ServerConnectTimeout)
        assert len(ams.backends("[local] SELECT")) == 1
        made.thaw("ams")
        await ams.server.probe_write()
        await ams.stop()


@also_timed(LOOK_S)
async def test_a_stopped_backend_does_not_hold_up_a_look(machine: Machine, limit_s: float) -> None:
    ams = await machine.primary()
    await ams.observe()
    backend = await observing_backend(ams)
    os.kill(ams.pid, signal.SIGSTOP)
    backend.suspend()
    loop_said: list[dict[str, object]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, told: loop_said.append(told))
    try:
        for expected in (PostgresRunState.SILENT, PostgresRunState.SILENT):
            began_s = time.monotonic()
            with machine.real_timeouts():
                seen = await ams.look()
            assert seen.run is expected
            assert time.monotonic() - began_s < limit_s
    finally:
        backend.resume()
        os.kill(ams.pid, signal.SIGCONT)
    await ams.until("it answers again", lambda seen: seen.run is PostgresRunState.PRIMARY)
    assert loop_said == [], "an abandoned query leaves nothing behind"


async def test_a_query_that_was_abandoned_is_over_before_its_connection_is_closed(
    machine: Machine,
) -> None:
    """Otherwise psycopg continues the query in memory that libpq has freed."""
    ams = await machine.primary()
    before = asyncio.all_tasks()
    for how in ("by its own time", "by its caller's"):
        opened = await connections.open_local(ams.config)
        own_s, outer_s = (0.05, NEVER_S) if how == "by its own time" else (NEVER_S, 0.05)
        with pytest.raises((ServerSilent, TimeoutError)):
            async with asyncio.timeout(outer_s):
                await connections.fetch_rows(opened, "SELECT pg_sleep(600)", within_s=own_s)
        assert not asyncio.all_tasks() - before, how
        await opened.close()


async def test_a_killed_postmaster_is_dying_then_stopped(machine: Machine) -> None:
    ams = await machine.primary()
    await ams.observe()
    os.kill(ams.pid, signal.SIGKILL)
    assert ams.process is not None
    ams.process.wait()
    assert (await ams.server.observe(FenceView(True, tree_empty=False))).run is PostgresRunState.DYING
    await ams.gone()
    seen = await ams.observe()
    assert (seen.run, seen.data and seen.data.control_state) == (
        PostgresRunState.STOPPED,
        "in production",
    )


async def test_a_crash_of_a_backend_ends_the_server(machine: Machine) -> None:
    """After a crash the agent decides which node continues, and when clients may enter (S8)."""
    ams = await machine.primary()
    await ams.sql("SELECT 1")
    writer = ams.backend("checkpointer")
    assert writer is not None
    writer.kill()
    await ams.gone()
    assert (await ams.observe()).run is PostgresRunState.STOPPED


@on_a_disk
@also_timed(LOOK_S)
async def test_the_loop_waits_for_no_disk_to_take_its_settings(machine: Machine, limit_s: float) -> None:
    """The agent's loop must keep renewing its lease while the disk stalls."""
    async with disk_of_its_own(machine) as (made, ams):
        await ams.server.set_sync_names(("fra",))
        made.freeze("ams")
        for act in (
            partial(ams.server.set_sync_names, ()),
            ams.server.admit_clients,
            ams.server.detach,
        ):
            began_s = time.monotonic()
            with machine.real_timeouts(), pytest.raises(DiskSilent):
                await act()
            assert time.monotonic() - began_s < AT_ONCE_S + limit_s
        made.thaw("ams")
        await ams.server.set_sync_names(("fra",))
        assert await ams.sql("SHOW synchronous_standby_names") == [('ANY 1 ("flightmode_fra")',)]
        await ams.server.admit_clients()
        await ams.until("it has reloaded", lambda seen: seen.admits_clients)
