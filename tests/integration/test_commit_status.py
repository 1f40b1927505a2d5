"""A real standby notices that its pg_xact lacks commits, and a healthy one never thinks so."""

import asyncio
import os
import signal
from collections.abc import Callable
from pathlib import Path

import psycopg
import pytest

from flightmode.errors import SourceNotReady
from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.model.postgres.server_failure import FailureStage
from flightmode.postgres.health.commit_status import find_missing_commit
from flightmode.postgres.server import PostgresServer
from flightmode.postgres.system.run_program import run_as_postgres
from tests.integration.guarded_etcd import empty_file, zero_file
from tests.integration.postgres_server import SMALL, Machine, Node
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]

IDS_IN_FILE = 1 << 20
SUBTRANSACTIONS = """DO $$ BEGIN FOR i IN 1..70000 LOOP
    BEGIN INSERT INTO orders VALUES (i); EXCEPTION WHEN unique_violation THEN NULL; END;
END LOOP; END $$"""
"""They fill at least one whole page of pg_xact."""


async def catch_up(standby: Node, primary: Node) -> None:
    await primary.sql("SELECT pg_current_xact_id()")
    await primary.sql("CHECKPOINT")
    ((position,),) = await primary.sql("SELECT pg_current_wal_lsn()")
    query = "SELECT pg_last_wal_replay_lsn() >= %s::pg_lsn FROM pg_stat_wal_receiver WHERE status = 'streaming'"
    await until(lambda: standby.sql(query, position), "the standby catches up", equals=[(True,)])


async def assert_sound(standby: Node, primary: Node) -> None:
    await catch_up(standby, primary)
    assert await find_missing_commit(standby.config, primary.config.name) is None


async def freeze_databases(primary: Node) -> None:
    await primary.sql("ALTER DATABASE template0 ALLOW_CONNECTIONS true")
    config = primary.config
    argv = (str(config.bin_dir / "vacuumdb"), "-aF", "-h", str(config.socket_dir), "-p", str(config.port))
    await run_as_postgres(config, argv)


