"""A stopping primary sends its last WAL to its successor.  A crashed one syncs quickly."""

import asyncio
import os
import signal
import subprocess

import pytest

from flightmode.model.postgres.postgres_state import PostgresRunState
from tests.integration.postgres_server import Machine
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]


async def test_the_connection_of_who_takes_over_lasts(machine: Machine) -> None:
    ams = await machine.primary()
    fra = await machine.standby("fra", of=ams)
    row = (await ams.observe()).find_replica("fra")
    receiver = fra.backend("walreceiver")
    assert row is not None
    assert receiver is not None
    receiver.suspend()
    try:
        await ams.sql("CREATE TABLE late (i int)")
        os.kill(ams.pid, signal.SIGINT)
        await ams.until("it refuses new ones", lambda seen: seen.run is not PostgresRunState.PRIMARY)
        assert await ams.server.end_walsenders((row.pid,))
        await until(ams.server.has_shutdown_checkpoint, "all of its WAL is written")
        assert ams.backend("walsender") is not None, "it waits for its standby"
    finally:
        receiver.resume()
    await ams.gone()
    assert not await ams.server.end_walsenders((row.pid,))
    stopped = (await ams.observe()).data
    assert stopped is not None
    await fra.until("it has the last record", lambda seen: seen.position > stopped.position)


@pytest.fixture
def _on_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the test's servers on the disk.  In memory, PostgreSQL would never get `syncfs`."""
    monkeypatch.setattr("bench.harness.scratch.in_memory", lambda: None)


@pytest.mark.usefixtures("_on_disk")
async def test_before_a_recovery_the_kernel_syncs_all_at_once(machine: Machine) -> None:
    """On a file system other than ext4, xfs or btrfs, PostgreSQL syncs each file instead."""
    ams = await machine.primary()
    ((method,),) = await ams.sql("SHOW recovery_init_sync_method")
    kinds = {"ext2/ext3": "syncfs", "xfs": "syncfs", "btrfs": "syncfs"}
    argv = ("stat", "-f", "-c", "%T", str(ams.config.data_dir))
    told = (await asyncio.to_thread(subprocess.check_output, argv, text=True)).strip()
    assert method == kinds.get(told, "fsync")
    await ams.stop(signal.SIGQUIT)
