"""A server comes back after a crash or a long absence: stale pids, missing WAL, full disks."""

import asyncio
import shutil
import signal
import time

import pytest

from flightmode.errors import NoRoomForCopy, PostgresCommandFailed
from flightmode.model.postgres.postgres_state import PostgresRole, PostgresRunState, PostgresView
from flightmode.postgres.datadir import initdb_clone_rewind as copying
from flightmode.postgres.datadir.diverged_wal import locate_diverged_wal
from flightmode.postgres.datadir.replaced_dirs import ReplacedDirUpkeep
from flightmode.postgres.server import PostgresServer
from flightmode.postgres.system import durable_file_operations
from tests.integration.postgres_server import SMALL, Machine, Node
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]


async def test_a_number_that_somebody_else_has_by_now_is_no_postmaster(machine: Machine) -> None:
    """After a power loss, pids are reused, and PostgreSQL only checks whether one is in use."""
    ams = await machine.primary()
    await ams.stop(signal.SIGKILL)
    config = ams.config
    left = config.data_dir / "postmaster.pid"
    of_the_dead = left.read_text().splitlines()
    somebody = await asyncio.create_subprocess_exec("sleep", "600", user=config.uid, group=config.gid)
    try:
        durable_file_operations.write_durably(config, left, "\n".join([str(somebody.pid), *of_the_dead[1:], ""]))
        await ams.start(PostgresRole.PRIMARY)
        assert left.read_text().splitlines()[0] == str(ams.pid)
    finally:
        somebody.kill()
        await somebody.wait()


