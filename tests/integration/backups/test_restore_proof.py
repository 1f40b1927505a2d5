"""A real restore has exactly the wanted commits, or fails and names its last one (B1, B2)."""

import asyncio
import re
import signal
import time
from collections.abc import AsyncIterator
from dataclasses import replace
from datetime import UTC
from functools import partial
from pathlib import Path

import pytest

from flightmode.backups.pgbackrest.find_stanzas import StanzaFinder
from flightmode.backups.rehearsal import RehearsalDuty, find_unreadable_backup
from flightmode.backups.rules.schedule import list_backup_chains
from flightmode.backups.rules.time_parsing import parse_past_time
from flightmode.errors import ArchiveRefused, MomentUnreachable
from flightmode.model.backups.backup_archive import (
    BackupKind,
    BackupReport,
    Lineage,
    LineageBranch,
    RehearsalReport,
    RehearsalRequest,
    WalReport,
)
from flightmode.model.postgres.postgres_state import PostgresRole, PostgresRunState
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.model.wal.timeline import TimelineHistory
from flightmode.operations.backups.choose_stanza import StanzaChooser
from flightmode.operations.backups.restore_into_empty_node import restore_into_empty_node
from flightmode.operations.local.progress_events import ignore_progress
from flightmode.postgres.restore.run_superuser_queries import query_catalogs
from flightmode.postgres.restore.scratch_server import ScratchServer
from flightmode.postgres.system import postmaster
from flightmode.postgres.system.run_program import run_as_postgres
from flightmode.postgres.wal.gradual_segment_padding import SegmentDeadline, pad_segment
from flightmode.postgres.wal.position_and_retention_slot import LocalWal
from tests.integration.restore_bench import Bench, batches_in, bench_of
from tests.unit.backups.fake_restore import Reports
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(400)]


@pytest.fixture
async def bench(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Bench]:
    monkeypatch.setattr("flightmode.backups.restore._PAUSES_S", (0.0, 0.0))
    async with bench_of(getattr(request, "param", "15")) as made:
        await made.archive.prepare()
        yield made


async def back_up(bench: Bench) -> None:
    await bench.archive.back_up(BackupKind.FULL)
    await bench.store()


async def three_segments(bench: Bench) -> list[str]:
    """Make a backup, and store the batches 1, 2 and 3 in a segment each."""
    await back_up(bench)
    names = []
    for batch in (1, 2, 3):
        await bench.write(batch)
        names.append(await bench.store())
    return names


async def rehearsed(bench: Bench) -> str | None:
    """Run a rehearsal, and return its problem."""
    stored = WalReport("ams", 0.0, "", NOWHERE, time.time())
    kept = BackupReport("ams", 0.0, (await bench.archive.read_contents()).usable_backups)
    asked = RehearsalRequest("1", "operator")
    reports = Reports({WalReport: stored, BackupReport: kept, RehearsalRequest: asked})
    await RehearsalDuty(bench.archive, bench.restoring.scratch, 0.0).work(reports.context(time.time()))
    done: RehearsalReport = reports.known[RehearsalReport]
    return done.problem


def flip(path: Path, at: int) -> None:
    content = bytearray(path.read_bytes())
    content[at : at + 16] = bytes(each ^ 0xFF for each in content[at : at + 16])
    path.write_bytes(content)


