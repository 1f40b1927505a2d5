"""Backups go on after a major upgrade, and the moments before it stay restorable."""

import os
import time
from collections.abc import AsyncIterator
from dataclasses import replace
from functools import partial
from typing import Any

import pytest
from ports import free_port
from structlog.testing import capture_logs

from flightmode.backup.due import Plan
from flightmode.config.backup import Backup
from flightmode.config.storage import Kind
from flightmode.errors import BeforeUpgrade, MomentUnreachable, ProgramMissing
from flightmode.model.archive import BackupReport, RehearsalReport, WalReport
from flightmode.model.lsn import NOWHERE, Lsn
from flightmode.model.server import Role, Run
from flightmode.model.transaction import TransactionId
from flightmode.operations.backups.choose_cluster import Choosing
from flightmode.operations.backups.restore import Restoring, Wanted
from flightmode.operations.backups.restore_as_database import as_database
from flightmode.operations.local.progress import ignore
from flightmode.parts.staging.postgres.copy import Staging, Wishes
from flightmode.parts.undo.operations.changes import Wal
from flightmode.postgres.major.old_wal import OldWal
from flightmode.postgres.restore.queries import ask
from flightmode.postgres.restore.server import Scratch
from flightmode.postgres.wal.retention import Archiving
from flightmode.postgres.wal.waldump import SegmentReader
from flightmode.repository import ancestry_file, program
from flightmode.repository.pgbackrest import PgBackRest
from flightmode.repository.settings import PASSPHRASE, ArchiveConfig
from flightmode.repository.stanzas import Stanzas
from flightmode.steward.backups.archive_wal import KeepArchive
from flightmode.steward.backups.base_backup import BackUp
from flightmode.steward.backups.old_version import OldVersion
from flightmode.steward.backups.rehearsal import Rehearse
from flightmode.steward.duty import DutyContext
from hosts import pgbackrest
from tests.integration.major_steps import of, programs, upgrade_both
from tests.integration.postgres_server import MEMBERS, Machine, Node, need
from tests.unit.views import STATE
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(900)]

DAY = 86400.0
PLAN = Plan(7 * DAY, DAY, 1)
NOTES = "SELECT word FROM public.notes ORDER BY id"


class Board:
    """The duties' reports, in place of etcd."""

    def __init__(self) -> None:
        self.found: dict[type, Any] = {}

    async def report(self, kind: type, _: str) -> Any:
        return self.found.get(kind)

    async def wish(self, *_: object) -> None: ...

    async def readings(self) -> tuple[()]:
        return ()

    async def publish(self, value: object) -> None:
        self.found[type(value)] = value

    def context(self, ahead_s: float = 0.0) -> DutyContext:
        return DutyContext("ams", time.time() + ahead_s, replace(STATE, leader="ams"), (), self)


class Site:
    """What a steward and a restore build for a node, with its present version."""

    def __init__(self, machine: Machine, node: Node) -> None:
        room = node.config.data_dir.parent
        linked = machine.base / "programs" / str(node.config.pg_major) / "bin"
        self.node, self.own = node, replace(node.config, bin_dir=linked)
        own = self.own
        place = Backup(kind=Kind.DIRECTORY, path=str(machine.base / "repository"))
        where = (room / "backup", own.data_dir, own.socket_dir, own.port, own.uid, own.gid)
        self.config = ArchiveConfig(
            "main", place, {PASSPHRASE: "open"}, own.secrets_dir, *where, own.pg_major
        )
        self.server, self.archive = Archiving(own), PgBackRest(self.config)
        self.scratch = Scratch(own, room / "restored")
        ancestry = partial(ancestry_file.read, own.data_dir, "main")
        self.old = OldVersion(OldWal(own), self.archive, self.archive.ended, ancestry, PLAN)

    def choosing(self, scratch: Scratch | None = None, named: str | None = None) -> Choosing:
        return Choosing(Stanzas(self.config, (scratch or self.scratch).data_dir), ignore, named)

    def restoring(self, scratch: Scratch | None = None, named: str | None = None) -> Restoring:
        doing = Restoring(self.archive, self.server, scratch or self.scratch, ignore, stored_s=0)
        return replace(doing, elsewhere=self.choosing(scratch, named).elsewhere)

    async def note(self, word: str) -> float:
        """Commit a row, and return a moment after that."""
        await self.node.sql("INSERT INTO notes (word) VALUES (%s)", word)
        return time.time()

    async def notes_at(self, wall_s: float | None, named: str | None = None) -> list[str]:
        await self.restoring(named=named).bring_up(wall_s)
        return [word for (word,) in await ask(self.scratch.config, "postgres", NOTES)]

    async def backs_up(self, board: Board) -> WalReport:
        """Run the leader's duties until they offer a moment of this version."""
        reader = SegmentReader(self.own, self.own.data_dir.with_name("read"))
        keep = KeepArchive(self.server, self.archive, reader)
        back_up = BackUp(self.server, self.archive, PLAN)
        await keep.work(board.context())
        assert board.found[WalReport].newest_wall_s is None, "NO-GO until a backup has ended"

        async def offers() -> bool:
            await back_up.work(board.context())
            await keep.work(board.context())
            return board.found[WalReport].newest_wall_s and not board.found[BackupReport].running

        await until(offers, "the first backup can be restored", 300)
        return board.found[WalReport]


