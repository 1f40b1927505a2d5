"""Makes clusters from backups, beside a running one and one after another (B4)."""

import time
from collections.abc import AsyncIterator
from dataclasses import dataclass, replace

import pytest

from flightmode.config.backup import Backup
from flightmode.config.backup_storage_kinds import BackupStorageKind
from flightmode.errors import ArchiveError, ClusterUnclear, DataDirNotEmpty, MomentUnreachable, RequestWrong
from flightmode.model.backups.backup_archive import BackupKind
from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.operations.backups.choose_stanza import StanzaChooser
from flightmode.operations.backups.restore_beside_cluster import NodeRestore
from flightmode.operations.backups.restore_into_empty_node import RestoredDatabase, restore_into_empty_node
from flightmode.operations.local.progress_events import ignore_progress
from flightmode.postgres.restore.run_superuser_queries import query_catalogs
from flightmode.postgres.restore.scratch_server import ScratchServer
from flightmode.postgres.wal.position_and_retention_slot import LocalWal
from flightmode.repository import stanza_ancestry_file
from flightmode.repository.find_stanzas import StanzaFinder
from flightmode.repository.pgbackrest import PgBackRest
from flightmode.repository.pgbackrest_settings import PASSPHRASE, ArchiveConfig
from tests.integration.object_storage import SECRETS
from tests.integration.postgres_server import Machine, Node, need

pytestmark = [pytest.mark.integration, pytest.mark.timeout(400)]

_NOTES = "SELECT word FROM public.notes ORDER BY id"


class Site:
    """A cluster of one node.  Its client of the storage may be older than its data directory."""

    def __init__(self, machine: Machine, node: Node, place: Backup | None = None) -> None:
        own, room = node.config, node.config.data_dir.parent
        self.node, self.server = node, LocalWal(own)
        self.config = ArchiveConfig(
            stanza="main",
            place=place or Backup(kind=BackupStorageKind.DIRECTORY, path=str(machine.base / "repository")),
            secrets={PASSPHRASE: "open", **SECRETS},
            secrets_dir=own.secrets_dir,
            home=room / "backup",
            data_dir=own.data_dir,
            socket_dir=own.socket_dir,
            port=own.port,
            uid=own.uid,
            gid=own.gid,
        )
        self.archive, self.scratch = PgBackRest(self.config), ScratchServer(own, room / "restored")
        self.stanzas = StanzaFinder(self.config, self.scratch.data_dir)
        self._stored = set[str]()

    def restoring(self, named: str | None = None) -> tuple[NodeRestore, StanzaChooser]:
        choosing = StanzaChooser(self.stanzas, ignore_progress, named)
        doing = NodeRestore(self.archive, self.server, self.scratch, ignore_progress, stored_s=0)
        return replace(doing, choose=choosing.choose_backups), choosing

    async def fill(self, named: str | None = None, wall_s: float | None = None) -> RestoredDatabase:
        return await restore_into_empty_node(*self.restoring(named), wall_s, None)

    async def back_up(self) -> None:
        await self.archive.prepare()
        await self.archive.back_up(BackupKind.FULL)

    async def note(self, word: str) -> str:
        """Commit a row, store all WAL as a steward does, and return the last segment's name."""
        await self.node.sql("CREATE TABLE IF NOT EXISTS notes (id serial, word text)")
        await self.node.sql("INSERT INTO notes (word) VALUES (%s)", word)
        last = await self.server.finish_segment()
        for path in sorted(self.server.wal.glob("0*")):
            if path.name not in self._stored and path.name <= last and path.suffix != ".backup":
                await self.archive.push_segment(path)
                self._stored.add(path.name)
        return last

    async def notes(self) -> list[str]:
        return [word for (word,) in await self.node.sql(_NOTES)]

    async def notes_at(self, wall_s: float | None, named: str | None = None) -> list[str]:
        """Restore beside the server, and return the copy's rows."""
        await self.restoring(named)[0].start_scratch_server(wall_s)
        copy = replace(self.node.config, socket_dir=self.scratch.room)
        return [word for (word,) in await query_catalogs(copy, "postgres", _NOTES)]


@dataclass
class Scene:
    """Production, which has a backup, and two empty machines."""

    production: Site
    second: Site
    third: Site


