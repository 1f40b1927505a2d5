"""Writes `repository.tar.xz`: a second storage, as the copy from the first has filled it.

It has a backup, and WAL with 128 replication origins, batch 1, a failover, and the batches 2 and 3.
"""

import asyncio
import sys
from dataclasses import replace
from pathlib import Path

from small_cluster import back_up, push_wal, save_folder, shrink, use_all_origins, write_batch

from flightmode.model.backup_archive import BackupKind
from flightmode.model.replication_origins import NAMES
from flightmode.repository.copy_stanza import StanzaCopier
from flightmode.repository.second_repository import SecondRepository
from tests.integration.restore_bench import bench_of


async def write(into):
    async with bench_of() as bench:
        await shrink(bench.primary)
        first = await back_up(bench.primary, bench.archive, BackupKind.FULL)
        await use_all_origins(bench.primary, NAMES)
        moments = [await write_batch(bench.primary, 1)]
        await bench.fail_over()
        moments += [await write_batch(bench.primary, 2), await write_batch(bench.primary, 3)]
        await push_wal(bench.primary, first, bench.archive.push_segment)

        place = bench.config.place.model_copy(update={"path": f"{bench.config.place.path}-second"})
        config = replace(bench.config, place=place, home=bench.config.home.with_suffix(".second"), is_second=True)
        copier = StanzaCopier(bench.archive, SecondRepository(config), "main")
        catalog = await copier.read_first()
        await copier.create_stanza()
        await copier.store_lineage(catalog.lineage)
        for name, file in catalog.files.items():
            await copier.copy_wal(name, file, catalog.contents.segment_bytes)
        for backup in catalog.contents.complete:
            await copier.copy_backup(backup.label)
        save_folder(place.path, into / "repository", moments)


asyncio.run(write(Path(sys.argv[1])))
