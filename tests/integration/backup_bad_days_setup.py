"""The setup that `test_backup_bad_days.py` shares with other tests."""

import asyncio
import os
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from chaos import disks
from flightmode.demo.cluster.host_names import NODES
from flightmode.demo.lab.loopback_lab import LoopbackLab
from tests.integration.backups_setup import backed_up
from tests.integration.live_cluster import SLOW_DETECTION, Live, unborn

NO_DISKS = "needs root" if os.geteuid() != 0 else disks.missing()


@asynccontextmanager
async def with_small_disks(size_mb: int, *names: str) -> AsyncIterator[tuple[Live, disks.Disks]]:
    """Start a cluster with backups.  Each named directory gets a small disk of its own."""
    async with unborn(LoopbackLab, backups=True, timing=SLOW_DETECTION) as here:
        made = disks.Disks(here.lab.scratch_dir, names, size_mb)
        try:
            for name in names:
                made.put_under(name, here.cluster.directory / name)
            await here.cluster.start()
            await here.cluster.make_database()
            await backed_up(here)
            yield here, made
        finally:
            for node in NODES:
                await here.lab.power_off(node)
            disks.thaw_all(here.lab.scratch_dir)
            disks.unmount_all(here.lab.scratch_dir)


async def off_with_an_older_copy(here: Live) -> tuple[str, str]:
    """Return a node that is off with data from before the other one led, and the leader."""
    await backed_up(here)
    before = await here.whole()
    old, data = before.state.leader, here.home(before.state.leader) / "data"
    await here.lab.power_off(old)
    older = data.with_name("older")
    await asyncio.to_thread(copied, data, older)
    await here.cluster.wait_until(lambda p: p.state.leader != old, "the other node to lead")
    await here.cluster.power_on(old)
    new = (await here.whole()).state.leader
    await here.sql(new, "CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id")
    await here.lab.power_off(old)
    # Otherwise the cluster would look whole before this node is back.
    await here.cluster.wait_until(lambda p: not p.is_healthy, "the loss to be seen")
    shutil.rmtree(data)
    older.rename(data)
    return old, new


def copied(what: Path, into: Path) -> None:
    """Copy a directory and keep its owner, as a snapshot of the disk would."""
    shutil.copytree(what, into, symlinks=True)
    owner = what.stat()
    for path in (into, *into.rglob("*")):
        os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)
