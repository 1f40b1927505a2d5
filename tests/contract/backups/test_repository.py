"""The contract of a repository, tested in memory and with pgBackRest: on a directory, on a real S3,
and over SFTP with Debian 13's pgBackRest.  The scenes `*-newest` have that of Debian unstable, 2.60 or later.

Every test runs beside a real PostgreSQL.
"""

import asyncio
import hashlib
import inspect
import os
import re
import shutil
import time
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from flightmode.backups.pgbackrest import commands, files
from flightmode.backups.pgbackrest.files import delete_file, upload
from flightmode.backups.pgbackrest.formats import dump_lineage
from flightmode.backups.pgbackrest.repository import PgBackRest
from flightmode.backups.pgbackrest.settings import KEY, PASSPHRASE, ArchiveConfig
from flightmode.backups.port import BackupArchive
from flightmode.config.backup import Backup, BackupStorageKind
from flightmode.daemon.duties.service_proof_duty import StorageProof
from flightmode.errors import ArchiveError, ArchiveRefused, ArchiveTaken, ArchiveUnreachable, StoredFileDiffers
from flightmode.model.backups.backup_archive import (
    ArchiveGap,
    ArchiveGapCause,
    BackupKind,
    Lineage,
    LineageBranch,
    WalSegment,
)
from flightmode.model.backups.deletion_protection_report import StorageProtection
from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch, history_file_name
from flightmode.postgres.wal.position_and_retention_slot import LocalWal
from hosts import pgbackrest
from simulator.memory.repository import MemoryArchive, MemoryRepository
from tests.integration.object_storage import SECRETS, ObjectStorage
from tests.integration.postgres_server import Machine, Node, need
from tests.integration.sftp_storage import SftpServer, knows_sftp, missing_for_sftp
from tests.wait import until

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(shutil.which("pgbackrest") is None, reason="pgbackrest is needed"),
]

KINDS = ("directory", "s3", "sftp")


@dataclass
class Scene:
    """A primary that archives, and its repository."""

    machine: Machine
    primary: Node
    archive: BackupArchive
    config: ArchiveConfig
    memory: MemoryRepository | None

    async def other(self) -> BackupArchive:
        """Return the same repository, as another cluster with the same name would use it."""
        node = self.machine.node("lhr")
        await node.server.initdb()
        await node.start(PostgresRole.PRIMARY)
        if self.memory is not None:
            return MemoryArchive(self.memory, "2", node.config.data_dir, time.time)
        theirs = replace(
            self.config,
            data_dir=node.config.data_dir,
            socket_dir=node.config.socket_dir,
            port=node.config.port,
            home=node.config.data_dir.parent / "backup",
        )
        return PgBackRest(theirs)

    async def switched(self) -> str:
        """Finish a WAL segment, and return its name."""
        await self.primary.sql("SELECT pg_logical_emit_message(true, 'test', 'a segment')")
        ((name,),) = await self.primary.sql("SELECT pg_walfile_name(pg_switch_wal())")
        return str(name)

    def file(self, name: str, content: bytes) -> Path:
        """Write a file that pgBackRest can read."""
        path = self.machine.base / name
        path.write_bytes(content)
        self.machine._own(path)
        return path

    def room(self, name: str) -> Path:
        """Make a directory into which pgBackRest can write."""
        path = self.machine.base / name
        path.mkdir(mode=0o700)
        self.machine._own(path)
        return path

    def stored(self, pattern: str) -> Path:
        """Return the one file of a repository in a directory that matches the pattern."""
        (path,) = (self.machine.base / "repository").glob(pattern)
        return path

    async def back_up(self, kind: BackupKind) -> str:
        """Store a segment, take a backup after it, and return the name of that segment."""
        name = await self.switched()
        await self.archive.push_segment(self.primary.config.data_dir / "pg_wal" / name)
        if self.memory is not None:
            written = await LocalWal(self.primary.config).read_wal_position()
            assert written is not None
            self.memory.segment_bytes = written.segment_bytes
            data_dir, at = self.primary.config.data_dir, written.position
            self.archive = MemoryArchive(self.memory, "1", data_dir, time.time, lambda: at)
        await self.archive.back_up(kind)
        return name


