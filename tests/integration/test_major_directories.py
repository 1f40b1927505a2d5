"""A primary and its standby get a new major version. These tests use real servers."""

import asyncio
import hashlib
import pickle
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any
from unittest import mock

import psycopg
import pytest
from psycopg import sql

from flightmode.errors import SourceNotReady, StandbyDiffers, UpgradeBlocked, UpgradeFailed
from flightmode.model.postgres.postgres_state import PostgresRole, PostgresRunState
from flightmode.model.postgres.upgrade_disk_state import UpgradeStage
from flightmode.parts.staging.postgres.remove_production_secrets import run_psql_script
from flightmode.postgres.major_upgrade import carry_over_logical_slots, gather_facts
from flightmode.postgres.major_upgrade.pg_upgrade import read_control_data
from flightmode.postgres.major_upgrade.upgrade_steps import LocalMajorUpgrade
from flightmode.postgres.major_upgrade.workspace import UpgradeWorkspace, old_wal_dir
from flightmode.postgres.system import durable_file_operations, postmaster
from flightmode.postgres.system.run_program import run_as_postgres
from tests.integration.major_directories_setup import promote
from tests.integration.major_steps import of, programs, release, start_closed, stop_both, upgrade_both
from tests.integration.postgres_server import SMALL, Machine, Node, need
from tests.integration.stored_origins import FUNCTIONS, create_origins_sql
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]

LOGICAL = (*SMALL, ("wal_level", "logical"))
SHOP = """
CREATE EXTENSION pg_trgm; CREATE EXTENSION amcheck;
CREATE TYPE mood AS ENUM ('glad');
CREATE TABLE rows (i serial PRIMARY KEY, note text, mood mood);
CREATE INDEX ON rows USING gin (note gin_trgm_ops);
INSERT INTO rows (note) SELECT md5(i::text) FROM generate_series(1, 20000) AS i;
INSERT INTO rows (note) SELECT string_agg(md5(i::text), '') FROM generate_series(1, 9000) AS i;
DELETE FROM rows WHERE i % 7 = 0;
CREATE UNLOGGED TABLE cache (i serial PRIMARY KEY); INSERT INTO cache DEFAULT VALUES;
CREATE TABLE parts (i int) PARTITION BY RANGE (i); CREATE TABLE part PARTITION OF parts DEFAULT;
INSERT INTO parts VALUES (1), (2);
SELECT lo_from_bytea(4711, 'large');
ALTER DEFAULT PRIVILEGES GRANT EXECUTE ON FUNCTIONS TO app;
ALTER ROLE postgres SET statement_timeout = '1ms'
"""
LEDGER = "SELECT count(*), md5(string_agg(i || note, '' ORDER BY i)), lo_get(4711) FROM rows"


async def pair(machine: Machine, **changed: Any) -> tuple[Node, Node]:
    ams = await machine.primary(**changed)
    fra = await machine.standby("fra", of=ams, **changed)
    await ams.server.set_sync_names(("fra",))
    await ams.sql(SHOP)
    await ams.sql("VACUUM rows")
    return ams, fra


def fingerprint(directory: Path) -> dict[Path, bytes]:
    found = (path for path in directory.rglob("*") if path.is_file())
    return {path: hashlib.md5(path.read_bytes()).digest() for path in found}


async def check_intact(node: Node) -> None:
    config = node.config
    where = (f"--host={config.socket_dir}", f"--port={config.port}", "--username=postgres")
    amcheck = (str(config.bin_dir / "pg_amcheck"), "--heapallindexed", "--parent-check", *where)
    await run_as_postgres(config, ("env", "PGOPTIONS=-cstatement_timeout=0", *amcheck, "postgres"))
    await node.stop()
    await run_as_postgres(config, (str(config.bin_dir / "pg_checksums"), "--check", str(config.data_dir)))


