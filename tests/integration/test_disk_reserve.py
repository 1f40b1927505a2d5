"""The disk's reserve and the search for a growing table, with one real PostgreSQL on a small file system."""

import asyncio
import os
import shutil
import signal
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from types import SimpleNamespace

import psycopg
import pytest

from chaos import disks
from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.postgres.datadir import disk_reserve
from flightmode.postgres.datadir.disk_reserve import reserve_path, resize_reserve
from flightmode.postgres.datadir.free_space import measure_free_space
from flightmode.postgres.limits.table_sizes import TableFiles, find_heaviest_table, measure_relation_files
from flightmode.postgres.server import PostgresServer
from flightmode.postgres.settings import CONF, render_full_disk_include
from flightmode.steward.disk_reserve import DiskReserveKeeper
from flightmode.steward.monitors.table_growth import TableGrowthWatch
from tests.integration.postgres_server import Machine, Node
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.parametrize("machine", ["15"], indirect=True)]
needs_disk = pytest.mark.skipif(disks.missing() is not None, reason="it needs a file system")

EVENTS = "CREATE TABLE events (id serial PRIMARY KEY, body text); ALTER TABLE events ALTER body SET STORAGE EXTERNAL"
MEGABYTE = "INSERT INTO events (body) VALUES (repeat('x', 1000000))"
READ_ONLY = "SHOW default_transaction_read_only"


@dataclass
class SmallServer:
    node: Node
    disk: disks.Disks
    keeper: DiskReserveKeeper

    @property
    def reserve_bytes(self) -> int:
        return reserve_path(self.node.config.data_dir).stat().st_size

    def leave_free(self, megabytes: int) -> None:
        home = self.node.config.data_dir.parent
        with (home / disks.FILLER).open("wb") as filler:
            os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(home).free - (megabytes << 20))


@asynccontextmanager
async def small_server(machine: Machine) -> AsyncIterator[SmallServer]:
    home = machine.base / "disk"
    home.mkdir()
    shutil.chown(home, machine.user.pw_uid, machine.user.pw_gid)
    disk = disks.Disks(machine.base, ["ams"], 1000, kb_per_file=64)
    disk.put_under("ams", home)
    try:
        node = await machine.primary(data_dir=home / "data")
        await node.sql(EVENTS)
        server = SmallServer(node, disk, DiskReserveKeeper(node.config))
        await server.keeper.check()
        yield server
    finally:
        for node in machine.nodes.values():
            await node.end()
        disks.unmount_all(machine.base)


async def run_as_root(node: Node, command: str) -> int:
    environment = {**os.environ, "PATH": f"{node.config.bin_dir}:{os.environ['PATH']}"}
    return await (await asyncio.create_subprocess_shell(command, env=environment, cwd="/")).wait()


@needs_disk
@pytest.mark.slow
@pytest.mark.parametrize(
    ("runaway", "repair"),
    [
        ("INSERT INTO events (body) SELECT repeat('x', 1000000) FROM generate_series(1, 5000)", "TRUNCATE events"),
        (f"DO $$ BEGIN LOOP {MEGABYTE}; COMMIT; END LOOP; END $$", "DROP TABLE events"),
        (f"DO $$ BEGIN LOOP {MEGABYTE}; COMMIT; END LOOP; END $$", "DELETE FROM events WHERE id > 3"),
    ],
    ids=["one statement, TRUNCATE", "a procedure, DROP", "a procedure, DELETE"],
)
async def test_a_writer_that_never_returns_is_ended_and_the_repair_works(
    machine: Machine, runaway: str, repair: str
) -> None:
    async with small_server(machine) as server:
        node = server.node
        whole_bytes = server.reserve_bytes
        server.leave_free(380)
        keeping = asyncio.create_task(server.keeper.run())
        try:
            with pytest.raises(psycopg.errors.AdminShutdown):
                await node.sql(runaway)
            with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
                await node.sql(MEGABYTE)
            assert server.reserve_bytes < whole_bytes
            keeping.cancel()
            await asyncio.wait({keeping})
            # A new steward continues.
            keeping = asyncio.create_task(DiskReserveKeeper(node.config).run())
            fresh = PostgresServer(node.config)
            assert (await node.observe(fresh)).disk_free == 0
            await fresh.close()

            await node.sql(f"BEGIN READ WRITE; {repair}; COMMIT")
            await node.sql("VACUUM")
            await node.sql("CHECKPOINT")
            await until(lambda: node.sql(READ_ONLY), "writes resume", equals=[("off",)])
            assert server.reserve_bytes == whole_bytes
        finally:
            keeping.cancel()
            await asyncio.wait({keeping})