def _flip(path: Path, offset: int) -> None:
    content = bytearray(path.read_bytes())
    content[offset] ^= 1
    path.write_bytes(content)


@pytest.fixture(scope="module")
def storage() -> Iterator[ObjectStorage]:
    """One S3 server for all tests.  Each test uses its own path."""
    with ObjectStorage() as made:
        yield made


@pytest.fixture(scope="module")
def sftp() -> Iterator[SftpServer]:
    if missing_for_sftp() is not None:
        pytest.skip(str(missing_for_sftp()))
    with SftpServer() as made:
        yield made


def with_newest(*kinds: str) -> list[object]:
    """Return the scenes of these kinds of storage with the newest pgBackRest."""
    return [pytest.param(f"{kind}-newest", marks=pytest.mark.slow) for kind in kinds]


@pytest.fixture(
    params=["memory", *(pytest.param(kind, marks=pytest.mark.slow) for kind in KINDS), *with_newest(*KINDS)]
)
async def scene(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Scene]:
    need("15")
    kind, _, version = request.param.partition("-")
    programs = pgbackrest.NEWEST_BIN_DIR if version else pgbackrest.BIN_DIR
    if version and not programs.exists():
        missing = pytest.fail if os.environ.get("CI") else pytest.skip
        missing("the newest pgBackRest is not unpacked: python -m hosts.pgbackrest")
    if version or kind == "sftp":
        monkeypatch.setitem(commands._ENVIRONMENT, "PATH", f"{programs}:/usr/bin")
    async with Machine("15") as machine:
        place = Backup(kind=BackupStorageKind.DIRECTORY, path=str(machine.base / "repository"))
        (machine.base / "repository").mkdir()
        machine._own(machine.base / "repository")
        if kind == "s3":
            place = request.getfixturevalue("storage").section(f"/{machine.base.name}")
        server: SftpServer | None = None
        if kind == "sftp":
            server = request.getfixturevalue("sftp")
            place = server.section(machine.base.name)
        home = machine.base / "ams" / "backup"
        primary = await machine.primary("ams")
        if server is not None:
            machine._own(server.let_in(primary.config.secrets_dir))
        config = ArchiveConfig(
            stanza="main",
            place=place,
            secrets={PASSPHRASE: "open", **SECRETS},
            secrets_dir=primary.config.secrets_dir,
            home=home,
            data_dir=primary.config.data_dir,
            socket_dir=primary.config.socket_dir,
            port=primary.config.port,
            uid=primary.config.uid,
            gid=primary.config.gid,
        )
        memory = MemoryRepository() if kind == "memory" else None
        archive: BackupArchive = PgBackRest(config)
        if memory is not None:
            archive = MemoryArchive(memory, "1", primary.config.data_dir, time.time)
        yield Scene(machine, primary, archive, config, memory)


@pytest.mark.slow
@pytest.mark.parametrize("scene", ["directory", "s3", *with_newest("directory", "s3")], indirect=True)
async def test_a_node_proves_the_storage_with_its_own_secrets(scene: Scene) -> None:
    context = AsyncMock(me="fra", **{"reports.read_report.return_value": None})

    async def prove(config: ArchiveConfig) -> None:
        await StorageProof(PgBackRest(config), time.monotonic).prove(context)

    await prove(scene.config)
    await scene.archive.prepare()
    await prove(scene.config)
    assert await PgBackRest(scene.config).list_stanzas() == ["main"]
    with pytest.raises(ArchiveRefused, match="a different passphrase"):
        await prove(replace(scene.config, secrets={**scene.config.secrets, PASSPHRASE: "lost"}))
    if scene.config.place.kind is BackupStorageKind.DIRECTORY:
        (scene.machine.base / "repository").chmod(0o500)
        with pytest.raises(ArchiveRefused, match="Permission denied"):
            await prove(scene.config)


