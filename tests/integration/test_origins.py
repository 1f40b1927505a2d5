"""Data and WAL with the replication origins of version 0.2.0 still open, and the origins are dropped."""

import time
from dataclasses import replace

import psycopg
import pytest

from flightmode.model.backups.backup_archive import BackupKind
from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.operations.backups.restore_beside_cluster import RestoreTarget
from flightmode.postgres import replication_origin_limit
from flightmode.postgres.replication_origin_limit import ORIGINS, origin_limit_setting
from flightmode.postgres.replication_origins import ReplicationOrigins
from flightmode.postgres.server import PostgresServer
from flightmode.postgres.system.run_program import run_as_postgres
from flightmode.postgres.wal.waldump import SegmentReader
from flightmode.steward.drop_replication_origins import OriginsRemoval
from tests.integration.changes_setup import lines
from tests.integration.mistakes import backed_up, shop_on
from tests.integration.postgres_server import Machine, Node, need
from tests.integration.restore_bench import bench_of
from tests.integration.stored_origins import FUNCTIONS, create_origins_sql
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]

COUNT = "SELECT count(*) FROM pg_replication_origin"
TAKE = "SELECT pg_replication_origin_session_setup('flightmode_proxy_7')"
MARK = "SELECT pg_replication_origin_xact_setup('0/11', '2001-02-03 04:05:06+00')"
"""The time is far from now, so that code which took it for the commit's time would fail."""


async def store_origins(node: Node, *databases: str) -> None:
    """Create the origins, and their functions in `postgres` and the other databases."""
    await shop_on(node).psql(create_origins_sql())
    for name in ("postgres", *databases):
        await shop_on(node).psql(FUNCTIONS, database=name)


async def count_objects(node: Node, *databases: str) -> list[int]:
    """Return the number of origins, and then the number of functions in each database."""
    functions = "SELECT count(*) FROM pg_proc WHERE starts_with(proname, 'flightmode_')"
    shop = shop_on(node)
    return [int(await shop.psql(COUNT)), *[int(await shop.psql(functions, database=name)) for name in databases]]


async def use_origins(node: Node, count: int) -> None:
    """Commit with each of so many origins.  Every server that replays this needs their places."""
    for number in range(count):
        name = f"flightmode_proxy_{number}"
        await shop_on(node).psql(f"SELECT pg_replication_origin_session_setup('{name}')", MARK, "SELECT txid_current()")


async def restart(node: Node, of: Node | None = None) -> None:
    await node.stop()
    await node.start(PostgresRole.PRIMARY if of is None else PostgresRole.STANDBY, of)


@pytest.mark.parametrize("flavour", ["15", "18"])
async def test_our_origins_and_functions_are_dropped_whenever_they_appear(flavour: str) -> None:
    need(flavour)
    async with Machine(flavour) as machine:
        ams = await machine.primary(peers=())
        removal = OriginsRemoval(ReplicationOrigins(ams.config))
        await shop_on(ams).psql("SELECT pg_replication_origin_create('flightmode_mine')", "CREATE DATABASE shop")
        await removal.remove()
        await store_origins(ams, "template1", "shop")
        await use_origins(ams, 3)
        assert await count_objects(ams, "postgres", "template1", "shop") == [ORIGINS + 1, 6, 6, 6]
        for _ in range(2):
            await removal.remove()
            assert await count_objects(ams, "postgres", "template1", "shop") == [1, 0, 0, 0]
        assert await ams.sql("SELECT count(*) FROM pg_replication_origin_status") == [(0,)]


@pytest.mark.parametrize("flavour", ["15", "18"])
async def test_a_session_with_an_origin_keeps_everything_and_goes_on_committing(flavour: str) -> None:
    need(flavour)
    async with Machine(flavour) as machine:
        ams = await machine.primary(peers=())
        removal = OriginsRemoval(ReplicationOrigins(ams.config))
        positions = "SELECT local_id, remote_lsn FROM pg_replication_origin_status ORDER BY 1"
        await store_origins(ams)
        await ams.sql("SELECT flightmode_take_origin(), flightmode_leave_origin()")
        async with await psycopg.AsyncConnection.connect(ams.client(), autocommit=True) as client:
            taken = await client.execute("SELECT flightmode_take_origin()")
            assert await taken.fetchall() == [(2,)]
            before = await ams.sql(positions)
            await removal.remove()
            assert await count_objects(ams, "postgres") == [ORIGINS, 6]
            assert await ams.sql(positions) == before, "the free origin still names its owner"
            await client.execute("SELECT flightmode_set_token('0/1', now()), txid_current()")
            await client.execute("SELECT flightmode_leave_origin()")
        await removal.remove()
        assert await count_objects(ams, "postgres") == [0, 0]


