"""Backups go on after a major upgrade, and the moments before it stay restorable."""

import os
import time
from collections.abc import AsyncIterator
from dataclasses import replace
from functools import partial

import pytest
from structlog.testing import capture_logs

from bench.harness.ports import free_port
from flightmode.backups.base_backup import BaseBackupDuty
from flightmode.backups.pgbackrest import commands
from flightmode.backups.pgbackrest.ancestry import read_ancestry
from flightmode.backups.pgbackrest.find_stanzas import StanzaFinder
from flightmode.backups.pgbackrest.repository import PgBackRest
from flightmode.backups.pgbackrest.settings import PASSPHRASE, ArchiveConfig
from flightmode.backups.previous_major import OldVersionDuty
from flightmode.backups.rehearsal import RehearsalDuty
from flightmode.backups.wal_archive import WalArchiveDuty
from flightmode.config.backup import Backup, BackupStorageKind
from flightmode.errors import BeforeUpgrade, MomentUnreachable, ProgramMissing
from flightmode.model.backups.backup_archive import BackupReport, RehearsalReport, WalReport
from flightmode.model.postgres.postgres_state import PostgresRole, PostgresRunState
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.model.wal.wal_transaction_summary import TransactionId
from flightmode.operations.backups.choose_stanza import StanzaChooser
from flightmode.operations.backups.restore_beside_cluster import NodeRestore, RestoreTarget
from flightmode.operations.backups.restore_into_empty_node import restore_into_empty_node
from flightmode.operations.local.progress_events import ignore_progress
from flightmode.parts.staging.postgres.build_copy import StagingContentOptions, StagingCopyBuilder
from flightmode.parts.undo.operations.find_wal_transactions import PrimaryWal
from flightmode.postgres.major_upgrade.unarchived_old_wal import OldWal
from flightmode.postgres.restore.run_superuser_queries import query_catalogs
from flightmode.postgres.restore.scratch_server import ScratchServer
from flightmode.postgres.wal.position_and_retention_slot import LocalWal
from flightmode.postgres.wal.waldump import SegmentReader
from hosts import pgbackrest
from tests.integration.backups_setup import use_newest_pgbackrest
from tests.integration.major_backups_setup import DAY, PLAN, Board
from tests.integration.major_steps import of, programs, upgrade_both
from tests.integration.postgres_server import MEMBERS, Machine, Node, need
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(900)]
NOTES = "SELECT word FROM public.notes ORDER BY id"


class Site:
    """What a steward and a restore build for a node, with its present version."""

    def __init__(self, machine: Machine, node: Node) -> None:
        room = node.config.data_dir.parent
        linked = machine.base / "programs" / str(node.config.pg_major) / "bin"
        self.node, self.own = node, replace(node.config, bin_dir=linked)
        own = self.own
        place = Backup(kind=BackupStorageKind.DIRECTORY, path=str(machine.base / "repository"))
        where = (room / "backup", own.data_dir, own.socket_dir, own.port, own.uid, own.gid)
        self.config = ArchiveConfig("main", place, {PASSPHRASE: "open"}, own.secrets_dir, *where, own.pg_major)
        self.server, self.archive = LocalWal(own), PgBackRest(self.config)
        self.scratch = ScratchServer(own, room / "restored")
        ancestry = partial(read_ancestry, own.data_dir, "main")
        self.old = OldVersionDuty(OldWal(own), self.archive, self.archive.old_stanza_client, ancestry, PLAN)

    def choosing(self, scratch: ScratchServer | None = None, named: str | None = None) -> StanzaChooser:
        return StanzaChooser(StanzaFinder(self.config, (scratch or self.scratch).data_dir), ignore_progress, named)

    def restoring(self, scratch: ScratchServer | None = None, named: str | None = None) -> NodeRestore:
        doing = NodeRestore(self.archive, self.server, scratch or self.scratch, ignore_progress, stored_s=0)
        return replace(doing, choose=self.choosing(scratch, named).choose_backups)

    async def note(self, word: str) -> float:
        """Commit a row, and return a moment after that."""
        await self.node.sql("INSERT INTO notes (word) VALUES (%s)", word)
        return time.time()

    async def notes_at(self, wall_s: float | None, named: str | None = None) -> list[str]:
        await self.restoring(named=named).start_scratch_server(wall_s)
        return [word for (word,) in await query_catalogs(self.scratch.config, "postgres", NOTES)]

    async def backs_up(self, board: Board) -> WalReport:
        """Run the leader's duties until they offer a moment of this version."""
        reader = SegmentReader(self.own, self.own.data_dir.with_name("read"))
        keep = WalArchiveDuty(self.server, self.archive, reader)
        back_up = BaseBackupDuty(self.server, self.archive, PLAN)
        await keep.work(board.context())
        assert board.found[WalReport].newest_wall_s is None, "NO-GO until a backup has ended"

        async def offers() -> bool:
            await back_up.work(board.context())
            await keep.work(board.context())
            return board.found[WalReport].newest_wall_s and not board.found[BackupReport].running

        await until(offers, "the first backup can be restored", 300)
        return board.found[WalReport]


@pytest.fixture
def new_major() -> int:
    return 18