@pytest.mark.slow
async def test_an_empty_repository_has_nothing_and_says_so(scene: Scene) -> None:
    assert (await scene.archive.read_contents()).usable_backups == ()
    assert await scene.archive.list_segments() == {}
    assert await scene.archive.read_lineage() is None


@pytest.mark.slow
@pytest.mark.parametrize("scene", [*KINDS, *with_newest(*KINDS)], indirect=True)
async def test_pgbackrest_reads_what_was_written_without_it(scene: Scene) -> None:
    lineage = Lineage((LineageBranch(TimelineHistory(1)),))
    for text in ("an earlier record", dump_lineage(lineage)):
        await upload(scene.config, "lineage/main/00000001.json", text.encode(), 60)
    assert await scene.archive.read_lineage() == lineage


@pytest.mark.slow
async def test_the_storage_is_tried_out_and_nothing_is_left_there(scene: Scene) -> None:
    assert (await scene.archive.check_read_write()).deletes
    if scene.config.place.kind is BackupStorageKind.DIRECTORY:
        assert list((scene.machine.base / "repository").iterdir()) == []
    await scene.archive.prepare()


@pytest.mark.slow
@pytest.mark.parametrize("scene", ["s3", *with_newest("s3")], indirect=True)
async def test_whether_a_bucket_keeps_versions_is_asked(scene: Scene) -> None:
    """It has a storage of its own, because versioning can't be undone.

    Once a bucket has had versions, SeaweedFS 4.18 leaves folders out of its listings.
    """
    with ObjectStorage() as storage:
        archive = PgBackRest(replace(scene.config, place=storage.section()))
        assert (await archive.check_read_write()).protection == StorageProtection(keeps_versions=False)
        storage.keep_versions(True)
        try:
            assert (await archive.check_delete_protection(None)).keeps_versions is True
        finally:
            storage.keep_versions(False)


@pytest.mark.slow
async def test_a_segment_that_was_pushed_is_listed(scene: Scene) -> None:
    assert not scene.archive.prepared
    await scene.archive.prepare()
    await scene.archive.prepare()
    assert scene.archive.prepared
    name = await scene.switched()
    path = scene.primary.config.data_dir / "pg_wal" / name
    await scene.archive.push_segment(path)
    await scene.archive.push_segment(path)
    checksum = hashlib.sha1(path.read_bytes()).hexdigest()
    assert (await scene.archive.list_segments())[name].checksum == checksum
    assert name in await scene.archive.list_segments(name[:16])
    assert name not in await scene.archive.list_segments("00000009" + name[8:16])


@pytest.mark.slow
async def test_a_stored_segment_can_be_fetched_also_while_the_server_is_down(scene: Scene) -> None:
    await scene.archive.prepare()
    name = await scene.switched()
    path = scene.primary.config.data_dir / "pg_wal" / name
    await scene.archive.push_segment(path)
    await scene.primary.stop()
    room, checksum = scene.room("fetched"), (await scene.archive.list_segments())[name].checksum
    await scene.archive.fetch_segment(name, room / name, checksum)
    assert (room / name).read_bytes() == path.read_bytes()
    with pytest.raises(ArchiveError):
        await scene.archive.fetch_segment(f"{name[:-1]}F", room / "never stored")
    with pytest.raises(ArchiveError, match="does not match its checksum"):
        await scene.archive.fetch_segment(name, room / "other", "0" * 40)
    assert [each.name for each in room.iterdir()] == [name]
    if scene.memory is not None:
        scene.memory.corrupt[name] = b"damaged"
    elif scene.config.place.kind is BackupStorageKind.DIRECTORY:
        _flip(scene.stored(f"archive/main/*/*/{name}-*"), 1000)
    else:
        return
    assert (await scene.archive.list_segments())[name].checksum == checksum, "no listing shows damage"
    with pytest.raises(ArchiveError):
        await scene.archive.fetch_segment(name, room / "damaged", checksum)


@pytest.mark.slow
async def test_another_content_under_a_known_name_is_refused(scene: Scene) -> None:
    await scene.archive.prepare()
    name = await scene.switched()
    path = scene.primary.config.data_dir / "pg_wal" / name
    await scene.archive.push_segment(path)
    before = await scene.archive.list_segments()
    with pytest.raises(StoredFileDiffers):
        await scene.archive.push_segment(scene.file(name, path.read_bytes()[:-1] + b"x"))
    assert await scene.archive.list_segments() == before


