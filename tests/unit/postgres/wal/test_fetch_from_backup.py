"""Tests which segments a standby copies from the backups into pg_wal.  WAL and leader are fake."""

import os
import struct
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import pytest

from flightmode.errors import ArchiveError, ArchiveUnreachable, FlightmodeError, PostgresError
from flightmode.model.backups.backup_archive import StoredFile, WalSegment
from flightmode.model.wal.lsn import Lsn
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import password_files
from flightmode.postgres.wal.fetch_from_backup import BackupWalRefiller
from simulator.memory.repository import MemoryArchive, MemoryRepository
from tests.unit.postgres.sample_node import CONFIG

SIZE, PAGE = 1 << 20, 8192
TIMELINE = 3
REDO, LAST, HELD = 5, 7, 11
"""Segments: recovery begins in REDO, WAL ends in LAST, and the leader has HELD and later ones."""
WRITTEN = 9
"""The number of pages with WAL in the segment LAST."""
PARTLY = LAST * SIZE + (WRITTEN - 1) * PAGE
"""The LSN at which the last of these pages begins.  That page is only partly filled."""
CONTROL = f"""\
Bytes per WAL segment: {SIZE}
Latest checkpoint's TimeLineID: {TIMELINE}
Latest checkpoint's REDO location: {Lsn(REDO * SIZE + 40)}
Minimum recovery ending location: {Lsn(PARTLY + 40)}
"""


Stored = dict[str, tuple[bytes, float]]