@pytest.fixture
async def machine(new_major: int, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Machine]:
    """A machine with PostgreSQL 15 and a newer version side by side, and a pgBackRest that knows both."""
    need(str(new_major))
    if not (pgbackrest.BIN_DIR / "pgbackrest").exists():
        missing = pytest.fail if os.environ.get("CI") else pytest.skip
        missing("Debian 13's pgBackRest is not unpacked: python -m hosts.pgbackrest")
    async with Machine("15") as found:
        monkeypatch.setitem(commands._ENVIRONMENT, "PATH", f"{pgbackrest.BIN_DIR}:/usr/bin")
        if new_major == 19:
            use_newest_pgbackrest(monkeypatch)
        (found.base / "programs").mkdir()
        for major in (15, new_major):
            (found.base / "programs" / str(major)).symlink_to(programs(major).parent)
        try:
            yield found
        finally:
            for name in MEMBERS:
                for room in ("restored", "staging/copy"):
                    await ScratchServer(found.config(name), found.base / name / room).remove()


async def fail_over(node: Node) -> None:
    await node.stop()
    await node.start(PostgresRole.STANDBY)
    await node.server.promote()
    await node.until("it is promoted", lambda seen: seen.run is PostgresRunState.PRIMARY)
    await node.server.prepare_primary(("fra",))


@pytest.mark.parametrize("new_major", [18, 19])
async def test_every_moment_on_both_sides_of_an_upgrade_can_be_restored(machine: Machine, new_major: int) -> None:
    ams, board = await machine.primary(), Board()
    await fail_over(ams)
    fra = await machine.standby("fra", of=ams)
    await ams.sql("CREATE TABLE notes (id serial PRIMARY KEY, word text)")
    site = Site(machine, ams)
    for node in (ams, fra):
        await LocalWal(node.config).retain_wal(NOWHERE)
    await site.backs_up(board)
    early_s = await site.note("early")
    ((early_lsn,),) = await ams.sql("SELECT pg_current_wal_lsn()::text")
    await site.server.end_segment()
    last_s = await site.note("never archived by the old version")

    await upgrade_both(ams, fra, new_major)
    site, other = Site(machine, ams), Site(machine, fra)
    assert OldWal(site.own).is_upgrade_uncommitted()
    for node in (ams, fra):
        await of(node).finish()
    assert not OldWal(site.own).is_upgrade_uncommitted()
    await other.old.archive_remaining_wal()
    with capture_logs() as logs:
        await site.old.work(board.context())
    assert {each["log_level"] for each in logs} == {"info"}
    assert not OldWal(site.own).path.exists()
    stored = await site.backs_up(board)
    assert (stored.problem, stored.gaps) == (None, ())
    new_s = await site.note("new")
    await site.note("later")
    await site.archive.push_segment(site.server.wal / await site.server.finish_segment())

    recorded = (await site.archive.read_contents()).ancestry[-1].parent_identifier
    assert [recorded] == list((await site.choosing().stanzas.read_identifiers("main")).values())
    old = ["early", "never archived by the old version"]
    assert await site.notes_at(new_s) == [*old, "new"]
    assert await site.notes_at(last_s) == old
    assert await site.notes_at(None, "main") == old
    assert site.scratch.config.pg_major == 15

    await ams.sql("DROP TABLE notes")
    await site.restoring().restore_tables(RestoreTarget(early_s, ("notes",)))
    assert await ams.sql(NOTES) == [("early",)]

    staging = StagingCopyBuilder(site.own, site.own.data_dir.with_name("staging"), site.own.user)
    staging.prepare_directory()
    await site.restoring(staging.scratch).start_scratch_server(early_s)
    assert (await staging.build_copy(StagingContentOptions(), (), free_port(), {})).size > 0
    staging.remove()

    await RehearsalDuty(other.archive, other.scratch, DAY).work(board.context(DAY))
    assert (board.found[RehearsalReport].problem, board.found[RehearsalReport].passed) == (
        None,
        board.found[BackupReport].backups[0].label,
    )
    await check_refusals(site, last_s, TransactionId(2, Lsn.parse(early_lsn)))
    await check_way_back(machine, last_s, old, new_major)
    await check_old_version_ends(machine, site, board, last_s)
    assert await site.notes_at(new_s) == [*old, "new"]


async def check_refusals(site: Site, last_s: float, early: TransactionId) -> None:
    with pytest.raises(BeforeUpgrade, match="postgres_major = 15"):
        site.choosing().check_in_place_restore(last_s)
    wal = await PrimaryWal.open(site.own, site.restoring())
    with pytest.raises(BeforeUpgrade, match="can't be undone"):
        await wal.find_transaction(early)


async def check_way_back(machine: Machine, last_s: float, old: list[str], new_major: int) -> None:
    bare = Site(machine, machine.node("lhr"))
    with pytest.raises(BeforeUpgrade, match=f"set postgres_major = {new_major}"):
        await restore_into_empty_node(bare.restoring(), bare.choosing(), None, None)
    made = await restore_into_empty_node(bare.restoring(), bare.choosing(), last_s, None)
    await bare.node.start(PostgresRole.PRIMARY)
    assert (made.source, await bare.node.sql(NOTES)) == ("main", [(each,) for each in old])


async def check_old_version_ends(machine: Machine, site: Site, board: Board, last_s: float) -> None:
    (machine.base / "programs" / "15").unlink()
    with pytest.raises(ProgramMissing, match="PostgreSQL 15"):
        await site.notes_at(last_s)

    await site.old.work(board.context(6 * DAY))
    assert "main" in await site.archive.list_stanzas()
    await site.old.work(board.context(8 * DAY))
    assert await site.archive.list_stanzas() == [site.choosing().stanzas.read_local_ancestry()[-1].stanza]
    await site.old.work(board.context(9 * DAY))
    with pytest.raises(MomentUnreachable):
        await site.notes_at(last_s)