async def test_a_function_that_cannot_be_dropped_yet_holds_nothing_else_back(machine: Machine) -> None:
    ams = await machine.primary(peers=())
    removal = OriginsRemoval(ReplicationOrigins(ams.config))
    shop = shop_on(ams)
    await shop.psql("CREATE DATABASE closed", "CREATE DATABASE shop")
    await store_origins(ams, "closed", "shop")
    await shop.psql(
        "CREATE VIEW mine AS SELECT flightmode_take_origin()", "ALTER DATABASE closed ALLOW_CONNECTIONS false"
    )
    await removal.remove()
    await shop.psql("ALTER DATABASE closed ALLOW_CONNECTIONS true")
    assert await count_objects(ams, "postgres", "closed", "shop") == [0, 1, 6, 0]
    assert await ams.sql("TABLE mine") == [(None,)]
    await shop.psql("DROP VIEW mine", "CREATE DATABASE copy TEMPLATE closed")
    await removal.remove()
    assert await count_objects(ams, "postgres", "closed", "copy") == [0, 0, 0, 0]


async def test_a_standby_replays_the_removal_of_origins_with_their_older_names(machine: Machine) -> None:
    ams = await machine.primary()
    await ams.server.prepare_primary(("fra",))
    fra = await machine.standby("fra", ams)
    await shop_on(ams).psql(create_origins_sql("flightmode_"))
    await ams.sql("SELECT pg_replication_origin_advance('flightmode_3', '0/1')")
    counts = f"SELECT ({COUNT}), count(*) FROM pg_replication_origin_status"
    await until(lambda: fra.sql(counts), "fra has the origins", equals=[(ORIGINS, 1)])
    await OriginsRemoval(ReplicationOrigins(fra.config)).remove()
    assert await fra.sql(counts) == [(ORIGINS, 1)]
    await OriginsRemoval(ReplicationOrigins(ams.config)).remove()
    await until(lambda: fra.sql(counts), "fra has none", equals=[(0, 0)])
    await restart(fra, ams)
    assert await fra.sql(counts) == [(0, 0)]


async def test_the_room_does_not_grow_while_new_settings_are_rejected(machine: Machine) -> None:
    ams = await machine.primary()
    await ams.server.close()
    ams.server = PostgresServer(replace(ams.config, parameters=(("work_mem", "much"),)))
    await restart(ams)
    shown = await ams.sql("SELECT current_setting(%s)", origin_limit_setting(machine.flavour.major))
    assert shown == [("138",)]


async def test_commits_with_an_origin_are_read_like_others(machine: Machine) -> None:
    ams = await machine.primary(peers=())
    shop = shop_on(ams)
    await shop.psql("CREATE TABLE orders (id int)", "CHECKPOINT")
    since_s = time.time()
    await store_origins(ams)
    await shop.psql(
        TAKE,
        MARK,
        "BEGIN; SAVEPOINT a; INSERT INTO orders VALUES (1), (2); COMMIT",
        "BEGIN; DELETE FROM orders; ROLLBACK",
        "BEGIN; SAVEPOINT a; DROP TABLE orders; COMMIT",
    )
    answer = await shop.changes(since_s)
    assert lines(answer) == [["public.orders +2 ~0 -0"], ["DROP TABLE public.orders"]]
    name = await shop.psql("SELECT pg_walfile_name(pg_switch_wal() - 1)")
    reader = SegmentReader(ams.config, ams.config.data_dir.with_name("read"))
    await reader.reset_directories()
    await run_as_postgres(ams.config, ("/bin/cp", str(shop.restoring.server.wal / name), str(reader.spool)))
    dump = (str(ams.config.bin_dir / "pg_waldump"), "-rTransaction", str(reader.spool / name))
    printed = await run_as_postgres(ams.config, dump)
    assert "; origin: node 8, lsn 0/11, at 2001-02-03" in printed
    commits = await reader.read_commits(reader.spool / name)
    assert len(commits) == printed.count("desc: COMMIT") + printed.count("desc: ABORT")
    assert all(since_s < each.wall_s < time.time() for each in commits[-3:])


@pytest.mark.parametrize("flavour", ["15", "18"])
async def test_a_backup_from_before_the_room_is_restored_through_wal_with_origins(
    flavour: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replication_origin_limit, "ORIGINS", 0)
    async with bench_of(flavour) as bench:
        await bench.archive.prepare()
        await bench.archive.back_up(BackupKind.FULL)
        monkeypatch.undo()
        await bench.primary.server.prepare_primary(())
        await restart(bench.primary)
        await store_origins(bench.primary)
        await use_origins(bench.primary, 12)
        moment_s = await bench.write(1)
        await shop_on(bench.primary).psql(TAKE, MARK, "DELETE FROM orders")
        await bench.store()
        assert await bench.batches(moment_s) == [1]


@pytest.mark.timeout(300)
async def test_undo_and_the_restore_of_a_table_work_with_origins_and_their_functions() -> None:
    need("15")
    async with Machine("15") as machine, backed_up(machine) as shop:
        await shop.node.server.prepare_primary(())
        await store_origins(shop.node)
        await shop.psql("CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1)")
        moment_s = time.time()
        for mistake in ("DELETE FROM orders", "DROP TABLE orders"):
            since_s = time.time()
            await shop.psql(TAKE, MARK, mistake)
            (found,) = (await shop.changes(since_s)).transactions
            await shop.undo(found.id)
            assert await shop.psql("TABLE orders") == "1"
        (back,) = await shop.restoring.restore_tables(RestoreTarget(moment_s, ("orders",), into="old"))
        assert (back.missing, await shop.psql("TABLE old.orders")) == ((), "1")
