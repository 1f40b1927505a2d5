"""`export`, `import`, `restore` and `undo` handle values that the limit on memory keeps from an application."""

import asyncio
import subprocess

import psycopg
import pytest

from flightmode.errors import ExportFailed
from flightmode.operations.backups.restore_beside_cluster import RestoreTarget
from flightmode.parts.exports.export import export_database
from flightmode.postgres.sql.lift_import_workers import lift_import_workers
from flightmode.postgres.system.run_program import run_as_postgres
from tests.integration.import_bed import managed
from tests.integration.import_setup import Bed, bed, operate, source
from tests.integration.memory_limit_setup import GREEDY, LIMIT, observe_as_small_node, read_limit
from tests.integration.mistakes import Shop
from tests.integration.postgres_server import Machine, Node
from tests.integration.undo_setup import shop
from tests.wait import until

__all__ = ["bed", "shop", "source"]

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(600)]

TEXT_MB = 190
"""Even one copy exceeds the limit."""
BYTEA_MB = 60
TABLE = """
CREATE TABLE files (id int PRIMARY KEY, body text, content bytea); CREATE INDEX ON files (md5(body));
ALTER TABLE files SET (parallel_workers = 2)
"""
ROWS = f"""
INSERT INTO files SELECT 1, repeat('x', n << 20), NULL FROM generate_series({TEXT_MB}, {TEXT_MB}) AS n;
INSERT INTO files SELECT 2, NULL, repeat('y', n << 20)::bytea FROM generate_series({BYTEA_MB}, {BYTEA_MB}) AS n
"""
VIEW = "CREATE MATERIALIZED VIEW bodies AS SELECT body FROM files"
SIZES = "SELECT sum(octet_length(body)) >> 20, sum(octet_length(content)) >> 20 FROM files"


async def prefer_parallel_workers(node: Node) -> None:
    """Let only the workers read rows, so that a plan with one always meets its limit."""
    for setting in ("parallel_setup_cost = 0", "parallel_tuple_cost = 0", "parallel_leader_participation = off"):
        await node.sql(f"ALTER SYSTEM SET {setting}")
    await node.sql("SELECT pg_reload_conf()")


def check_application_is_limited(bed: Bed, database: str = "shop") -> None:
    with pytest.raises(psycopg.errors.OutOfMemory):
        bed.sql(GREEDY, database)


async def test_an_export_has_large_values_and_views_of_them(bed: Bed, machine: Machine) -> None:
    bed.sql(f"{TABLE}; {ROWS}; {VIEW}")
    await prefer_parallel_workers(bed.node)
    await observe_as_small_node(bed.node)
    dump = machine.base / "shop.sql"
    async with operate(bed, machine) as cluster_dir:
        await export_database(cluster_dir, "shop", dump, bed.told.append, overwrite=False)
    check_application_is_limited(bed)
    with managed() as stock:
        # Our servers of a later major write a setting that this one does not know.
        stop = f"-vON_ERROR_STOP={int(bed.node.config.pg_major == 15)}"
        psql = [bed.node.config.bin_dir / "psql", "-Xq", stop, "-f", dump, stock.url_with_password]
        await asyncio.to_thread(subprocess.run, psql, check=True)
        assert stock.sql(SIZES) == [(TEXT_MB, BYTEA_MB)]


async def test_an_export_fails_only_at_a_value_that_exceeds_the_owners_hard_limit(bed: Bed, machine: Machine) -> None:
    bed.sql(f"{TABLE}; {ROWS}")
    config = bed.node.config
    await run_as_postgres(config, ("prlimit", f"--pid={bed.node.pid}", f"--data={LIMIT}"))
    dump = machine.base / "shop.sql"
    async with operate(bed, machine) as cluster_dir:
        with pytest.raises(ExportFailed):
            await export_database(cluster_dir, "shop", dump, bed.told.append, overwrite=False)
        assert "out of memory" in bed.node.log.read_text()
        bed.sql("TRUNCATE files")
        await export_database(cluster_dir, "shop", dump, bed.told.append, overwrite=False)
    assert "CREATE TABLE public.files" in dump.read_text()