async def test_a_standby_whose_wal_is_gone_tells_that_it_starves(machine: Machine) -> None:
    """Its receiver can't show this: it reports `streaming` at each attempt, until it is refused."""
    ams = await machine.primary(parameters=(*SMALL, ("wal_keep_size", "0")))
    fra = await machine.standby("fra", ams)
    assert not (await fra.observe()).starved
    await fra.stop()
    await ams.no_walsenders()
    await ams.sql("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
    for _ in range(3):
        await ams.sql("SELECT pg_logical_emit_message(false, 'test', 'a segment is not empty')")
        await ams.sql("SELECT pg_switch_wal()")
        await ams.sql("CHECKPOINT")
    await ams.server.prepare_primary(("fra",))
    await fra.start(PostgresRole.STANDBY, ams)

    def starves(seen: PostgresView) -> bool:
        return seen.starved

    starved = await fra.until("it starves", starves)
    anew = PostgresServer(ams.config)
    assert starved.position < (await ams.observe(anew)).oldest_wal
    await anew.close()


async def test_a_copy_that_would_not_fit_is_not_begun(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    """The old data stays beside the copy, and a copy that fills the disk is retried endlessly."""
    ams = await machine.primary()
    fra = await machine.standby("fra", ams)
    await fra.stop()
    usage = shutil.disk_usage(fra.config.data_dir)
    monkeypatch.setattr(copying.shutil, "disk_usage", lambda _: usage._replace(free=1_000_000))
    with pytest.raises(NoRoomForCopy, match=r"a copy of ams needs 0\.0 GB, but 0\.0 GB are free"):
        await fra.server.clone("ams")
    assert (await fra.observe()).run is PostgresRunState.STOPPED
    await fra.start(PostgresRole.STANDBY, ams)


async def test_a_copy_needs_no_ordinary_connection(machine: Machine) -> None:
    """Clients may hold all connections, or somebody may have revoked CONNECT."""
    ams = await machine.primary()
    fra = await machine.standby("fra", ams)
    await ams.sql("REVOKE CONNECT ON DATABASE postgres FROM PUBLIC")
    await fra.stop()
    await ams.no_walsenders()
    await fra.server.clone("ams")
    await fra.start(PostgresRole.STANDBY, ams)


def segments_of(node: Node) -> set[str]:
    return {each.name for each in (node.config.data_dir / "pg_wal").glob("?" * 24)}


async def redo_file(node: Node) -> str:
    """Write several segments of WAL during a checkpoint. Return the segment of its redo point."""
    # A spread checkpoint pauses for 0.1 s after each page, so these pages take over a minute.
    await node.sql("UPDATE rows SET i = i")
    checkpoint = asyncio.create_task(node.sql("SELECT pg_backup_start('slow', fast => false)"))

    async def begun() -> bool:
        query = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'CheckpointWriteDelay'"
        return bool(await node.sql(query))

    await until(begun, "the checkpoint has begun")
    written = "SELECT count(pg_logical_emit_message(false, 'x', repeat('x', 1000))) "
    await node.sql(f"{written} FROM generate_series(1, 20000)")
    # Hurry it with a setting: CHECKPOINT would write a second checkpoint after this one.
    await node.sql("ALTER SYSTEM SET checkpoint_completion_target = 0")
    await node.sql("SELECT pg_reload_conf()")
    await checkpoint
    distance = "SELECT checkpoint_lsn - redo_lsn, redo_wal_file FROM pg_control_checkpoint()"
    ((far, name),) = await node.sql(distance)
    assert far > 3 * (4 << 20)
    return str(name)


async def test_a_rewound_primary_finds_the_wal_that_its_successor_has_removed(
    machine: Machine,
) -> None:
    """Recovery starts at the redo point of the last common checkpoint.

    pg_rewind removes the WAL that its source lacks, and the server would wait for it forever.
    """
    parameters = (*SMALL, ("wal_keep_size", "0"))
    ams = await machine.primary(parameters=parameters)
    fra = await machine.standby("fra", ams, parameters=parameters)
    await ams.sql("CREATE TABLE rows AS SELECT i FROM generate_series(1, 100000) i")
    needed = await redo_file(ams)
    position = (await ams.observe()).position
    await fra.until("it has all", lambda seen: seen.replayed >= position)
    await ams.stop(signal.SIGKILL)
    await fra.server.detach()
    await fra.until("no receiver is left", lambda seen: seen.receiver is None)
    await fra.server.promote()
    await fra.until("it is a primary", lambda seen: seen.run is PostgresRunState.PRIMARY)
    # This checkpoint removes the old WAL, because no slot exists yet.
    await fra.sql("CHECKPOINT")
    await fra.server.prepare_primary(("ams",))
    await fra.sql("INSERT INTO rows VALUES (0)")
    assert needed in segments_of(ams)
    assert needed not in segments_of(fra)
    await ams.server.rewind("fra")
    assert not ams.config.data_dir.with_name(f"{ams.config.data_dir.name}.wal").exists()
    await ams.start(PostgresRole.STANDBY, fra)
    await ams.until("it streams", lambda seen: bool(seen.receiver and seen.receiver.streaming))
    assert await ams.sql("SELECT count(*) FROM rows WHERE i = 0") == [(1,)]


async def test_a_rewind_keeps_the_wal_that_it_undoes(machine: Machine) -> None:
    ams = await machine.primary()
    fra = await machine.standby("fra", ams)
    await ams.sql("CREATE TABLE notes (body text)")
    position = (await ams.observe()).position
    await fra.until("it has all", lambda seen: seen.replayed >= position)
    await fra.server.detach()
    await fra.until("no receiver is left", lambda seen: seen.receiver is None)
    await ams.sql("INSERT INTO notes VALUES ('only the old primary has this')")
    await ams.stop(signal.SIGKILL)
    await fra.server.promote()
    promoted = await fra.until("it is a primary", lambda seen: seen.run is PostgresRunState.PRIMARY)
    await fra.server.prepare_primary(("ams",))
    place = locate_diverged_wal(ams.config.data_dir)
    await ams.server.rewind("fra", promoted.history)
    (kept,) = place.iterdir()
    assert b"only the old primary has this" in kept.read_bytes()
    ReplacedDirUpkeep(ams.config).expire(lambda _: None, time.time() + 8 * 86400)
    assert not kept.exists()


async def test_a_rewind_fails_if_nobody_has_the_wal_that_leads_on(machine: Machine) -> None:
    """This happens to an old image of a machine, whose slot has advanced since.

    pg_rewind succeeds, but the server would wait for that WAL forever and refuse all logins.
    """
    parameters = (*SMALL, ("wal_keep_size", "0"))
    ams = await machine.primary(parameters=parameters)
    fra = await machine.standby("fra", ams, parameters=parameters)
    await ams.stop(signal.SIGKILL)
    await fra.server.detach()
    await fra.until("no receiver is left", lambda seen: seen.receiver is None)
    await fra.server.promote()
    await fra.until("it is a primary", lambda seen: seen.run is PostgresRunState.PRIMARY)
    for _ in range(3):
        await fra.sql("SELECT pg_logical_emit_message(false, 'test', 'a segment is not empty')")
        await fra.sql("SELECT pg_switch_wal()")
        await fra.sql("CHECKPOINT")
    await fra.server.prepare_primary(("ams",))
    with pytest.raises(PostgresCommandFailed, match=r"fra no longer has 00000002\w{16}"):
        await ams.server.rewind("fra")
    data = (await ams.observe()).data
    assert data is not None
    assert data.unfinished == "rewind"
    await ams.server.clone("fra")
    await ams.start(PostgresRole.STANDBY, fra)
