"""A standby is marked if its primary has lost WAL on their common timeline, and only then (FM633)."""

import shutil
import signal

import pytest

from flightmode.errors import SourceNotReady
from flightmode.model.postgres.postgres_state import PostgresRole, PostgresRunState
from flightmode.postgres.datadir.wal_end import read_local_copy
from flightmode.postgres.server import PostgresServer
from flightmode.postgres.wal.read_samples import match_wal
from flightmode.process import run_program
from tests.integration.postgres_server import Machine, Node
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]

ROWS = "SELECT x, count(*) FROM t GROUP BY 1 ORDER BY 1"


async def insert(node: Node, text: str, count: int) -> None:
    for _ in range(count):
        await node.sql("INSERT INTO t VALUES (%s)", text)


async def await_comparison(standby: Node, primary: Node) -> None:
    end, comparison = (await primary.observe()).position, standby.server._comparison
    seen = await standby.until(
        "it has compared",
        lambda x: (
            x.ahead_until or (x.replayed >= end and x.receiver and x.receiver.pid == (comparison._compared_pid or 0))
        ),
    )
    assert seen.ahead_until is None


async def restart_agent(node: Node) -> None:
    await node.server.close()
    node.server = PostgresServer(node.config)


async def lose_rows(machine: Machine, *, switches: int = 0) -> tuple[Node, Node]:
    """Return a stopped primary that has lost ten rows, and its running standby."""
    ams = await machine.primary()
    fra = await machine.standby("fra", ams)
    await ams.sql("CREATE TABLE t (x text)")
    await ams.stop()
    data = ams.config.data_dir
    await run_program(("/bin/cp", "-a", str(data), f"{data}.snapshot"), {})
    await ams.start(PostgresRole.PRIMARY)
    await insert(ams, "old", 10)
    for _ in range(switches):
        await ams.sql("SELECT pg_logical_emit_message(false, '', ''), pg_switch_wal()")
    await await_comparison(fra, ams)
    await ams.stop(signal.SIGQUIT)
    shutil.rmtree(data)
    shutil.move(f"{data}.snapshot", data)
    return ams, fra


async def await_mark(node: Node) -> None:
    await node.until("it is marked", lambda x: x.ahead_until and (node.config.data_dir / "flightmode.ahead").exists())


@pytest.mark.parametrize(
    ("text", "count", "switches"), [("new", 3, 0), ("new" * 9, 20, 0), ("new", 3, 1), ("new", 3, 3)]
)
async def test_a_running_standby_is_marked(machine: Machine, text: str, count: int, switches: int) -> None:
    ams, fra = await lose_rows(machine, switches=switches)
    await ams.start(PostgresRole.PRIMARY)
    await insert(ams, text, count)
    await await_mark(fra)
    assert await fra.sql(ROWS) == [("old", 10)]


async def test_a_new_agent_knows_a_mixed_standby_at_once_and_without_the_primary(machine: Machine) -> None:
    ams, fra = await lose_rows(machine)
    comparison = fra.server._comparison
    await fra.until("its samples are stored", lambda _: comparison._stored == comparison._samples)
    await restart_agent(fra)
    await ams.start(PostgresRole.PRIMARY)
    await insert(ams, "new", 20)
    end = str((await ams.observe()).position)
    await until(lambda: fra.sql("SELECT 1 WHERE pg_last_wal_receive_lsn() >= %s::pg_lsn", end), "it has both histories")
    await ams.stop(signal.SIGQUIT)
    assert (await fra.observe()).ahead_until
    await await_mark(fra)


async def test_a_standby_that_nobody_sampled_connects_only_after_a_sample(machine: Machine) -> None:
    ams, fra = await lose_rows(machine)
    await restart_agent(fra)
    (fra.config.data_dir / "flightmode.samples").unlink(missing_ok=True)
    # As the agent's unit does.
    fra.config.passfile.unlink()
    await ams.start(PostgresRole.PRIMARY)
    await insert(ams, "new", 20)
    await until(lambda: b"no password supplied" in fra.config.log.read_bytes(), "it is refused")
    assert await fra.sql(ROWS) == [("old", 10)]
    await await_mark(fra)


async def test_a_new_agent_lets_a_healthy_standby_connect_again(machine: Machine) -> None:
    ams = await machine.primary()
    fra = await machine.standby("fra", ams)
    await restart_agent(fra)
    fra.config.passfile.unlink()
    await ams.stop()
    await ams.start(PostgresRole.PRIMARY)
    await await_comparison(fra, ams)