@pytest.fixture
async def machine(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Machine]:
    """A machine with PostgreSQL 15 and 18 side by side, and a pgBackRest that knows both."""
    need("18")
    if not (pgbackrest.BIN_DIR / "pgbackrest").exists():
        missing = pytest.fail if os.environ.get("CI") else pytest.skip
        missing("Debian 13's pgBackRest is not unpacked: python -m hosts.pgbackrest")
    async with Machine("15") as found:
        monkeypatch.setitem(program._ENVIRONMENT, "PATH", f"{pgbackrest.BIN_DIR}:/usr/bin")
        (found.base / "programs").mkdir()
        for major in (15, 18):
            (found.base / "programs" / str(major)).symlink_to(programs(major).parent)
        try:
            yield found
        finally:
            for name in MEMBERS:
                for room in ("restored", "staging/copy"):
                    await Scratch(found.config(name), found.base / name / room).remove()


async def fail_over(node: Node) -> None:
    await node.stop()
    await node.start(Role.STANDBY)
    await node.server.promote()
    await node.until("it is promoted", lambda seen: seen.run is Run.PRIMARY)
    await node.server.prepare(("fra",))


async def test_every_moment_on_both_sides_of_an_upgrade_can_be_restored(machine: Machine) -> None:
    ams, board = await machine.primary(), Board()
    await fail_over(ams)
    fra = await machine.standby("fra", of=ams)
    await ams.sql("CREATE TABLE notes (id serial PRIMARY KEY, word text)")
    site = Site(machine, ams)
    for node in (ams, fra):
        await Archiving(node.config).hold(NOWHERE)
    await site.backs_up(board)
    early_s = await site.note("early")
    ((early_lsn,),) = await ams.sql("SELECT pg_current_wal_lsn()::text")
    await site.server.end_segment()
    last_s = await site.note("never archived by the old version")

    await upgrade_both(ams, fra, 18)
    site, other = Site(machine, ams), Site(machine, fra)
    assert OldWal(site.own).is_undecided()
    for node in (ams, fra):
        await of(node).finish()
    assert not OldWal(site.own).is_undecided()
    await other.old.complete()
    with capture_logs() as logs:
        await site.old.work(board.context())
    assert {each["log_level"] for each in logs} == {"info"}
    assert not OldWal(site.own).path.exists()
    stored = await site.backs_up(board)
    assert (stored.problem, stored.gaps) == (None, ())
    new_s = await site.note("new")
    await site.note("later")
    await site.archive.push(site.server.wal / await site.server.finish_segment())

    old = ["early", "never archived by the old version"]
    assert await site.notes_at(new_s) == [*old, "new"]
    assert await site.notes_at(last_s) == old
    assert await site.notes_at(None, "main") == old
    assert site.scratch.config.pg_major == 15

    await ams.sql("DROP TABLE notes")
    await site.restoring().bring_back(Wanted(early_s, ("notes",)))
    assert await ams.sql(NOTES) == [("early",)]

    staging = Staging(site.own, site.own.data_dir.with_name("staging"), site.own.user)
    staging.make_room()
    await site.restoring(staging.scratch).bring_up(early_s)
    assert (await staging.make(Wishes(), (), free_port(), {})).size > 0
    staging.remove()

    await Rehearse(other.archive, other.scratch, DAY).work(board.context(DAY))
    assert (board.found[RehearsalReport].problem, board.found[RehearsalReport].passed) == (
        None,
        board.found[BackupReport].backups[0].label,
    )
    await check_refusals(site, last_s, TransactionId(2, Lsn.parse(early_lsn)))
    await check_way_back(machine, last_s, old)
    await check_old_version_ends(machine, site, board, last_s)
    assert await site.notes_at(new_s) == [*old, "new"]


async def check_refusals(site: Site, last_s: float, early: TransactionId) -> None:
    with pytest.raises(BeforeUpgrade, match="postgres_major = 15"):
        site.choosing().check_in_place(last_s)
    wal = await Wal.open(site.own, site.restoring())
    with pytest.raises(BeforeUpgrade, match="can't be undone"):
        await wal.find(early)


async def check_way_back(machine: Machine, last_s: float, old: list[str]) -> None:
    bare = Site(machine, machine.node("lhr"))
    with pytest.raises(BeforeUpgrade, match="set postgres_major = 18"):
        await as_database(bare.restoring(), bare.choosing(), None, None)
    made = await as_database(bare.restoring(), bare.choosing(), last_s, None)
    await bare.node.start(Role.PRIMARY)
    assert (made.source, await bare.node.sql(NOTES)) == ("main", [(each,) for each in old])


async def check_old_version_ends(machine: Machine, site: Site, board: Board, last_s: float) -> None:
    (machine.base / "programs" / "15").unlink()
    with pytest.raises(ProgramMissing, match="PostgreSQL 15"):
        await site.notes_at(last_s)

    await site.old.work(board.context(6 * DAY))
    assert "main" in await site.archive.stanzas()
    await site.old.work(board.context(8 * DAY))
    assert await site.archive.stanzas() == [site.choosing().stanzas.own()[-1].stanza]
    await site.old.work(board.context(9 * DAY))
    with pytest.raises(MomentUnreachable):
        await site.notes_at(last_s)