@needs_disk
@pytest.mark.slow
async def test_a_server_that_a_full_disk_has_stopped_starts_read_only_and_can_truncate(machine: Machine) -> None:
    async with small_server(machine) as server:
        node = server.node
        for _ in range(5):
            await node.sql(MEGABYTE)
        server.disk.fill("ams")
        with pytest.raises(psycopg.errors.DiskFull):
            await node.sql("TRUNCATE events")
        await node.stop(signal.SIGQUIT)
        # As after a boot.
        shutil.rmtree(node.config.socket_dir)

        await server.keeper.check()
        await node.start(PostgresRole.PRIMARY)

        assert await node.sql(READ_ONLY) == [("on",)]
        disk = await TableGrowthWatch(node.config, lambda: 0.0).measure(True)
        assert disk is not None
        assert disk.table is not None
        assert (disk.table.name, disk.table.truncate_command) == ("public.events in database postgres", "")
        await node.sql("BEGIN READ WRITE; TRUNCATE events; COMMIT")


@needs_disk
@pytest.mark.slow
async def test_a_query_that_fills_the_disk_with_temporary_files_is_ended_and_writes_resume(machine: Machine) -> None:
    async with small_server(machine) as server:
        server.leave_free(300)
        keeping = asyncio.create_task(server.keeper.run())
        try:
            with pytest.raises(psycopg.errors.AdminShutdown):
                await server.node.sql("SELECT count(*) FROM generate_series(1, 1000000000)")
            await until(lambda: server.node.sql(READ_ONLY), "writes resume", equals=[("off",)])
        finally:
            keeping.cancel()
            await asyncio.wait({keeping})


