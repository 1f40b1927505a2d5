"""A real pgBackRest, pg_basebackup and restored server that hang, or are only slow."""

import asyncio
import os
import shutil
from contextlib import suppress

import psutil
import pytest

from flightmode.api.routes.backups import BackupBody, request_backup
from flightmode.errors import ArchiveUnreachable, PostgresError
from flightmode.model.backups.backup_archive import BackupKind, RecoveryTarget
from flightmode.process import progress
from tests.integration.damaged_page_setup import Leader, labels, leader
from tests.integration.postgres_server import Machine
from tests.integration.storage_damage_setup import rehearsal_problem, shows
from tests.wait import until

__all__ = ["leader"]

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timing, pytest.mark.timeout(600)]

STALL_S = 6.0


def find_worker() -> psutil.Process | None:
    """Return the child of our pgBackRest that copies the files."""
    for each in psutil.Process().children(recursive=True):
        with suppress(psutil.Error):
            if "backup:local" in each.cmdline():
                return each
    return None


async def test_a_backup_that_hangs_is_reported_and_repeated_and_a_slow_one_finishes(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    await leader.primary.sql("CREATE TABLE big AS SELECT md5(n::text) FROM generate_series(1, 500000) n")
    await leader.back_up()
    monkeypatch.setattr(progress, "STALL_S", STALL_S)
    asked = await request_backup(leader.store, "main", BackupBody(full=True), "operator")
    await shows(leader, "the backup to begin", lambda x: x["running"])
    worker = await until(find_worker)
    worker.suspend()
    assert "no progress" in (await shows(leader, "the report", lambda x: x["problem"]))["problem"]
    assert not worker.is_running() or worker.status() == psutil.STATUS_ZOMBIE
    found = await shows(leader, "the retry", lambda x: x["wish"] == asked.id)
    assert found["problem"] is None

    backup = asyncio.create_task(leader.archive.back_up(BackupKind.FULL))
    worker = await until(find_worker)
    for _ in range(5):
        enough = worker.io_counters().read_chars + 100_000
        worker.resume()
        while worker.io_counters().read_chars < enough:
            await asyncio.wait({backup}, timeout=0.001)
        worker.suspend()
        assert not (await asyncio.wait({backup}, timeout=STALL_S / 2))[0]
    worker.resume()
    await backup

    kept = labels(await leader.back_up())
    manifests = leader.primary.config.data_dir.parent.glob("repo/backup/main/backup.history/*/*")
    assert sorted(each.name.partition(".")[0] for each in manifests) == kept


async def test_each_step_of_a_rehearsal_ends_if_it_hangs(leader: Leader, monkeypatch: pytest.MonkeyPatch) -> None:
    await leader.primary.sql(
        "CREATE FUNCTION hangs(int) RETURNS int IMMUTABLE LANGUAGE sql AS $$ SELECT $1 FROM pg_sleep("
        "CASE current_setting('cluster_name') WHEN 'restored' THEN 1e6 ELSE 0 END) $$"
    )
    await leader.primary.sql("CREATE INDEX ON orders (hangs(id))")
    label, scratch = labels(await leader.back_up())[-1], leader.scratch
    monkeypatch.setattr(progress, "STALL_S", STALL_S)
    assert "restored data made no progress" in await rehearsal_problem(leader)
    assert not scratch.room.exists()

    await scratch.reset_directories()
    await leader.archive.restore(scratch.data_dir, label)
    with pytest.raises(PostgresError, match="no progress"):
        await scratch.replay(RecoveryTarget(1), lambda _: asyncio.Future())

    # A pipe without a writer blocks like a network disk that is gone.
    bundle = leader.primary.config.data_dir.parent / "repo/backup/main" / label / "bundle/1"
    bundle.unlink()
    os.mkfifo(bundle)
    shutil.chown(bundle, bundle.parent.owner())
    await scratch.reset_directories()
    with pytest.raises(ArchiveUnreachable, match="no progress"):
        await leader.archive.restore(scratch.data_dir, label)


@pytest.mark.parametrize("machine", ["15", "18", "19"], indirect=True)
async def test_a_slow_clone_goes_on_and_one_that_gets_only_wal_is_ended(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    ams = await machine.primary()
    await ams.sql("CREATE TABLE busy AS SELECT generate_series(1, 500000) n")
    monkeypatch.setattr(progress, "STALL_S", STALL_S)
    monkeypatch.setattr(progress, "_LOOKS", 5)
    clone = asyncio.create_task(machine.node("fra", copy_mb_per_s=1).server.clone("ams"))
    sender = await until(lambda: ams.backend("sending backup"))
    assert not (await asyncio.wait({clone}, timeout=2 * STALL_S))[0]
    sender.suspend()
    try:
        for _ in range(int(4 * STALL_S)):
            await ams.sql("INSERT INTO busy SELECT generate_series(1, 2000)")
            await asyncio.wait({clone}, timeout=1)
        assert clone.done(), "the WAL alone has kept it alive"
        assert "no progress" in str(clone.exception())
    finally:
        sender.resume()
        clone.cancel()
        await asyncio.wait({clone})
