"""Writes `repository.tar.xz`, with a lineage: a backup, batch 1, a failover, and the batches 2 and 3."""

import asyncio
import sys
import time
from pathlib import Path

from small_cluster import back_up, push_wal, save_folder, shrink, write_batch

from flightmode.model.archive import BackupKind
from flightmode.repository.catalog import read_catalog
from flightmode.store import codec
from tests.integration.restore_bench import bench_of


async def write(into):
    async with bench_of() as bench:
        await shrink(bench.primary)
        first = await back_up(bench.primary, bench.archive, BackupKind.FULL)
        moments = [await write_batch(bench.primary, 1)]
        await bench.fail_over()
        moments += [await write_batch(bench.primary, 2), await write_batch(bench.primary, 3)]
        await push_wal(bench.primary, first, bench.archive.push)
        lineage = (await read_catalog(bench.archive, None, (), time.time())).lineage
        await bench.archive.record(lineage)
        (into / "lineage.json").write_bytes(codec.dump(lineage))
        save_folder(bench.config.place.path, into / "repository", moments)


asyncio.run(write(Path(sys.argv[1])))