@pytest.fixture
async def scene() -> AsyncIterator[Scene]:
    need("15")
    async with Machine("15") as machine:
        nodes = (
            await machine.primary("ams"),
            machine.node("fra"),
            machine.node("lhr"),
        )
        sites = [Site(machine, each) for each in nodes]
        await sites[0].back_up()
        try:
            yield Scene(*sites)
        finally:
            for each in sites:
                await each.scratch.remove()


async def test_an_exercise_leaves_production_s_backups_alone(scene: Scene) -> None:
    production, exercise, later = scene.production, scene.second, scene.third
    began_s = time.time()
    await production.note("before")
    made = await exercise.fill()
    assert (made.source, began_s < made.restored_wall_s < time.time()) == ("main", True)
    assert await exercise.fill() == made, "an interrupted command is typed again"
    with pytest.raises(DataDirNotEmpty, match="other options"):
        await exercise.fill(wall_s=began_s)
    await exercise.node.start(PostgresRole.PRIMARY)
    with pytest.raises(DataDirNotEmpty, match="not empty"):
        await exercise.fill()
    await exercise.back_up()
    segment = await exercise.note("exercise")
    await production.note("after")
    assert await exercise.notes() == ["before", "exercise"]

    # Even without its file, as under an older release, the exercise can't write there.
    (exercise.config.data_dir / stanza_ancestry_file.NAME).unlink()
    with pytest.raises(ArchiveError, match="do not match"):
        await PgBackRest(exercise.config).push_segment(exercise.server.wal / segment)
    with pytest.raises(ClusterUnclear, match=f"(?s)main\n.*{made.stanza}\n.*from main as of"):
        await later.fill()
    assert await later.notes_at(None, "main") == ["before", "after"]


@pytest.mark.slow
async def test_each_disaster_keeps_the_rows_of_the_one_before(scene: Scene) -> None:
    first, second, third = scene.production, scene.second, scene.third
    await first.note("one")
    early_s = time.time()
    await first.note("two")
    middle = (await second.fill()).stanza
    await second.node.start(PostgresRole.PRIMARY)
    await second.archive.prepare()
    assert await third.restoring()[1].choose_for_new_cluster(None) == ("main", (middle,))
    await second.back_up()
    await second.note("three")
    middle_s = time.time()
    await second.note("four")
    await first.note("the old provider is back")

    with pytest.raises(ClusterUnclear, match="no cluster 'mian'"):
        await third.fill("mian")
    assert await third.restoring()[1].choose_for_new_cluster(early_s) == ("main", ())
    made = await third.fill(middle)
    await third.node.start(PostgresRole.PRIMARY)
    assert await third.notes() == ["one", "two", "three", "four"]
    await third.back_up()
    ancestry = (await third.archive.read_contents()).ancestry
    assert [each.stanza for each in ancestry] == ["main", middle, made.stanza]
    identifiers = [(await each.archive.read_contents()).system_identifier for each in (first, second)]
    assert [each.parent_identifier for each in ancestry[1:]] == identifiers
    await third.note("five")
    late_s = time.time()
    await third.note("six")
    assert await third.notes_at(early_s) == ["one"]
    assert await third.notes_at(middle_s) == ["one", "two", "three"]
    assert (await third.notes_at(late_s))[3:] == ["four", "five"]
    with pytest.raises(RequestWrong, match=f"--from-backup --backups-of {middle} --at"):
        third.restoring()[1].check_in_place_restore(middle_s)


@pytest.mark.slow
async def test_unreadable_wal_fails_the_restore_and_leaves_no_database(scene: Scene) -> None:
    production, new = scene.production, scene.second
    await production.note("one")
    segment = await production.note("two")
    await production.note("three")
    (stored,) = production.config.home.parents[1].glob(f"repository/archive/main/*/*/{segment}-*")
    whole = stored.read_bytes()
    stored.write_bytes(whole[:-40] + bytes([whole[-40] ^ 1]) + whole[-39:])
    with pytest.raises(MomentUnreachable, match=f"{segment}.*Its last commit was at"):
        await new.fill()
    assert not new.config.data_dir.exists()
    assert not new.scratch.room.exists()
    stored.write_bytes(whole)
    await new.fill()
    await new.node.start(PostgresRole.PRIMARY)
    assert await new.notes() == ["one", "two", "three"]