@pytest.mark.parametrize(("old", "new"), [(15, 18), (15, 16), (17, 18), (15, 19), (18, 19)])
async def test_the_upgraded_standby_streams_and_has_every_row_after_its_promotion(old: int, new: int) -> None:
    need(str(old))
    need(str(new))
    async with Machine(str(old)) as machine:
        ams, fra = await pair(machine)
        await ams.sql("ALTER SYSTEM SET work_mem = '7MB'")
        await run_psql_script(ams.config, "postgres", f"{create_origins_sql()}; {FUNCTIONS}")
        before, mood = await ams.sql(LEDGER), await ams.sql("SELECT 'mood'::regtype::oid")

        await upgrade_both(ams, fra, new)

        assert await ams.sql(LEDGER) == before
        assert await ams.sql("SELECT count(*) FROM cache") == [(1,)]
        assert await ams.sql("SELECT sync_state FROM pg_stat_replication") == [("quorum",)]
        async with await psycopg.AsyncConnection.connect(ams.client()) as client:
            assert client.info.server_version // 10000 == new
        await ams.sql("INSERT INTO rows (note) VALUES ('new'); UPDATE rows SET note = note || 'x'")
        after = await ams.sql(LEDGER)
        await of(fra).finish()
        await ams.stop(signal.SIGQUIT)
        await promote(fra)
        await of(fra).finish()
        progress = await of(fra).read_progress()
        await of(fra).remove_old_directory()

        assert (progress.stage, progress.warnings) == (UpgradeStage.FINISHED, ())
        assert progress.new_identifier == (await of(ams).read_progress()).new_identifier
        assert progress.new_identifier not in ("", progress.old_identifier)
        assert await fra.sql(LEDGER) == after
        assert await fra.sql("SELECT 'mood'::regtype::oid") == mood
        assert await fra.sql("INSERT INTO cache DEFAULT VALUES RETURNING i") == [(1,)]
        shown = "SELECT current_setting('work_mem'), current_setting('wal_segment_size')"
        assert await fra.sql(shown) == [("7MB", "4MB")]
        assert await fra.sql("SELECT attname FROM pg_stats WHERE tablename = 'parts'") == [("i",)]
        outdated = "SELECT FROM pg_available_extensions WHERE installed_version <> default_version"
        assert await fra.sql(outdated) == []
        left = {each.name for each in fra.config.data_dir.parent.glob("data*")}
        assert left == {"data", old_wal_dir(fra.config.data_dir).name}
        await check_intact(fra)


async def test_until_the_swap_the_standby_can_go_back_with_every_commit() -> None:
    need("18")
    async with Machine("15") as machine:
        ams, fra = await pair(machine)
        before = await ams.sql(LEDGER)
        await stop_both(ams, fra, 18)
        untouched = fingerprint(fra.config.data_dir)
        await of(ams).upgrade()
        with pytest.raises(SourceNotReady):
            await of(fra).build_standby("ams")
        old = ams.config
        await start_closed(ams, 18)
        await of(fra).build_standby("ams")
        await ams.sql("DELETE FROM rows")
        with pytest.raises(UpgradeFailed, match="still runs"):
            await of(ams).roll_back()
        await ams.stop()

        for node in (ams, fra, ams, fra):
            await of(node).roll_back()

        assert fingerprint(fra.config.data_dir) == untouched
        assert (await ams.observe()).run is PostgresRunState.ABSENT
        assert len(durable_file_operations.list_replaced_data_dirs(old.data_dir)) == 2
        assert {(await of(node).read_progress()).stage for node in (ams, fra)} == {UpgradeStage.NONE}
        await fra.start(PostgresRole.STANDBY)
        await promote(fra)
        await fra.server.prepare_primary(("ams",))
        await ams.end()
        ams = await machine.standby("ams", of=fra)
        assert await ams.sql(LEDGER) == await fra.sql(LEDGER) == before
        assert await of(fra).find_obstacles(18) == ()


KILLED = """
import asyncio, pickle, sys
from flightmode.postgres.major_upgrade.upgrade_steps import LocalMajorUpgrade
config, programs = pickle.loads(bytes.fromhex(sys.argv[1]))
asyncio.run(LocalMajorUpgrade(config, programs.get).upgrade())
"""


async def test_pg_upgrade_begins_again_after_a_killed_agent_and_after_a_cancellation() -> None:
    need("18")
    async with Machine("15") as machine:
        ams, fra = await pair(machine)
        before, data_dir = await ams.sql(LEDGER), ams.config.data_dir
        await stop_both(ams, fra, 18)
        given = pickle.dumps((ams.config, {x: programs(x) for x in (15, 18)})).hex()
        agent = await asyncio.create_subprocess_exec(sys.executable, "-c", KILLED, given)
        try:
            await until(lambda: postmaster.list_processes(data_dir), "the old server runs")
        finally:
            agent.kill()
            await agent.wait()
        assert (await of(ams).read_progress()).stage is UpgradeStage.BUILDING

        second = asyncio.create_task(of(ams).upgrade())
        disabled = data_dir / "global" / "pg_control.old"
        await until(lambda: second.done() or disabled.exists(), "it links the files")
        second.cancel()
        with suppress(asyncio.CancelledError):
            await second
        assert not postmaster.list_processes(data_dir)
        assert not postmaster.list_processes(UpgradeWorkspace(ams.config).beside)

        await of(ams).upgrade()
        await start_closed(ams, 18)
        await of(fra).build_standby("ams")
        await release(ams, fra, 18)
        await ams.stop(signal.SIGQUIT)
        await promote(fra)
        assert await fra.sql(LEDGER) == before
        await check_intact(fra)


