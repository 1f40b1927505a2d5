"""Restores an earlier moment beside a running server."""

import asyncio
from dataclasses import replace
from functools import partial

import pytest

from flightmode.errors import ArchiveUnreachable, MomentUnreachable, PostgresCommandFailed
from flightmode.model.backups.backup_archive import BackupKind
from flightmode.operations.backups.commit_after_restore_target import request_marker_commit
from flightmode.operations.backups.restore_beside_cluster import RestoreTarget
from flightmode.parts.staging.postgres.build_copy import StagingContentOptions, StagingCopyBuilder
from flightmode.postgres.sql.non_utf8_names import build_dbname_argument
from flightmode.postgres.system.run_program import run_as_postgres
from flightmode.postgres.wal.position_and_retention_slot import LocalWal
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.integration.restore_setup import Scene, scene, stores
from tests.wait import until

__all__ = ["scene"]

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(300)]


async def test_a_moment_before_the_first_backup_is_refused(scene: Scene) -> None:
    with pytest.raises(MomentUnreachable):
        await scene.restoring.restore_tables(RestoreTarget(await scene.now_s() - 3600))


ODD_NAMES = """
DO $$ DECLARE odd name := (SELECT datname FROM pg_database WHERE datname::text > 'zz'); BEGIN
  EXECUTE format('CREATE ROLE %I LOGIN PASSWORD %L', odd, 'of production');
  EXECUTE format('ALTER ROLE %I SET work_mem = 5000', odd);
  EXECUTE format('ALTER DATABASE %I OWNER TO %I', odd, odd);
END $$
"""
ODD_THINGS = """
CREATE FOREIGN DATA WRAPPER far; CREATE SERVER far FOREIGN DATA WRAPPER far;
CREATE USER MAPPING FOR "zz\udce9" SERVER far; CREATE USER MAPPING FOR PUBLIC SERVER far
"""


async def test_a_copy_is_looked_through_and_staged_whatever_its_names_are(scene: Scene) -> None:
    """Run the steps of a rehearsal and of `staging up` on a role and a database in LATIN1."""
    config = scene.primary.config
    psql, odd = (str(config.bin_dir / "psql"), "-XAt"), "zz\udce9"
    latin = "l='1"
    await scene.primary.sql("CREATE DATABASE \"l='1\" ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0")
    make = f"-cCREATE DATABASE \"{odd}\" ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0"
    await run_as_postgres(config, (*psql, build_dbname_argument(config, latin), make))
    await scene.primary.sql(ODD_NAMES)
    await run_as_postgres(config, (*psql, build_dbname_argument(config, odd), f"-c{ODD_THINGS}"))
    await scene.restoring.start_scratch_server(None)
    await scene.restoring.scratch.verify_all_data()
    copy = StagingCopyBuilder(config, config.data_dir.with_name("staging"), config.user)
    copy.prepare_directory()
    try:
        await replace(scene.restoring, scratch=copy.scratch).start_scratch_server(None)
        ready = await copy.build_copy(StagingContentOptions("CREATE TABLE scrubbed ()", odd), (), config.port, {})
        assert (odd, odd) in ready.logins.databases
        assert ready.logins.secrets == {"app": ready.password, odd: ready.password}
        single = (str(config.bin_dir / "postgres"), "--single", f"-D{copy.scratch.data_dir}")
        left = "SELECT 'left: ' || count(*) FROM pg_user_mappings"
        assert "left: 0" in await run_as_postgres(config, (*single, "-cssl=off", odd), given=left)
    finally:
        copy.remove()


async def test_a_storage_that_takes_nothing_more_still_gives_back_what_it_has(scene: Scene) -> None:
    """A full storage behaves like this.  A failed restore leaves nothing on the primary's disk."""
    await scene.primary.sql("CREATE TABLE orders AS SELECT generate_series(1, 10) AS id")
    moment_s = await scene.now_s()
    last = await scene.restoring.server.finish_segment()

    async def is_stored() -> bool:
        return last in await scene.restoring.archive.list_segments(last[:16])

    await until(is_stored, "the last changes to be stored")
    scene.steward.cancel()
    await scene.primary.sql("DROP TABLE orders")
    restoring = replace(scene.restoring, stored_s=0.5)
    (taken,) = (await restoring.restore_tables(RestoreTarget(moment_s, ("orders",))))[0].tables
    assert taken.rows == await scene.count("orders") == 10
    with pytest.raises(MomentUnreachable, match="ends before that moment"):
        await restoring.restore_tables(RestoreTarget(await scene.now_s(), ("customers",)))
    assert not restoring.scratch.room.exists()