@pytest.fixture
def free_space(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """What each disk reports.  With this size, the reserve has 8 MB, and the disk is full below 4 MB."""
    usage = SimpleNamespace(total=64 << 20, free=60 << 20)
    monkeypatch.setattr(disk_reserve, "shutil", SimpleNamespace(disk_usage=lambda _: usage))
    return usage


@pytest.mark.slow_but_first
@pytest.mark.parametrize("has_reserve", [True, False], ids=["with a reserve", "the reserve can't be made"])
async def test_a_stop_ends_only_older_writers_and_never_outlives_its_cause(
    machine: Machine, free_space: SimpleNamespace, has_reserve: bool
) -> None:
    node = await machine.primary()
    if not has_reserve:
        reserve_path(node.config.data_dir).symlink_to("nowhere")
    keeper = DiskReserveKeeper(node.config)
    await keeper.check()
    await node.sql(EVENTS)
    async with AsyncExitStack() as stack:
        writer, reader, repair = [await stack.enter_async_context(await connect(node)) for _ in range(3)]
        await writer.execute(f"BEGIN; {MEGABYTE}")
        await reader.execute("BEGIN; SELECT")

        free_space.free = 0
        await keeper.check()

        await until(lambda: node.sql(READ_ONLY), "writes stop", equals=[("on",)])
        assert measure_free_space(node.config, 0.0).free == 0, "so it hands over, and is not promoted"
        await until(lambda: node.sql("SELECT count(backend_xid) FROM pg_stat_activity"), "no writer", equals=[(0,)])
        stopped_wall_s = time.time()
        await until(
            lambda: node.sql("SELECT now() > to_timestamp(%s)", stopped_wall_s + 0.2), "later", equals=[(True,)]
        )
        await repair.execute("BEGIN READ WRITE; TRUNCATE events")
        await keeper.check()
        await repair.execute("COMMIT")
        await reader.execute("COMMIT")
        with pytest.raises(psycopg.OperationalError):
            await writer.execute("COMMIT")

    free_space.free = 60 << 20
    await DiskReserveKeeper(node.config).check()

    await until(lambda: node.sql(READ_ONLY), "writes resume", equals=[("off",)])
    assert reserve_path(node.config.data_dir).exists() is has_reserve


async def connect(node: Node) -> psycopg.AsyncConnection:
    return await psycopg.AsyncConnection.connect(
        host=str(node.config.socket_dir), port=node.config.port, user="postgres", dbname="postgres", autocommit=True
    )


async def test_a_data_directory_that_is_a_link_to_another_disk_gets_no_reserve(machine: Machine) -> None:
    data_dir = machine.base / "linked"
    data_dir.symlink_to("/proc")
    resize_reserve(data_dir, 1 << 20)
    assert not reserve_path(data_dir).exists()


@pytest.mark.slow
async def test_a_running_server_of_an_older_release_gets_the_include_without_a_restart(machine: Machine) -> None:
    node = await machine.primary()
    conf = node.config.data_dir / CONF
    include = render_full_disk_include(node.config)
    conf.write_text(conf.read_text().replace(f"{include}\n", ""))

    upgraded = PostgresServer(node.config)
    await node.observe(upgraded)
    await upgraded.close()

    assert include in conf.read_text()


async def find_largest_table(node: Node) -> tuple[TableFiles, int]:
    by_database = measure_relation_files(node.config.data_dir)
    database = max(by_database, key=lambda oid: by_database[oid].total())
    table = await find_heaviest_table(node.config, database, by_database[database])
    assert table is not None
    return table, sum(by_database[database][file_node] for file_node in table.file_nodes)


@pytest.mark.slow
async def test_a_table_with_any_name_is_found_with_all_its_parts_and_its_command_empties_it(machine: Machine) -> None:
    node = await machine.primary()
    database = "shop's `x` $(y)?a=b/%"
    table = '"Ünï; code"."a\'b""c\n`d` \\ $HOME"'
    await node.sql(psycopg.sql.SQL("CREATE DATABASE {}").format(psycopg.sql.Identifier(database)))
    async with await psycopg.AsyncConnection.connect(
        host=str(node.config.socket_dir), port=node.config.port, user="postgres", dbname=database, autocommit=True
    ) as link:
        await link.execute(
            f"""
            CREATE SCHEMA "Ünï; code";
            CREATE TABLE {table} (id int PRIMARY KEY, body text) PARTITION BY HASH (id);
            ALTER TABLE {table} ALTER body SET STORAGE EXTERNAL;
            CREATE TABLE even PARTITION OF {table} FOR VALUES WITH (MODULUS 2, REMAINDER 0);
            CREATE TABLE odd PARTITION OF {table} FOR VALUES WITH (MODULUS 2, REMAINDER 1);
            INSERT INTO {table} SELECT id, repeat('x', 40000) FROM generate_series(1, 100) AS id;
            CREATE TABLE larger_than_one_partition AS SELECT repeat('x', 1000) FROM generate_series(1, 3000)
            """.encode()
        )
        sizes = await link.execute("SELECT pg_total_relation_size('even') + pg_total_relation_size('odd')")
        ((expected_bytes,),) = await sizes.fetchall()

        files, size_bytes = await find_largest_table(node)

        assert size_bytes == pytest.approx(expected_bytes, rel=0.03)
        assert files.name.isprintable()
        assert files.name.endswith(f" in database {database}")
        assert "`" not in files.truncate_command
        assert await run_as_root(node, files.truncate_command) == 0
        assert await (await link.execute(f"SELECT count(*) FROM {table}".encode())).fetchall() == [(0,)]


@pytest.mark.slow
@pytest.mark.parametrize(
    "obstacle",
    [
        "CREATE TABLE notes (event int REFERENCES events)",
        "CREATE TRIGGER t BEFORE TRUNCATE ON events EXECUTE FUNCTION suppress_redundant_updates_trigger()",
    ],
    ids=["a foreign key", "a trigger"],
)
async def test_no_truncate_is_printed_that_would_fail_or_run_a_users_code(machine: Machine, obstacle: str) -> None:
    node = await machine.primary()
    await node.sql(f"{EVENTS}; {MEGABYTE}; {MEGABYTE}; {obstacle}")

    files, _ = await find_largest_table(node)

    assert (files.name, files.truncate_command) == ("public.events in database postgres", "")


@pytest.mark.slow
async def test_the_command_spares_the_tables_that_inherit_from_the_named_one(machine: Machine) -> None:
    node = await machine.primary()
    heir = "CREATE TABLE orders () INHERITS (events); INSERT INTO orders DEFAULT VALUES"
    await node.sql(f"{EVENTS}; {MEGABYTE}; {MEGABYTE}; {heir}")

    files, _ = await find_largest_table(node)

    assert await run_as_root(node, files.truncate_command) == 0
    assert await node.sql("SELECT tableoid::regclass::text FROM events") == [("orders",)]


@pytest.mark.slow
async def test_a_disk_that_other_files_have_filled_gets_no_command_for_the_largest_table(
    machine: Machine, free_space: SimpleNamespace
) -> None:
    node = await machine.primary()
    await node.sql(f"{EVENTS}; {MEGABYTE}; {MEGABYTE}")
    watch = TableGrowthWatch(node.config, time.monotonic)
    assert await watch.measure(True) is None

    free_space.free = 0
    await DiskReserveKeeper(node.config).check()
    disk = await watch.measure(True)

    assert disk is not None
    assert disk.table is not None
    assert (disk.table.name, disk.table.truncate_command) == ("public.events in database postgres", "")
