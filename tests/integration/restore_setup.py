"""The setup that `test_restore.py` shares with other tests."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass

import pytest
from psycopg import sql

from flightmode.backups.pgbackrest.repository import PgBackRest
from flightmode.backups.pgbackrest.settings import PASSPHRASE, ArchiveConfig
from flightmode.config.backup import Backup, BackupStorageKind
from flightmode.model.backups.backup_archive import BackupKind, WalSegment, expected_segments
from flightmode.operations.backups.restore_beside_cluster import NodeRestore
from flightmode.operations.local.progress_events import ignore_progress
from flightmode.postgres.restore.scratch_server import ScratchServer
from flightmode.postgres.wal.position_and_retention_slot import LocalWal
from tests.integration.postgres_server import Machine, Node, need
from tests.wait import until


@dataclass
class Scene:
    """A primary with a backup, and a task that archives its WAL."""

    primary: Node
    restoring: NodeRestore
    steward: asyncio.Task[None]

    async def now_s(self) -> float:
        ((now,),) = await self.primary.sql("SELECT extract(epoch FROM clock_timestamp())::float8")
        return float(now)

    async def count(self, table: str) -> int:
        ((found,),) = await self.primary.sql(sql.SQL("SELECT count(*) FROM " + table))
        return int(found)


async def stores(archive: PgBackRest, server: LocalWal, *but: str) -> None:
    """Archive WAL until cancelled, as the steward does.  `but`: segments to leave out."""
    stored = set(but)
    while True:
        written = await server.read_wal_position()
        assert written is not None
        last = written.position // written.segment_bytes
        for each in expected_segments(written.history, 1, last, written.segment_bytes):
            name = each.file_name(written.segment_bytes)
            if name not in stored and (server.wal / name).exists():
                await archive.push_segment(server.wal / name)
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
                place=Backup(kind=BackupStorageKind.DIRECTORY, path=str(room / "repository")),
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
        server, scratch = LocalWal(config), ScratchServer(config, room / "restored")
        steward = asyncio.create_task(stores(archive, server))
        restoring = NodeRestore(archive, server, scratch, ignore_progress)

        async def is_restorable() -> bool:
            catalog = await restoring.read_backup_catalog()
            (backup,), size = catalog.contents.usable_backups, catalog.contents.segment_bytes
            return WalSegment(backup.timeline, (backup.stop - 1) // size).file_name(size) in catalog.files

        await until(is_restorable, "the backup's WAL to be stored")
        yield Scene(primary, restoring, steward)
        steward.cancel()
        await scratch.remove()