async def test_a_standby_that_missed_the_last_changes_is_not_built() -> None:
    need("18")
    async with Machine("15") as machine:
        ams, fra = await pair(machine)
        for node in (ams, fra):
            await of(node).prepare(18)
        await fra.stop()
        await ams.stop()
        await of(ams).upgrade()
        await start_closed(ams, 18)
        with pytest.raises(StandbyDiffers, match="Latest checkpoint location"):
            await of(fra).build_standby("ams")
        with pytest.raises(UpgradeFailed, match="stage is building"):
            await of(fra).switch_data_dir()


async def test_an_adopted_cluster_keeps_its_locale_its_segment_size_and_its_files() -> None:
    need("18")
    async with Machine("15") as machine:
        ams = machine.node("ams")
        config = ams.config
        how = ("--username=postgres", "--locale=C", "--encoding=LATIN1", "--wal-segsize=32")
        await run_as_postgres(config, (str(config.bin_dir / "initdb"), "-N", *how, str(config.data_dir)))
        durable_file_operations.create_empty_directory(config, config.data_dir / "conf.d")
        durable_file_operations.write_durably(config, config.data_dir / "conf.d" / "own.conf", "work_mem = 9MB\n")
        durable_file_operations.write_durably(config, config.data_dir / "postgresql.conf", "include_dir 'conf.d'\n")
        await ams.start(PostgresRole.PRIMARY)
        await of(ams).prepare(18)
        await ams.stop()
        await of(ams).upgrade()
        await start_closed(ams, 18)

        control = await read_control_data(ams.config)
        assert control["Data page checksum version"] == "0"
        assert int(control["Bytes per WAL segment"]) == 32 << 20
        made = "SELECT DISTINCT pg_encoding_to_char(encoding), datcollate FROM pg_database"
        assert await ams.sql(made) == [("LATIN1", "C")]
        assert await ams.sql("SHOW work_mem") == [("9MB",)]


IN_THE_WAY = (
    "CREATE TABLE kinds (fine regclass, search regconfig[], rights aclitem)",
    "CREATE EXTENSION adminpack",
    "CREATE DATABASE shut ALLOW_CONNECTIONS false",
    "CREATE SUBSCRIPTION feed CONNECTION '' PUBLICATION p WITH (connect = false)",
    "SELECT pg_create_physical_replication_slot('barman')",
    "SELECT pg_create_logical_replication_slot('search', 'test_decoding')",
    "CREATE FUNCTION f() RETURNS bool LANGUAGE c AS '$libdir/old_snapshot', 'pg_old_snapshot_time_mapping'",
    "ALTER SYSTEM SET vacuum_defer_cleanup_age = 5",
    "BEGIN; PREPARE TRANSACTION 'payment'",
)


async def test_each_obstacle_is_named_and_nothing_is_begun() -> None:
    need("18")
    async with Machine("15") as machine:
        ams = await machine.primary(parameters=(*LOGICAL, ("max_prepared_transactions", "2")))
        assert await of(ams).find_obstacles(18) == ()
        await ams.sql("CREATE TYPE pair AS (named regproc); CREATE TABLE nested (pair pair)")
        with pytest.raises(UpgradeBlocked, match=r"reg\* data types.*public\.nested\.pair"):
            await of(ams).prepare(18)
        durable_file_operations.create_empty_directory(ams.config, machine.base / "fast")
        await ams.sql(sql.SQL("CREATE TABLESPACE fast LOCATION {}").format(f"{machine.base}/fast"))
        for statement in IN_THE_WAY:
            await ams.sql(statement)

        found = {each.name: each.problem.partition(": ")[2] for each in await of(ams).find_obstacles(18)}

        assert found == {
            "tablespace": "fast",
            "prepared_transaction": "payment",
            "subscription": "feed",
            "closed_database": "shut",
            "physical_slot": "barman",
            "idle_slot": "search",
            "column_type": "postgres.public.kinds.rights (aclitem), postgres.public.kinds.search (regconfig[])",
            "extension": "adminpack",
            "library": "$libdir/old_snapshot",
            "setting": 'unrecognized configuration parameter "vacuum_defer_cleanup_age"',
        }
        with pytest.raises(UpgradeBlocked, match="DROP TABLESPACE"):
            await of(ams).prepare(18)
        assert [each.name for each in ams.config.data_dir.parent.glob("data*")] == ["data"]
        nowhere = LocalMajorUpgrade(ams.config, lambda _: machine.base)
        assert [each.name for each in await nowhere.find_obstacles(18)] == ["programs"]


