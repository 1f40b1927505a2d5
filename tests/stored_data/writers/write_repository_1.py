"""Writes `repository.tar.xz`, without a lineage: a backup, batch 1, a failover, and the batches 2 and 3."""

import asyncio
import sys
from pathlib import Path

from small_cluster import back_up, push_wal, save_folder, shrink, write_batch

from flightmode.archive.pgbackrest import PgBackRest
from flightmode.archive.settings import PASSPHRASE, ArchiveConfig
from flightmode.config.backup import Backup
from flightmode.config.storage import Kind
from flightmode.model.archive import BackupKind
from flightmode.model.server import Role, Run
from tests.integration.postgres_server import Machine


async def write(into):
    async with Machine("15") as machine:
        primary = await machine.primary(parameters=(("wal_keep_size", "1GB"), ("max_connections", "30")))
        server = primary.config
        repository = server.data_dir.with_name("repository")
        config = ArchiveConfig(
            stanza="main",
            place=Backup(kind=Kind.DIRECTORY, path=str(repository)),
            secrets={PASSPHRASE: "open"},
            home=server.data_dir.with_name("backup"),
            **{name: getattr(server, name) for name in ("secrets_dir", "data_dir", "socket_dir", "port", "uid", "gid")},
        )
        archive = PgBackRest(config)
        await shrink(primary)
        await primary.sql("CREATE TABLE orders (batch int, id int)")
        first = await back_up(primary, archive, BackupKind.FULL)
        moments = [await write_batch(primary, 1)]
        await primary.stop()
        await primary.start(Role.STANDBY)
        await primary.server.promote()
        await primary.until("it is promoted", lambda seen: seen.run is Run.PRIMARY)
        moments += [await write_batch(primary, 2), await write_batch(primary, 3)]
        await push_wal(primary, first, archive.push)
        save_folder(repository, into / "repository", moments)


asyncio.run(write(Path(sys.argv[1])))