async def test_an_import_loads_large_values(bed: Bed) -> None:
    bed.source.sql(f"{TABLE}; {ROWS}; {VIEW}; SELECT lo_from_bytea(0, body::bytea) FROM files WHERE id = 1")
    await prefer_parallel_workers(bed.node)
    await observe_as_small_node(bed.node)
    result = await bed.ask("import")
    assert (result["state"], result["differing_views"]) == ("imported", [])
    assert bed.sql(SIZES) == [(TEXT_MB, BYTEA_MB)]
    assert bed.sql("SELECT proname FROM pg_proc WHERE proname ~ 'flightmode_import'") == []
    check_application_is_limited(bed)


async def test_a_live_import_applies_large_values_also_with_a_new_worker(bed: Bed) -> None:
    bed.source.sql(TABLE)
    await observe_as_small_node(bed.node)
    copy = await bed.follow()
    workers = "SELECT pid FROM pg_stat_subscription"
    ((first_pid,),) = await bed.node.sql(workers)
    await bed.node.sql(f"SELECT pg_terminate_backend({first_pid}, 30000)")
    await until(lambda: bed.node.sql(f"{workers} WHERE pid <> {first_pid}"), "a new worker")
    ((second_pid,),) = await bed.node.sql(workers)
    assert read_limit(second_pid) == LIMIT
    await lift_import_workers(bed.node.config)
    bed.source.sql(ROWS)
    await until(lambda: bed.sql(SIZES, copy), "the rows", equals=[(TEXT_MB, BYTEA_MB)])
    check_application_is_limited(bed, copy)
    assert (await bed.ask("finish"))["state"] == "finished"


async def test_the_end_of_a_live_import_helps_a_worker_that_fails_at_a_large_value(bed: Bed) -> None:
    bed.source.sql(TABLE)
    await observe_as_small_node(bed.node)
    await bed.follow()
    await bed.node.sql("SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_subscription")
    bed.source.sql(ROWS)
    await until(lambda: "cannot allocate memory" in bed.node.log.read_text(), "the worker to fail")
    assert (await bed.ask("finish"))["state"] == "finished"
    assert bed.sql(SIZES) == [(TEXT_MB, BYTEA_MB)]


async def fill_and_limit(shop: Shop, database: str = "postgres") -> None:
    await shop.psql(TABLE, ROWS, "ALTER TABLE files OWNER TO app", database=database)
    await prefer_parallel_workers(shop.node)
    await observe_as_small_node(shop.node)


async def test_a_restore_brings_back_a_table_with_large_values(shop: Shop) -> None:
    await fill_and_limit(shop)
    moment_s = float(await shop.psql("SELECT extract(epoch FROM clock_timestamp())"))
    await shop.psql("DROP TABLE files")
    await shop.restoring.restore_tables(RestoreTarget(moment_s, ("files",)))
    await shop.restoring.restore_tables(RestoreTarget(moment_s, ("files",), into="old"))
    assert await shop.psql(SIZES, "SET search_path = old", SIZES) == "\n".join([f"{TEXT_MB}|{BYTEA_MB}"] * 2)


async def test_a_rehearsal_reads_large_values(shop: Shop) -> None:
    await fill_and_limit(shop)
    moment_s = float(await shop.psql("SELECT extract(epoch FROM clock_timestamp())"))
    await shop.psql("DROP TABLE files")
    await shop.restoring.start_scratch_server(moment_s)
    await shop.restoring.scratch.verify_all_data()


@pytest.mark.parametrize("mistake", ["DELETE FROM files", "UPDATE files SET body = '', content = ''"])
async def test_an_undo_brings_back_large_values(shop: Shop, mistake: str) -> None:
    await fill_and_limit(shop)
    await shop.undo(await shop.mistake(mistake))
    assert await shop.psql(SIZES) == f"{TEXT_MB}|{BYTEA_MB}"


async def test_an_undo_brings_back_a_database_with_large_values(shop: Shop) -> None:
    await shop.psql("CREATE DATABASE archive OWNER app")
    await fill_and_limit(shop, "archive")
    await shop.undo(await shop.mistake("DROP DATABASE archive"))
    assert await shop.psql(SIZES, database="archive") == f"{TEXT_MB}|{BYTEA_MB}"