CHANGES = "SELECT data FROM pg_logical_slot_get_changes('shop', NULL, NULL) WHERE data ~ 'INSERT'"


async def with_consumer(machine: Machine) -> tuple[Node, Node]:
    """Prepare a pair.  The tests read its slot with SQL, so that no consumer is connected."""
    ams, fra = await pair(machine, parameters=LOGICAL)
    await ams.sql("SELECT pg_create_logical_replication_slot('shop', 'test_decoding')")
    with mock.patch.dict(gather_facts._OF_CLUSTER, idle_slot="SELECT WHERE false"):
        for node in (ams, fra):
            await of(node).prepare(18)
    await ams.sql("INSERT INTO part VALUES (3)")
    return ams, fra


async def consume_until_noted(ams: Node) -> None:
    noting = asyncio.create_task(of(ams).record_logical_slots())
    while not noting.done():
        await ams.sql(CHANGES)
    await noting


@pytest.mark.parametrize("old", ["15", "17"])
async def test_a_consumer_gets_the_first_change_after_the_upgrade(old: str) -> None:
    need(old)
    need("18")
    async with Machine(old) as machine:
        ams, fra = await with_consumer(machine)
        await consume_until_noted(ams)
        await ams.server.probe_write()
        await ams.sql("ANALYZE part")
        end = (await ams.stop()).position
        await fra.until("it has replayed the shutdown", lambda seen: seen.replayed > end)
        await fra.stop()
        await of(ams).upgrade()
        await start_closed(ams, 18)
        await of(ams).recreate_slots()
        await of(fra).build_standby("ams")
        await release(ams, fra, 18)

        await ams.sql("INSERT INTO part VALUES (4)")

        assert await ams.sql(CHANGES) == [("table public.part: INSERT: i[integer]:4",)]
        assert await fra.sql("SELECT slot_name FROM pg_replication_slots") == [("shop",)]


async def test_the_upgrade_does_not_begin_if_a_consumer_would_miss_a_change(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    need("18")
    async with Machine("15") as machine:
        ams, _ = await with_consumer(machine)
        with monkeypatch.context() as patch:
            patch.setattr(carry_over_logical_slots, "CATCH_UP_S", 0.1)
            with pytest.raises(UpgradeBlocked, match="slots shop"):
                await of(ams).record_logical_slots()
        await consume_until_noted(ams)
        await ams.sql("INSERT INTO part VALUES (4)")
        await ams.stop()

        with pytest.raises(UpgradeFailed, match="would miss"):
            await of(ams).upgrade()

        await of(ams).roll_back()
        await ams.start(PostgresRole.PRIMARY)
        assert await ams.sql(CHANGES) == [("table public.part: INSERT: i[integer]:4",)]


AUDITED = """
CREATE TABLE logins (at timestamptz);
CREATE FUNCTION note() RETURNS event_trigger LANGUAGE plpgsql AS
  'BEGIN IF NOT pg_is_in_recovery() THEN INSERT INTO public.logins VALUES (now()); END IF; END';
CREATE EVENT TRIGGER audit ON login EXECUTE FUNCTION note()
"""


async def test_no_code_of_the_user_runs_in_the_servers_of_pg_upgrade() -> None:
    """The standby links its own files, and would never get what that code writes."""
    need("17")
    need("18")
    async with Machine("17") as machine:
        ams = await machine.primary(parameters=(*SMALL, ("shared_preload_libraries", "pg_prewarm")))
        await ams.sql(AUDITED)
        ((name,),) = await ams.sql("SELECT pg_relation_filepath('logins')")
        await of(ams).prepare(18)
        await ams.stop()
        old, new = ams.config.data_dir, UpgradeWorkspace(ams.config).beside
        (old / "autoprewarm.blocks").unlink(missing_ok=True)
        before = (old / name).read_bytes()

        await of(ams).upgrade()

        has_run = {"worker": (new / "autoprewarm.blocks").exists()}
        has_run["trigger"] = (new / name).read_bytes() != before
        assert has_run == {"worker": False, "trigger": False}