async def skip_to_id(primary: Node, next_id: int) -> None:
    """Continue at this transaction ID, as pg_upgrade does.  All older rows are frozen."""
    await freeze_databases(primary)
    await primary.stop()
    config = primary.config
    options = ("-x", str(next_id), "-u", str(next_id), str(config.data_dir))
    await run_as_postgres(config, (str(config.bin_dir / "pg_resetwal"), *options))
    segment = config.data_dir / f"pg_xact/{next_id // IDS_IN_FILE:04X}"
    with segment.open("ab") as file:
        file.truncate(IDS_IN_FILE // 4)
    os.chown(segment, config.uid, config.gid)
    await primary.start(PostgresRole.PRIMARY)


async def test_a_standby_with_a_zeroed_file_is_unreadable_until_it_has_a_new_copy(machine: Machine) -> None:
    ams = await machine.primary()
    fra = await machine.standby("fra", of=ams)
    await ams.sql("CREATE TABLE orders AS SELECT 1 AS id")
    await catch_up(fra, ams)
    await fra.stop()
    zero_file(fra.config.data_dir / "pg_xact/0000")
    await ams.sql("CREATE TABLE later ()")
    await fra.start(PostgresRole.STANDBY, ams)
    running = await fra.until("it finds the damage", lambda view: view.failure is not None)
    assert running.failure is not None
    assert running.failure.stage is FailureStage.COMMIT_STATUS
    await fra.stop()
    for stopped in (await fra.look(), await fra.observe(PostgresServer(fra.config))):
        assert stopped.failure is not None
        assert (stopped.data, stopped.failure.stage) == (None, FailureStage.CONTROL_FILES)
        assert "pg_xact is damaged" in stopped.failure.message
    await ams.no_walsenders()
    await fra.server.clone("ams")
    assert (await fra.look()).data is not None
    assert (await fra.start(PostgresRole.STANDBY, ams)).failure is None
    await assert_sound(fra, ams)
    assert await fra.sql("SELECT id FROM orders") == [(1,)]


@pytest.mark.parametrize("damage", [zero_file, empty_file, os.unlink])
async def test_an_older_file_is_checked_across_a_wraparound_and_may_be_truncated(
    damage: Callable[[Path], None],
) -> None:
    async with Machine("15") as machine:
        ams = await machine.primary()
        for next_id in (1_500_000_000, 3_000_000_000, (1 << 32) - 40_000):
            await skip_to_id(ams, next_id)
        await ams.server.prepare_primary(("fra", "lhr"))
        await ams.sql("CREATE TABLE orders (id int) WITH (autovacuum_enabled = off)")
        await freeze_databases(ams)
        fra = await machine.standby("fra", of=ams)
        await ams.sql(SUBTRANSACTIONS)
        await assert_sound(fra, ams)
        await fra.stop()
        damage(fra.config.data_dir / "pg_xact/0FFF")
        await fra.start(PostgresRole.STANDBY, ams)
        await fra.until("it finds the damage", lambda view: view.failure is not None)
        lhr = await machine.standby("lhr", of=ams)
        await freeze_databases(ams)
        assert not (ams.config.data_dir / "pg_xact/0FFF").exists()
        await assert_sound(lhr, ams)


async def test_open_crashed_and_unreplayed_transactions_are_no_damage(machine: Machine) -> None:
    ams = await machine.primary()
    fra = await machine.standby("fra", of=ams)
    await ams.sql("CREATE TABLE orders (id int)")
    address = f"host={ams.config.socket_dir} port={ams.config.port} user=postgres"
    session = await psycopg.AsyncConnection.connect(address)
    try:
        await session.execute(SUBTRANSACTIONS)
        await assert_sound(fra, ams)
        await fra.sql("SELECT pg_wal_replay_pause()")
        await until(lambda: fra.sql("SELECT pg_get_wal_replay_pause_state()"), "it pauses", equals=[("paused",)])
        await session.commit()
        assert await find_missing_commit(fra.config, "ams") is None
        await fra.sql("SELECT pg_wal_replay_resume()")
        await session.execute(SUBTRANSACTIONS)
        await catch_up(fra, ams)
        await asyncio.gather(ams.stop(signal.SIGQUIT), fra.stop(signal.SIGQUIT))
    finally:
        await session.close()
    await ams.start(PostgresRole.PRIMARY)
    await fra.start(PostgresRole.STANDBY, ams)
    await assert_sound(fra, ams)
    assert (await fra.look()).failure is None


async def test_commits_behind_an_open_transaction_are_compared_when_it_has_ended() -> None:
    async with Machine("15") as machine:
        ams = await machine.primary(parameters=(*SMALL, ("max_prepared_transactions", "1")))
        fra = await machine.standby("fra", of=ams, parameters=ams.config.parameters)
        await ams.sql("CREATE TABLE orders (id int)")
        await ams.sql("BEGIN; SELECT pg_current_xact_id(); PREPARE TRANSACTION 'open'")
        await ams.sql(SUBTRANSACTIONS)
        await assert_sound(fra, ams)
        await fra.stop()
        zero_file(fra.config.data_dir / "pg_xact/0000", keep_bytes=8192)
        await fra.start(PostgresRole.STANDBY, ams)
        await assert_sound(fra, ams)
        assert (await fra.look()).failure is None
        await ams.sql("COMMIT PREPARED 'open'")
        await fra.until("it finds the damage", lambda view: view.failure is not None)


async def test_a_diverged_standby_is_not_judged_until_it_is_rewound(machine: Machine) -> None:
    ams = await machine.primary()
    fra = await machine.standby("fra", of=ams)
    await catch_up(fra, ams)
    await fra.server.detach()
    await fra.sql("SELECT pg_promote()")
    for _ in range(20):
        await ams.sql("BEGIN; SELECT pg_current_xact_id(); ROLLBACK")
        await fra.sql("SELECT pg_current_xact_id()")
    await fra.server.prepare_primary(("ams",))
    await fra.sql("CHECKPOINT")
    await ams.stop()
    await ams.start(PostgresRole.STANDBY, fra)
    with pytest.raises(SourceNotReady, match="does not receive the timeline"):
        await find_missing_commit(ams.config, "fra")
    await ams.stop()
    await ams.server.rewind("fra")
    await ams.start(PostgresRole.STANDBY, fra)
    await assert_sound(ams, fra)