@pytest.mark.slow
async def test_histories_and_the_newest_lineage_are_read_back(scene: Scene) -> None:
    await scene.archive.prepare()
    await scene.archive.push_segment(scene.primary.config.data_dir / "pg_wal" / await scene.switched())
    text = "1\t0/5000000\tno recovery target specified\n"
    await scene.archive.push_segment(scene.file(history_file_name(3), text.encode()))
    assert await scene.archive.read_timeline_history(3) == text
    assert (await scene.archive.list_segments())[history_file_name(3)].checksum is None
    with pytest.raises(ArchiveError):
        await scene.archive.read_timeline_history(2)
    other = text.replace("5", "6")
    await scene.archive.push_segment(scene.file(history_file_name(3), other.encode()))
    assert await scene.archive.read_timeline_history(3) == other, "only segments are safe from being replaced"

    first, fork = Lineage((LineageBranch(TimelineHistory(1)),)), Lsn.parse("0/5000000")
    gap = ArchiveGap(Lsn(1 << 24), Lsn(2 << 24), 7.25, ArchiveGapCause.DAMAGED, 8.5)
    second = Lineage(
        (
            *first.branches,
            LineageBranch(TimelineHistory(3, (TimelineSwitch(1, fork),)), 9.5, gaps=(gap,)),
        ),
        3,
    )
    await scene.archive.store_lineage(replace(second, highest=9))
    await scene.archive.store_lineage(second)
    await scene.archive.store_lineage(first)
    assert await scene.archive.read_lineage() == second, "a replaced leader can't undo the newer record"
    if scene.config.place.kind is BackupStorageKind.DIRECTORY and scene.memory is None:
        # The model has no damaged records, because they count as missing ones.
        _flip(scene.stored("lineage/main/00000003.json"), -5)
        assert await scene.archive.read_lineage() == first


async def test_a_backup_is_restored_into_an_empty_directory(scene: Scene) -> None:
    before_s = time.time()
    await scene.archive.prepare()
    await scene.archive.back_up(BackupKind.INCREMENTAL)
    await scene.archive.back_up(BackupKind.INCREMENTAL)
    before = await scene.archive.total_bytes()
    await scene.archive.push_segment(scene.primary.config.data_dir / "pg_wal" / await scene.switched())
    assert await scene.archive.total_bytes() > before > 0
    first, second = (await scene.archive.read_contents()).usable_backups
    assert (first.kind, second.kind) == (BackupKind.FULL, BackupKind.INCREMENTAL)
    assert second.full_backup_label == first.label
    assert before_s - 1 <= first.ended_wall_s <= second.ended_wall_s <= time.time() + 1
    with pytest.raises(ArchiveError):
        await scene.archive.expire_backups([first.label])
    into = scene.room("restored")
    with pytest.raises(ArchiveError):
        await scene.archive.restore(into, "20200101-000000F")
    await scene.archive.restore(into, first.label)
    assert (into / "PG_VERSION").read_text().strip() == "15"


@pytest.mark.slow
@pytest.mark.parametrize(
    "scene", ["memory", pytest.param("directory", marks=pytest.mark.slow), *with_newest("directory")], indirect=True
)
async def test_a_backup_that_lacks_a_file_is_listed_and_fails_to_restore(scene: Scene) -> None:
    """pgBackRest tries for half a minute before it gives up."""
    await scene.archive.prepare()
    await scene.archive.back_up(BackupKind.FULL)
    await scene.archive.back_up(BackupKind.INCREMENTAL)
    first, second = (await scene.archive.read_contents()).usable_backups
    if scene.memory is not None:
        scene.memory.unreadable.add(first.label)
    else:
        scene.stored(f"backup/main/{first.label}/bundle/1").unlink()
    assert (await scene.archive.read_contents()).usable_backups == (first, second), "no listing shows damage"
    with pytest.raises(ArchiveError):
        await scene.archive.restore(scene.room("damaged"), second.label)