@pytest.mark.parametrize("is_stopped", [True, False])
async def test_a_standby_that_was_passed_keeps_its_rows_until_a_new_copy(machine: Machine, is_stopped: bool) -> None:
    ams, fra = await lose_rows(machine)
    await (fra.stop(signal.SIGQUIT) if is_stopped else fra.server.detach())
    await restart_agent(fra)
    (fra.config.data_dir / "flightmode.samples").write_bytes(bytes(64))
    await ams.start(PostgresRole.PRIMARY)
    await insert(ams, "new", 20)
    await fra.observe()
    await (fra.start(PostgresRole.STANDBY, ams) if is_stopped else fra.server.follow("ams"))
    await await_mark(fra)
    assert (await fra.until("it has replayed all", lambda x: x.starved)).following is None
    assert await fra.sql(ROWS) == [("old", 10)]
    await fra.stop()
    await fra.server.clone("ams")
    await fra.start(PostgresRole.STANDBY, ams)
    await await_comparison(fra, ams)


async def test_restarts_switches_and_failovers_mark_nothing(machine: Machine) -> None:
    leader = await machine.primary()
    standby = await machine.standby("fra", leader)
    await leader.sql("CREATE TABLE t (x text)")
    for how in (signal.SIGINT, signal.SIGQUIT):
        await leader.sql("SELECT pg_switch_wal()")
        await await_comparison(standby, leader)
        await standby.stop(how)
        await standby.start(PostgresRole.STANDBY, leader)
        await await_comparison(standby, leader)
        await leader.stop(how)
        await leader.start(PostgresRole.PRIMARY)
        await insert(leader, "row", 2)
        await await_comparison(standby, leader)
        await leader.stop(how)
        leader, standby = standby, leader
        await leader.server.detach()
        await leader.server.promote()
        await leader.until("it is a primary", lambda x: x.run is PostgresRunState.PRIMARY)
        await leader.server.prepare_primary((standby.config.name,))
        if how is signal.SIGQUIT:
            await standby.server.rewind(leader.config.name)
        await standby.start(PostgresRole.STANDBY, leader)
        await await_comparison(standby, leader)


async def test_a_stopped_leader_learns_whether_a_longer_standby_continues_its_wal(machine: Machine) -> None:
    async def is_equal() -> bool:
        # As after a boot.
        ams.config.passfile.unlink(missing_ok=True)
        own, _ = await read_local_copy(ams.config)
        return (await match_wal(ams.config, "fra", own, own.history)).is_equal

    ams, fra = await lose_rows(machine, switches=2)
    assert await is_equal()
    await fra.stop()
    with pytest.raises(SourceNotReady, match="can't query fra"):
        await is_equal()
    await ams.start(PostgresRole.PRIMARY)
    await insert(ams, "new", 2)
    ((segment,),) = await ams.sql("SELECT pg_walfile_name(pg_current_wal_lsn())")
    await ams.stop(signal.SIGQUIT)
    await fra.start(PostgresRole.STANDBY)
    end = (await read_local_copy(ams.config))[0].end
    await fra.until("it is longer", lambda x: x.replayed > end)
    assert not await is_equal()
    (fra.config.data_dir / "pg_wal" / segment).unlink()
    with pytest.raises(SourceNotReady, match="no longer has"):
        await is_equal()


async def test_a_standby_on_a_later_timeline_is_compared_in_the_file_of_its_fork(machine: Machine) -> None:
    ams, fra = await lose_rows(machine)
    await fra.server.detach()
    await fra.server.promote()
    history = (await fra.until("it is a primary", lambda x: x.run is PostgresRunState.PRIMARY)).history
    assert history is not None
    for path in (fra.config.data_dir / "pg_wal").glob("00000001*"):
        path.unlink(missing_ok=True)
    assert (await match_wal(ams.config, "fra", (await read_local_copy(ams.config))[0], history)).is_equal
    await ams.start(PostgresRole.PRIMARY)
    await insert(ams, "new", 2)
    await ams.stop(signal.SIGQUIT)
    own, _ = await read_local_copy(ams.config)
    assert history.contains_position(1, own.end)
    assert not (await match_wal(ams.config, "fra", own, history)).is_equal