async def damage(bench: Bench, name: str, how: str) -> None:
    stored, local = bench.stored(name), LocalWal(bench.primary.config).wal / name
    if how == "missing":
        stored.unlink()
    elif how == "refused":
        stored.chmod(0)
    elif how == "flipped":
        flip(stored, stored.stat().st_size // 2)
    else:
        stored.unlink()
        flip(local, 5000)
        await bench.archive.push_segment(local)


@pytest.mark.parametrize(
    ("how", "intact"),
    [("missing", 1), ("refused", 1), ("flipped", 1), ("bad record", 1), ("bad record", 2)],
)
async def test_an_unreadable_segment_fails_a_restore_and_the_named_moment_works(
    bench: Bench, how: str, intact: int
) -> None:
    name = (await three_segments(bench))[intact]
    await damage(bench, name, how)
    why = "a damaged record" if how == "bad record" else name
    with pytest.raises(MomentUnreachable, match=why) as failure:
        await bench.batches()
    assert not bench.restoring.scratch.room.exists()
    assert failure.value.message in str(await rehearsed(bench))
    (at,) = re.findall("--at '(.*)'", failure.value.message)
    wall_s = parse_past_time(at, time.time(), UTC)
    assert await bench.batches(wall_s) == [1, 2][:intact]

    fra = bench.machine.node("fra")
    scratch = ScratchServer(fra.config, fra.config.data_dir.with_name("restored"))
    stanzas = StanzaFinder(replace(bench.config, data_dir=fra.config.data_dir), scratch.data_dir)
    fill = partial(
        restore_into_empty_node,
        replace(bench.restoring, scratch=scratch),
        StanzaChooser(stanzas, ignore_progress),
    )
    with pytest.raises(MomentUnreachable, match=re.escape(at)):
        await fill(None, None)
    assert not fra.config.data_dir.exists()
    await fill(wall_s, None)
    await fra.start(PostgresRole.PRIMARY)
    assert await batches_in(fra.config) == [1, 2][:intact]


@pytest.mark.parametrize("bench", ["15", "18", "19"], indirect=True)
async def test_a_restore_is_exact_with_a_busy_storage_a_cut_record_and_the_users_settings(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    await bench.primary.sql("ALTER SYSTEM SET logging_collector = on")
    await bench.primary.sql("ALTER SYSTEM SET log_min_messages = panic")
    with (bench.primary.config.data_dir / "postgresql.conf").open("a") as conf:
        conf.write("recovery_target_name = 'of an old restore'\n")
    refusals = [(await three_segments(bench))[1]] * 2
    before_s = time.time()
    after_s = await bench.write(4)
    await bench.primary.sql("SELECT pg_logical_emit_message(true, '', repeat('x', 9000000))")
    await bench.store(finish=False)
    fetch = bench.archive.fetch_segment

    async def is_busy(name: str, into: Path, checksum: str | None = None) -> None:
        if name in refusals:
            refusals.pop()
            raise ArchiveRefused("the backup storage says SlowDown")
        await fetch(name, into, checksum)

    monkeypatch.setattr(bench.archive, "fetch_segment", is_busy)
    restored = await bench.restoring.start_scratch_server(None)
    assert await batches_in(bench.copy) == [1, 2, 3, 4]
    assert not refusals
    assert before_s < restored.wall_s < after_s


async def test_a_quiet_moment_needs_the_report_and_a_damaged_backup_gives_way(bench: Bench) -> None:
    await three_segments(bench)
    await back_up(bench)
    await until(lambda: _is_usable(bench), "the second in which the backup ended to pass")
    newest = (await bench.archive.read_contents()).usable_backups[-1]
    bundles = bench.machine.base / "ams/repository/backup/main" / newest.label / "bundle"
    flip(bundles / "1", 5000)
    written, quiet_s = await LocalWal(bench.primary.config).read_wal_position(), time.time()
    assert written is not None
    with pytest.raises(MomentUnreachable, match="ends before that moment"):
        await bench.batches(quiet_s)

    async def reported() -> Lineage:
        stored = Lsn(written.position // written.segment_bytes * written.segment_bytes)
        return Lineage((LineageBranch(TimelineHistory(1), until=stored, newest_wall_s=quiet_s),))

    said = list[str]()
    restoring = replace(bench.restoring, reported=reported, report=said.append)
    assert (await restoring.start_scratch_server(quiet_s)).backup != newest
    assert f"backup {newest.label} can't be read" in said[1]
    assert await batches_in(bench.copy) == [1, 2, 3]


async def _is_usable(bench: Bench) -> bool:
    return time.time() > (await bench.archive.read_contents()).usable_backups[-1].ended_wall_s + 1


@pytest.mark.parametrize("bench", ["15", "18", "19"], indirect=True)
async def test_a_database_is_whole_a_moment_before_its_drop(bench: Bench) -> None:
    await bench.primary.sql("CREATE DATABASE shop")
    await back_up(bench)
    await query_catalogs(bench.primary.config, "shop", "CREATE TABLE public.items AS SELECT 7 AS id")
    moment_s = await bench.write(1)
    await bench.primary.sql("DROP DATABASE shop")
    await bench.store()
    assert await bench.batches(moment_s) == [1]
    assert await query_catalogs(bench.copy, "shop", "TABLE public.items") == [(7,)]


@pytest.mark.parametrize("bench", ["15", "18", "19"], indirect=True)
async def test_the_users_timeouts_do_not_fail_a_rehearsal(bench: Bench) -> None:
    await bench.primary.sql("CREATE DATABASE shop")
    await bench.primary.sql("ALTER DATABASE shop SET statement_timeout = 1")
    await bench.primary.sql("ALTER DATABASE shop SET default_transaction_read_only = on")
    await back_up(bench)
    assert await rehearsed(bench) is None


async def test_a_server_without_checksums_passes_a_rehearsal(bench: Bench) -> None:
    config = bench.primary.config
    await bench.primary.stop()
    disable = (str(config.bin_dir / "pg_checksums"), "--disable", str(config.data_dir))
    await run_as_postgres(config, disable)
    await bench.primary.start(PostgresRole.PRIMARY)
    await back_up(bench)
    assert await rehearsed(bench) is None


async def test_a_restore_that_is_cancelled_while_its_server_starts_leaves_nothing(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    await back_up(bench)
    scratch, asked = bench.restoring.scratch, asyncio.Event()

    async def hangs(*_: object) -> None:
        asked.set()
        await asyncio.Event().wait()

    monkeypatch.setattr(bench.archive, "fetch_segment", hangs)
    restore = asyncio.create_task(bench.batches())
    await asked.wait()
    server = postmaster.list_processes(scratch.data_dir)
    assert server
    restore.cancel()
    with pytest.raises(asyncio.CancelledError):
        await restore
    await until(lambda: any(each.is_running() for each in server), "it to be gone", equals=False)
    assert not scratch.room.exists()


async def test_a_restore_around_a_failover_keeps_to_its_history(bench: Bench) -> None:
    """PostgreSQL names the target timeline as the parent, although the restore stops before it."""
    await back_up(bench)
    early_s = await bench.write(1)
    await bench.store()
    await bench.write(2)
    await bench.fail_over()
    await bench.write(3)
    first = await bench.store()
    await bench.archive.push_segment(LocalWal(bench.primary.config).wal / f"00000001{first[8:]}")
    bench.stored(first).chmod(0)
    with pytest.raises(MomentUnreachable, match=f"{first} can't be read"):
        await bench.batches()
    bench.stored(first).chmod(0o640)

    fra = bench.machine.node("fra")
    scratch = ScratchServer(fra.config, fra.config.data_dir.with_name("restored"))
    try:
        await replace(bench.restoring, scratch=scratch).start_scratch_server(early_s)
        await scratch.move_into_data_dir()
    finally:
        await scratch.remove()
    history = (await fra.start(PostgresRole.PRIMARY)).history
    assert history is not None
    assert history.timelines == (1, 2, 4)
    assert history.ancestors[1].end < history.ancestors[0].end
    assert not history.contains_position(1, history.ancestors[0].end)
    await fra.server.prepare_primary(("ams", "lhr"))
    lhr = await bench.machine.standby("lhr", of=fra)

    # A failover, a rewind and a restore all cope with that history.
    await LocalWal(fra.config).retain_wal(NOWHERE)
    bench.primary = fra
    await bench.store()
    await lhr.server.detach()
    await bench.write(4)
    await fra.stop(signal.SIGQUIT)
    await lhr.server.promote()
    await lhr.until("it is promoted", lambda seen: seen.run is PostgresRunState.PRIMARY)
    await lhr.server.prepare_primary(("ams", "fra"))
    bench.primary = lhr
    await bench.write(5)
    await fra.server.rewind("lhr")
    await fra.start(PostgresRole.STANDBY, lhr)
    await until(lambda: batches_in(fra.config), "the rewound node to follow", equals=[1, 5])
    await bench.store()
    assert await bench.batches() == [1, 5]


async def test_a_restore_crosses_a_padded_segment(bench: Bench) -> None:
    await back_up(bench)
    await bench.machine.standby("fra", of=bench.primary)
    await bench.primary.server.set_sync_names(("fra",))
    before_s, server = await bench.write(1), LocalWal(bench.primary.config)
    first = await server.read_wal_position()
    assert first is not None
    number = first.position // first.segment_bytes
    await pad_segment(bench.primary.config, SegmentDeadline(number, 0.0, 10.0), lambda: 9.0)
    padded = await server.read_wal_position()
    assert padded is not None
    assert padded.position // padded.segment_bytes == number + 1, "the padding has filled it"
    await bench.store(finish=False)
    assert await bench.batches() == [1], "the stored WAL ends inside a record of the padding"

    after_s = await bench.write(2)
    await bench.write(3)
    await bench.store()

    assert await bench.batches(before_s) == [1]
    assert await bench.batches(after_s) == [1, 2]
    assert await bench.batches() == [1, 2, 3]


async def test_each_backup_of_a_chain_is_read_back(bench: Bench) -> None:
    """The last backup has all of the table, so its restore needs no file of the one before."""
    for batch in (1, 2, 3):
        await bench.write(batch)
        await bench.archive.back_up(BackupKind.INCREMENTAL if batch > 1 else BackupKind.FULL)
    (chain,) = list_backup_chains(await bench.archive.read_contents())
    read = partial(find_unreadable_backup, bench.archive, bench.restoring.scratch, chain)
    assert await read() is None
    folder = bench.machine.base / "ams/repository/backup/main" / chain[1].label
    bundle = next(folder.glob("bundle/*"))
    bundle.write_bytes(bytes(each ^ 1 for each in bundle.read_bytes()))
    assert await read() == chain[1].label
    bundle.unlink()
    assert await read() == chain[1].label


async def test_a_server_knows_since_when_it_runs_on_its_timeline(bench: Bench) -> None:
    async def read_since_s() -> float:
        written = await LocalWal(bench.primary.config).read_wal_position()
        assert written is not None
        return written.since_wall_s or 0.0

    await bench.primary.stop()
    await bench.primary.start(PostgresRole.STANDBY)
    # A file's time lags behind the clock by up to a tick.
    before_s = time.time() - 0.01
    await bench.primary.server.promote()
    await bench.primary.until("it is promoted", lambda seen: seen.run is PostgresRunState.PRIMARY)
    assert before_s <= await read_since_s() <= time.time()
    await bench.primary.stop()
    before_s = time.time()
    await bench.primary.start(PostgresRole.PRIMARY)
    assert before_s <= await read_since_s() <= time.time()