@pytest.mark.slow_but_first
@pytest.mark.parametrize("scene", ["memory", "directory", *with_newest("directory")], indirect=True)
async def test_a_damaged_backup_is_flagged_and_only_named_backups_expire(scene: Scene) -> None:
    await scene.archive.prepare()
    await scene.primary.sql("CREATE TABLE orders (id int) WITH (autovacuum_enabled = off)")
    await scene.primary.sql("INSERT INTO orders VALUES (1)")
    ((table,),) = await scene.primary.sql("SELECT pg_relation_filepath('orders')")
    unneeded = await scene.back_up(BackupKind.FULL)
    # The backup's checkpoint has written the page, so PostgreSQL does not write it again.
    if scene.memory is None:
        _flip(scene.primary.config.data_dir / table, -8)
    else:
        scene.memory.damaged = True
    between = await scene.back_up(BackupKind.FULL)
    await scene.archive.push_segment(scene.file(history_file_name(2), b"1\t0/1000000\tswitch\n"))
    # A later timeline may begin at a lower LSN.  pgBackRest only compares names.
    content = (scene.primary.config.data_dir / "pg_wal" / await scene.switched()).read_bytes()
    later = WalSegment(2, 1).file_name(len(content))
    await scene.archive.push_segment(scene.file(later, content))
    assert set(await scene.archive.list_segments()) == {
        unneeded,
        between,
        later,
        history_file_name(2),
    }

    await scene.archive.expire_backups([])
    contents = await scene.archive.read_contents()
    good, damaged = contents.complete
    assert (good.damaged, damaged.damaged, contents.usable_backups) == (False, True, (good,))
    assert set(await scene.archive.list_segments()) == {between, later, history_file_name(2)}
    await scene.archive.expire_backups([good.label])
    assert (await scene.archive.read_contents()).complete == (damaged,)
    assert set(await scene.archive.list_segments()) == {later, history_file_name(2)}


@pytest.mark.parametrize("scene", ["directory", *with_newest("directory")], indirect=True)
@pytest.mark.slow
async def test_a_backup_waits_for_a_spread_checkpoint_until_it_is_hurried(scene: Scene) -> None:
    """This holds even under a user's statement timeout.

    Each changed page takes a tenth of a second, so these would take minutes.
    """
    server = LocalWal(scene.primary.config)
    await scene.archive.prepare()
    await scene.primary.sql("CREATE TABLE changed (id int) WITH (fillfactor = 10)")
    await scene.primary.sql("INSERT INTO changed SELECT generate_series(1, 30000)")
    await scene.primary.sql("ALTER ROLE postgres SET statement_timeout = 1")
    written = await server.read_wal_position()
    assert written is not None
    assert written.checkpoint_s == 300
    async with asyncio.TaskGroup() as group:
        group.create_task(scene.archive.back_up(BackupKind.FULL, 600))
        await until(server.is_backup_waiting, "the backup to wait", 60)
        # Until the checkpointer has begun, it would merge both requests into one fast checkpoint.
        spread = "checkpoint starting: force wait"
        await until(scene.primary.log.read_text, spread, holds=lambda log: spread in log)
        await server.checkpoint()
    assert len((await scene.archive.read_contents()).usable_backups) == 1


@pytest.mark.slow
async def test_another_cluster_of_the_same_name_is_refused(scene: Scene) -> None:
    await scene.archive.prepare()
    other = await scene.other()
    with pytest.raises(ArchiveTaken):
        await other.prepare()
    await scene.archive.prepare()


