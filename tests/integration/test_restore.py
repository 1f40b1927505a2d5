"""Restores an earlier moment beside a running server."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass, replace
from functools import partial

import pytest
from psycopg import sql

from flightmode.config.backup import Backup
from flightmode.config.storage import Kind
from flightmode.errors import ArchiveUnreachable, MomentUnreachable
from flightmode.model.archive import BackupKind, Segment, expected
from flightmode.operations.backups.end_marker import have_marked
from flightmode.operations.backups.restore import Restoring, Wanted
from flightmode.operations.local.progress import ignore
from flightmode.parts.staging.postgres.copy import Staging, Wishes
from flightmode.postgres.restore.server import Scratch
from flightmode.postgres.sql.raw_names import entering
from flightmode.postgres.system.run import run
from flightmode.postgres.wal.retention import Archiving
from flightmode.repository.pgbackrest import PgBackRest
from flightmode.repository.settings import PASSPHRASE, ArchiveConfig
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.integration.postgres_server import Machine, Node, need
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(300)]


@dataclass
class Scene:
    """A primary with a backup, and a task that archives its WAL."""

    primary: Node
    restoring: Restoring
    steward: "asyncio.Task[None]"

    async def now_s(self) -> float:
        ((now,),) = await self.primary.sql("SELECT extract(epoch FROM clock_timestamp())::float8")
        return float(now)

    async def count(self, table: str) -> int:
        ((found,),) = await self.primary.sql(sql.SQL("SELECT count(*) FROM " + table))
        return int(found)


async def stores(archive: PgBackRest, server: Archiving, *but: str) -> None:
    """Archive WAL until cancelled, as the steward does.  `but`: segments to leave out."""
    stored = set(but)
    while True:
        written = await server.written()
        assert written is not None
        last = written.position // written.segment_bytes
        for each in expected(written.history, 1, last, written.segment_bytes):
            name = each.name(written.segment_bytes)
            if name not in stored and (server.wal / name).exists():
                await archive.push(server.wal / name)
                stored.add(name)
        await asyncio.sleep(0.2)


@pytest.fixture
async def scene() -> AsyncIterator[Scene]:
    need("15")
    async with Machine("15") as machine:
        primary = await machine.primary()
        config = primary.config
        room = config.data_dir.parent
        archive = PgBackRest(
            ArchiveConfig(
                stanza="main",
                place=Backup(kind=Kind.DIRECTORY, path=str(room / "repository")),
                secrets={PASSPHRASE: "open"},
                secrets_dir=config.secrets_dir,
                home=room / "backup",
                data_dir=config.data_dir,
                socket_dir=config.socket_dir,
                port=config.port,
                uid=config.uid,
                gid=config.gid,
            )
        )
        await archive.prepare()
        await archive.back_up(BackupKind.FULL)
        server, scratch = Archiving(config), Scratch(config, room / "restored")
        steward = asyncio.create_task(stores(archive, server))
        restoring = Restoring(archive, server, scratch, ignore)

        async def is_restorable() -> bool:
            catalog = await restoring.catalog()
            (backup,), size = catalog.contents.backups, catalog.contents.segment_bytes
            return Segment(backup.timeline, (backup.stop - 1) // size).name(size) in catalog.files

        await until(is_restorable, "the backup's WAL to be stored")
        yield Scene(primary, restoring, steward)
        steward.cancel()
        await scratch.remove()


async def test_a_moment_before_the_first_backup_is_refused(scene: Scene) -> None:
    with pytest.raises(MomentUnreachable):
        await scene.restoring.bring_back(Wanted(await scene.now_s() - 3600))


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
    await scene.primary.sql(
        "CREATE DATABASE \"l='1\" ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0"
    )
    make = f"-cCREATE DATABASE \"{odd}\" ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0"
    await run(config, (*psql, entering(config, latin), make))
    await scene.primary.sql(ODD_NAMES)
    await run(config, (*psql, entering(config, odd), f"-c{ODD_THINGS}"))
    await scene.restoring.bring_up(None)
    await scene.restoring.scratch.look_through()
    copy = Staging(config, config.data_dir.with_name("staging"), config.user)
    copy.make_room()
    try:
        await replace(scene.restoring, scratch=copy.scratch).bring_up(None)
        ready = await copy.make(Wishes("CREATE TABLE scrubbed ()", odd), (), config.port, {})
        assert (odd, odd) in ready.logins.databases
        assert ready.logins.secrets == {"app": ready.password, odd: ready.password}
        single = (str(config.bin_dir / "postgres"), "--single", f"-D{copy.scratch.data_dir}")
        left = "SELECT 'left: ' || count(*) FROM pg_user_mappings"
        assert "left: 0" in await run(config, (*single, "-cssl=off", odd), given=left)
    finally:
        copy.remove()


async def test_a_storage_that_takes_nothing_more_still_gives_back_what_it_has(scene: Scene) -> None:
    """A full storage behaves like this.  A failed restore leaves nothing on the primary's disk."""
    await scene.primary.sql("CREATE TABLE orders AS SELECT generate_series(1, 10) AS id")
    moment_s = await scene.now_s()
    last = await scene.restoring.server.finish_segment()

    async def is_stored() -> bool:
        return last in await scene.restoring.archive.segments(last[:16])

    await until(is_stored, "the last changes to be stored")
    scene.steward.cancel()
    await scene.primary.sql("DROP TABLE orders")
    restoring = replace(scene.restoring, stored_s=0.5)
    (taken,) = (await restoring.bring_back(Wanted(moment_s, ("orders",))))[0].tables
    assert taken.rows == await scene.count("orders") == 10
    with pytest.raises(MomentUnreachable, match="ends before that moment"):
        await restoring.bring_back(Wanted(await scene.now_s(), ("customers",)))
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
            await replace(restoring, stored_s=5.0).bring_back(Wanted(None))
        await restoring.archive.push(restoring.server.wal / late)
        await restoring.bring_back(Wanted(None))
    finally:
        steward.cancel()
    assert await restoring.scratch.tables.find("orders", None)


async def test_a_quiet_moment_is_reached_once_the_primary_has_stored_a_commit_and_not_before(
    scene: Scene,
) -> None:
    """The restore runs on a node that is not the primary.  At first no steward answers."""
    server, config = scene.restoring.server, scene.primary.config

    async def marks(_: float) -> None:
        last = await server.finish_segment()

        async def is_stored() -> bool:
            return last in await scene.restoring.archive.segments(last[:16])

        await until(is_stored, "the last changes to be stored")

    await marks(0)
    await scene.primary.sql("CREATE TABLE orders AS SELECT 1 AS id")
    wanted = Wanted(await scene.now_s())
    elsewhere = replace(
        scene.restoring,
        server=Archiving(replace(config, socket_dir=config.data_dir)),
        stored_s=0.0,
        mark=partial(have_marked, MemoryStore(MemoryCluster()), "main"),
    )
    with pytest.raises(MomentUnreachable, match=r"last commit was at 2.*steward has not answered"):
        await elsewhere.bring_back(wanted)
    assert not elsewhere.scratch.room.exists()
    await replace(elsewhere, mark=marks).bring_back(wanted)
    assert await elsewhere.scratch.tables.find("orders", None)


async def test_a_server_that_needs_huge_pages_is_restored_beside_itself(scene: Scene) -> None:
    """The running server may hold all huge pages.  A test machine has none, which is the same."""
    await scene.primary.sql("ALTER SYSTEM SET huge_pages = 'on'")
    await scene.restoring.archive.back_up(BackupKind.FULL)
    await scene.restoring.bring_back(Wanted(None))
    assert await scene.restoring.scratch.written()
