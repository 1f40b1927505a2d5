"""The end of a stopped directory's WAL, and what a clone makes of it."""

import asyncio
import signal

import pytest

from flightmode.model.postgres.old_data import OldDataFate
from flightmode.model.postgres.postgres_state import PostgresRole, PostgresRunState
from flightmode.model.wal.longest_history import Copy
from flightmode.model.wal.lsn import Lsn
from flightmode.postgres.datadir import old_data
from flightmode.postgres.datadir.begin_timeline import begin_timeline
from flightmode.postgres.datadir.wal_end import read_local_copy
from tests.integration.postgres_server import Machine

pytestmark = [pytest.mark.integration, pytest.mark.slow]


async def test_the_end_is_where_a_recovery_ends(machine: Machine) -> None:
    ams = await machine.primary()
    for last in ("pg_logical_emit_message(true, 'a', repeat('x', 5000000))", "pg_switch_wal()"):
        await ams.sql(f"SELECT {last}")
        await ams.stop(signal.SIGQUIT)
        own, _ = await read_local_copy(ams.config)
        await ams.start(PostgresRole.STANDBY)
        seen = await ams.until("it has replayed all", lambda seen: seen.starved)
        assert (own.history, own.end) == (seen.history, seen.replayed)
        await ams.server.promote()
        await ams.until("it is promoted", lambda seen: seen.run is PostgresRunState.PRIMARY)


async def test_a_record_that_is_cut_off_shows_its_end_and_a_timeline_begins_before_it(machine: Machine) -> None:
    ams = await machine.primary()
    await ams.sql("SELECT pg_switch_wal()")
    ((at, name, offset),) = await ams.sql(
        "SELECT at::text, file_name, file_offset"
        " FROM pg_logical_emit_message(true, 'a', repeat('x', 50000)) at, pg_walfile_name_offset(at)"
    )
    await ams.stop(signal.SIGQUIT)
    with (ams.config.data_dir / "pg_wal" / name).open("r+b") as file:
        file.seek((offset // 8192 - 1) * 8192)
        file.write(bytes(3 * 8192))
    own, next_end = await read_local_copy(ams.config)
    assert own.end + 50000 < next_end == Lsn.parse(at)
    await begin_timeline(ams.config, (2,))
    assert (await read_local_copy(ams.config))[0].history.timeline_end_lsn(1) == own.end


async def test_a_bad_sector_between_the_redo_location_and_the_checkpoint_ends_the_wal(machine: Machine) -> None:
    ams = await machine.primary(parameters=(("checkpoint_timeout", "30s"), ("checkpoint_completion_target", "0.1")))
    await ams.sql("CREATE TABLE rows AS SELECT i FROM generate_series(1, 100000) i")
    # The backup's checkpoint is spread, so these rows are written between its REDO location and its record.
    spread = asyncio.create_task(ams.sql("SELECT pg_backup_start('spread', false)"))
    while not spread.done():
        await ams.sql("INSERT INTO rows SELECT generate_series(1, 100)")
    await spread
    ((redo, checkpoint),) = await ams.sql("SELECT redo_lsn::text, checkpoint_lsn::text FROM pg_control_checkpoint()")
    sector = Lsn((Lsn.parse(redo) + Lsn.parse(checkpoint)) // 2 // 512 * 512)
    ((name, offset),) = await ams.sql(f"SELECT * FROM pg_walfile_name_offset('{sector}')")
    await ams.stop(signal.SIGQUIT)
    with (ams.config.data_dir / "pg_wal" / name).open("r+b") as file:
        file.seek(offset)
        file.write(bytes(512))
    own, _ = await read_local_copy(ams.config)
    assert Lsn.parse(redo) < own.end <= sector + 8


async def test_a_clone_marks_the_data_that_was_ahead(machine: Machine) -> None:
    ams = await machine.primary()
    fra = await machine.standby("fra", ams)
    await fra.stop()
    await ams.no_walsenders()
    await ams.sql("CREATE TABLE later ()")

    def judge(_: object, own: Copy | None, leader_end: Lsn) -> OldDataFate:
        assert own is not None
        assert own.end < leader_end
        return OldDataFate.AHEAD

    await fra.server.clone("ams", judge)
    assert len(list(fra.config.data_dir.parent.glob("data.old-*-ahead"))) == 1
    # It frees what it has promised, and leaves nothing that could start.
    assert old_data.measure_old_data(fra.config) > 20e6
    old_data.delete_old_data(fra.config, fra.config.data_dir.with_name("data.clone"))
    assert (await fra.observe()).run is PostgresRunState.ABSENT


async def test_a_crashed_primary_begins_a_timeline_at_its_end_and_its_standby_follows(machine: Machine) -> None:
    ams = await machine.primary()
    fra = await machine.standby("fra", ams)
    await fra.stop()
    await ams.sql("CREATE TABLE later AS SELECT 1")
    await ams.stop(signal.SIGKILL)
    end = (await read_local_copy(ams.config))[0].end
    await begin_timeline(ams.config, (2,))
    await ams.start(PostgresRole.PRIMARY)
    seen = await ams.observe()
    assert seen.history is not None
    assert (seen.history.timelines, seen.history.timeline_end_lsn(1)) == ((1, 3), end)
    await fra.start(PostgresRole.STANDBY, ams)
    await fra.until("it follows", lambda now: now.replayed >= seen.position)
    assert await fra.sql("TABLE later") == [(1,)]