def segment(number: int, *, pages: int = SIZE // PAGE, words: str = "ours", of: int = 0) -> bytes:
    """Build a segment with `pages` pages of WAL.

    The rest is left from the recycled segment `of`.
    """
    written = [(number, words)] * pages + [(of, "before")] * (SIZE // PAGE - pages)
    return b"".join(
        struct.pack("=HHIQ", 0xD110, 0, TIMELINE, each * SIZE + at * PAGE)
        + f"{text} {each} {at}".encode().ljust(PAGE - 16)
        for at, (each, text) in enumerate(written)
    )


class Archive(MemoryArchive):
    """An archive that receives the `late` segments only after it was listed once."""

    def __init__(self, late: Stored, *others: Any) -> None:
        super().__init__(*others)
        self._late = late

    async def list_segments(self, folder: str = "") -> dict[str, StoredFile]:
        found = await super().list_segments(folder)
        self._shared.stored.update(self._late)
        return found


@dataclass
class Scene:
    """A standby that is down, its leader, and what is stored."""

    config: PostgresConfig
    repository: MemoryRepository
    size_bytes: int = 100 * SIZE
    written: int = TIMELINE
    held: int = HELD
    slots: int = 0
    """How many slots were created."""
    late: Stored = field(default_factory=dict)

    @property
    def wal(self) -> Path:
        return self.config.data_dir / "pg_wal"

    def path(self, number: int) -> Path:
        return self.wal / WalSegment(TIMELINE, number).file_name(SIZE)

    def store(self, number: int, content: bytes, came_s: float) -> None:
        self.repository.stored[self.path(number).name] = (content, came_s)

    def files(self) -> dict[str, bytes]:
        return {each.name: each.read_bytes() for each in self.wal.iterdir()}

    async def fetch_missing_wal(self, within_s: float = 0.0) -> None:
        archive = Archive(self.late, self.repository, "1", self.config.data_dir, lambda: 0.0)
        hand = BackupWalRefiller(self.config, lambda: archive, lambda *_: self, stored_within_s=within_s)
        await hand.fetch_missing_wal("fra")

    async def read_timeline(self) -> int:
        return self.written

    async def recreate_slot(self) -> Lsn:
        self.slots += 1
        return Lsn(self.held * SIZE + 500)

    async def database_bytes(self) -> int:
        return self.size_bytes


@pytest.fixture
def scene(tmp_path: Path) -> Scene:
    uid, gid, here = os.geteuid(), os.getegid(), tmp_path
    places = {"bin_dir": here, "secrets_dir": here, "socket_dir": here, "data_dir": here / "data"}
    made = Scene(replace(CONFIG, uid=uid, gid=gid, **places), MemoryRepository(owner="1"))
    for secret in password_files.OWN.values():
        (here / secret).write_text("open")
    program = here / "pg_controldata"
    program.write_text(f"#!/bin/sh\ncat <<'END'\n{CONTROL}END\n")
    program.chmod(0o755)
    made.wal.mkdir(parents=True)
    for number in range(REDO - 1, LAST):
        made.path(number).write_bytes(segment(number))
    made.path(LAST).write_bytes(segment(LAST, pages=WRITTEN, of=2))
    # A recycled segment that has not been written yet.
    made.path(LAST + 1).write_bytes(segment(3))
    for number in range(1, HELD + 1):
        made.store(number, segment(number), 100.0 + number)
    return made


async def test_what_is_missing_comes_behind_what_is_there(scene: Scene) -> None:
    before = scene.files()
    await scene.fetch_missing_wal()
    after = scene.files()
    for number in range(LAST, HELD):
        assert after.pop(scene.path(number).name) == segment(number)
    assert after == {name: before[name] for name in after}, "the leader sends the rest"
    modes = {scene.path(number).stat().st_mode & 0o777 for number in range(LAST, HELD)}
    assert modes == {0o600}
    assert list(scene.config.data_dir.parent.glob("*.wal")) == []


@pytest.mark.slow
async def test_the_second_storage_has_what_the_first_cannot_give(scene: Scene) -> None:
    first, second = (
        Archive(scene.late, each, "1", scene.config.data_dir, lambda: 0.0)
        for each in (MemoryRepository(answers=False), scene.repository)
    )
    await BackupWalRefiller(scene.config, lambda: first, lambda *_: scene, 0.0, lambda: second).fetch_missing_wal("fra")
    assert scene.path(HELD - 1).read_bytes() == segment(HELD - 1)


@pytest.mark.slow
async def test_where_the_leader_still_has_it_nothing_is_fetched(scene: Scene) -> None:
    scene.held = LAST
    scene.repository.answers = False
    before = scene.files()
    await scene.fetch_missing_wal()
    assert scene.files() == before


@pytest.mark.slow
async def test_a_segment_that_is_on_its_way_to_the_storage_is_waited_for(scene: Scene) -> None:
    name = scene.path(HELD - 1).name
    scene.late[name] = scene.repository.stored.pop(name)
    await scene.fetch_missing_wal(within_s=20.0)
    assert scene.path(HELD - 1).read_bytes() == segment(HELD - 1)


@pytest.mark.slow
async def test_a_storage_that_is_empty_is_not_waited_for(scene: Scene) -> None:
    """The storage's disk may not be mounted.  The cluster would have no standby during the wait."""
    scene.late, scene.repository.stored = scene.repository.stored, {}
    with pytest.raises(ArchiveError, match="is not in the backups"):
        await scene.fetch_missing_wal(within_s=20.0)


def _away(scene: Scene) -> None:
    scene.repository.answers = False


def _lacks_one(scene: Scene) -> None:
    del scene.repository.stored[scene.path(9).name]


def _lacks_the_newest(scene: Scene) -> None:
    for number in (HELD - 1, HELD):
        del scene.repository.stored[scene.path(number).name]


def _of_another(scene: Scene) -> None:
    scene.store(LAST - 1, segment(LAST - 1, words="theirs"), 106.0)


def _ends_otherwise(scene: Scene) -> None:
    scene.store(LAST, segment(LAST, words="theirs"), 107.0)


def _ends_otherwise_in_its_last_page(scene: Scene) -> None:
    content = bytearray(segment(LAST))
    content[PARTLY % SIZE + 20] ^= 1
    scene.store(LAST, bytes(content), 107.0)


def _stored_before(scene: Scene) -> None:
    scene.store(9, segment(9, words="theirs"), 50.0)


def _torn(scene: Scene) -> None:
    scene.store(9, segment(9)[:-1], 109.0)


def _no_wal(scene: Scene) -> None:
    scene.store(9, segment(8), 109.0)


def _more_than_the_database(scene: Scene) -> None:
    scene.size_bytes = 5 * SIZE


def _promoted(scene: Scene) -> None:
    scene.written = 4


def _nothing_to_compare(scene: Scene) -> None:
    scene.path(LAST - 1).write_bytes(segment(2))


def _of_a_later_timeline(scene: Scene) -> None:
    (scene.wal / "00000004.history").write_text("")


@pytest.mark.parametrize(
    ("happens", "error"),
    [
        (_away, ArchiveUnreachable),
        (_lacks_one, ArchiveError),
        (_lacks_the_newest, ArchiveError),
        (_of_another, ArchiveError),
        (_ends_otherwise, ArchiveError),
        (_ends_otherwise_in_its_last_page, ArchiveError),
        (_stored_before, ArchiveError),
        (_torn, ArchiveError),
        (_no_wal, ArchiveError),
        (_more_than_the_database, PostgresError),
        (_promoted, PostgresError),
        (_nothing_to_compare, PostgresError),
        (_of_a_later_timeline, PostgresError),
    ],
)
async def test_if_anything_is_not_as_it_should_be_nothing_is_changed(
    scene: Scene, happens: Callable[[Scene], None], error: type[FlightmodeError]
) -> None:
    happens(scene)
    before = scene.files()
    with pytest.raises(error):
        await scene.fetch_missing_wal()
    assert scene.files() == before
    assert list(scene.config.data_dir.parent.glob("*.wal")) == []


async def test_data_of_another_timeline_leave_the_lost_slot_as_it_is(scene: Scene) -> None:
    """The lost slot shows that WAL is missing, even after the agent restarts."""
    scene.written = 4
    with pytest.raises(PostgresError):
        await scene.fetch_missing_wal()
    assert scene.slots == 0