@pytest.mark.slow
@pytest.mark.parametrize("scene", ["s3", *with_newest("s3")], indirect=True)
async def test_a_storage_that_hangs_and_one_that_refuses_are_told_apart(scene: Scene, storage: ObjectStorage) -> None:
    await scene.archive.prepare()
    path = scene.primary.config.data_dir / "pg_wal" / await scene.switched()
    storage.freeze()
    try:
        with pytest.raises(ArchiveUnreachable, match="within 2 s"):
            await PgBackRest(scene.config, answer_s=2).push_segment(path)
    finally:
        storage.thaw()
    wrong_key = {**scene.config.secrets, KEY: "open"}
    with pytest.raises(ArchiveRefused, match="SignatureDoesNotMatch"):
        await PgBackRest(replace(scene.config, secrets=wrong_key)).push_segment(path)
    other_words = {**scene.config.secrets, PASSPHRASE: "lost"}
    with pytest.raises(ArchiveRefused, match="a different passphrase"):
        await PgBackRest(replace(scene.config, secrets=other_words)).read_contents()
    no_bucket = scene.config.place.model_copy(update={"bucket": "nowhere"})
    with pytest.raises(ArchiveRefused, match="NoSuchBucket"):
        await PgBackRest(replace(scene.config, place=no_bucket)).prepare()


@pytest.mark.slow
@pytest.mark.skipif(knows_sftp(), reason="this pgBackRest knows SFTP")
@pytest.mark.parametrize("scene", ["directory"], indirect=True)
async def test_a_pgbackrest_without_sftp_is_told_apart_from_a_server_that_is_away(
    scene: Scene,
) -> None:
    """Debian 12's pgBackRest lacks SFTP.  `flightmode check` shows this message."""
    where = {
        "kind": BackupStorageKind.SFTP,
        "host": "localhost",
        "user": "u",
        "host_fingerprint": "0" * 64,
    }
    place = scene.config.place.model_copy(update=where)
    with pytest.raises(ArchiveError, match="support SFTP: upgrade the database nodes to Debian"):
        await PgBackRest(replace(scene.config, place=place)).read_contents()


@pytest.mark.slow
@pytest.mark.parametrize("scene", [*KINDS, *with_newest(*KINDS)], indirect=True)
async def test_deleting_a_stanza_deletes_its_files_and_no_others(scene: Scene) -> None:
    async def list_all() -> set[str]:
        return set(await files.list_files(scene.config, "", recurse=True))

    await scene.archive.prepare()
    await scene.archive.store_lineage(Lineage((LineageBranch(TimelineHistory(1)),)))
    for name in ("lineage/old-2/00000001.json", "lineage/old.json", "lineage/old/notes/mine", "old"):
        await upload(scene.config, name, b"x", 60)
    others = await list_all()
    old = PgBackRest(replace(scene.config, stanza="old"))
    await old.prepare()
    await old.push_segment(scene.primary.config.data_dir / "pg_wal" / await scene.switched())
    await old.store_lineage(Lineage((LineageBranch(TimelineHistory(1)),)))
    await upload(scene.config, "lineage/old/00000002.json.0a1b.tmp", b"x", 60)
    assert "lineage/old/00000001.json" in await list_all()
    for _ in range(2):
        await PgBackRest(scene.config).old_stanza_client("old").delete()
        assert await list_all() == others
    await delete_file(scene.config, "lineage/old/notes/mine", 60)
    assert await list_all() == others - {"lineage/old/notes/mine"}


@pytest.mark.slow
@pytest.mark.parametrize("scene", with_newest("directory"), indirect=True)
async def test_the_newest_pgbackrest_documents_each_command_that_we_use(scene: Scene) -> None:
    """Its help leaves out the internal ones."""
    assert tuple(map(int, re.findall(r"\d+", await commands.installed_version()))) >= (2, 60)
    help_text = await commands.run_pgbackrest(scene.config, ("pgbackrest", "help"), within_s=None)
    documented = set(re.findall(r"(?m)^    ([a-z-]+)  ", help_text))
    config, path = scene.config, scene.config.data_dir
    examples = {"config": config, "path": path, "into": path, "kind": BackupKind.FULL, "spread_s": None}
    used = set()
    for name, build in vars(commands).items():
        if name.endswith("_argv") and not name.startswith("_"):
            argv = build(**{word: examples.get(word, "x") for word in inspect.signature(build).parameters})
            used.add(commands._find_verb(argv))
    assert {"backup", "repo-get", "stanza-delete"} <= used <= documented