async def test_the_newest_moment_waits_for_a_segment_that_a_later_one_has_overtaken(
    scene: Scene,
) -> None:
    """Otherwise recovery would stop at the missing segment, and the restore look complete."""
    restoring = scene.restoring
    scene.steward.cancel()
    await scene.primary.sql("CREATE TABLE orders AS SELECT 1 AS id")
    late = await restoring.server.finish_segment()
    steward = asyncio.create_task(stores(restoring.archive, restoring.server, late))
    try:
        with pytest.raises(ArchiveUnreachable, match="were not archived within"):
            await replace(restoring, stored_s=5.0).restore_tables(RestoreTarget(None))
        await restoring.archive.push_segment(restoring.server.wal / late)
        await restoring.restore_tables(RestoreTarget(None))
    finally:
        steward.cancel()
    assert await restoring.scratch.tables.find_table("orders", None)


async def test_a_quiet_moment_is_reached_once_the_primary_has_stored_a_commit_and_not_before(
    scene: Scene,
) -> None:
    """The restore runs on a node that is not the primary.  At first no steward answers."""
    server, config = scene.restoring.server, scene.primary.config

    async def marks(_: float) -> None:
        last = await server.finish_segment()

        async def is_stored() -> bool:
            return last in await scene.restoring.archive.list_segments(last[:16])

        await until(is_stored, "the last changes to be stored")

    await marks(0)
    await scene.primary.sql("CREATE TABLE orders AS SELECT 1 AS id")
    wanted = RestoreTarget(await scene.now_s())
    elsewhere = replace(
        scene.restoring,
        server=LocalWal(replace(config, socket_dir=config.data_dir)),
        stored_s=0.0,
        mark=partial(request_marker_commit, MemoryStore(MemoryCluster()), "main"),
    )
    with pytest.raises(MomentUnreachable, match=r"last commit was at 2.*steward has not answered"):
        await elsewhere.restore_tables(wanted)
    assert not elsewhere.scratch.room.exists()
    await replace(elsewhere, mark=marks).restore_tables(wanted)
    assert await elsewhere.scratch.tables.find_table("orders", None)


async def test_a_server_that_needs_huge_pages_is_restored_beside_itself(scene: Scene) -> None:
    """The running server may hold all huge pages.  A test machine has none, which is the same."""
    await scene.primary.sql("ALTER SYSTEM SET huge_pages = 'on'")
    await scene.restoring.archive.back_up(BackupKind.FULL)
    await scene.restoring.restore_tables(RestoreTarget(None))
    assert await scene.restoring.scratch.read_wal_position()


MANY_TABLES = """
DO $$ BEGIN FOR n IN 1..1500 LOOP
  EXECUTE format('CREATE TABLE many_%s ()', n);
  IF n % 100 = 0 THEN COMMIT; END IF;
END LOOP; END $$
"""


async def test_more_tables_than_the_cluster_has_locks_can_be_verified_and_one_restored(scene: Scene) -> None:
    config = scene.primary.config
    # The restored server gets this from the backup's files.
    await scene.primary.sql("ALTER SYSTEM SET max_locks_per_transaction = 10")
    await scene.restoring.archive.back_up(BackupKind.FULL)
    await scene.primary.sql(MANY_TABLES)
    await scene.primary.sql("INSERT INTO many_1 DEFAULT VALUES")
    before_s = await scene.now_s()
    await scene.primary.sql("DROP TABLE many_1")

    await scene.restoring.start_scratch_server(before_s)
    scratch = scene.restoring.scratch
    dump = (str(config.bin_dir / "pg_dump"), build_dbname_argument(scratch.config, "postgres"), "--schema-only")
    with pytest.raises(PostgresCommandFailed, match="max_locks_per_transaction"):
        await run_as_postgres(config, dump)
    await scratch.verify_all_data()

    await scene.restoring.restore_tables(RestoreTarget(before_s, ("many_1",)))
    assert await scene.count("many_1") == 1
