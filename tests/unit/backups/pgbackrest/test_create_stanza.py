"""A missing index is only added to a stanza that holds nothing else, because it has the key of the other files."""

import os
from collections.abc import Sequence
from pathlib import Path

import pytest

from flightmode.backups.pgbackrest.files import write_index
from flightmode.backups.pgbackrest.repository import INDEX_KINDS, create_stanza, list_index_paths
from flightmode.backups.pgbackrest.settings import PASSPHRASE, ArchiveConfig
from flightmode.config.backup import Backup, BackupStorageKind
from flightmode.errors import ArchiveError

INDEX = {"backrest": {"backrest-format": "5"}, "db": {"db-system-id": "7"}}


def list_stored_files(config: ArchiveConfig) -> set[str]:
    root = Path(config.place.path)
    return {str(path.relative_to(root)) for path in root.rglob("*") if path.is_file()}


async def run_stanza_create(config: ArchiveConfig, _argv: Sequence[str], **_limits: float) -> str:
    """Stand in for the one command that needs a primary.  The real pgBackRest lists and reads the files."""
    stored_paths = list_stored_files(config)
    indexes = [list_index_paths(config.stanza, kind) for kind in INDEX_KINDS]
    if stored_paths and any(stored_paths.isdisjoint(paths) for paths in indexes):
        raise ArchiveError("[055]: an index is missing")
    for paths in indexes:
        await write_index(config, paths, INDEX, config.secrets[PASSPHRASE])
    return ""


@pytest.fixture
async def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ArchiveConfig:
    """Return the settings of a stanza that has archive.info, but no backup.info."""
    monkeypatch.setattr("flightmode.backups.pgbackrest.repository.run_pgbackrest", run_stanza_create)
    place = Backup(kind=BackupStorageKind.DIRECTORY, path=str(tmp_path / "storage"))
    directories = (tmp_path, tmp_path / "home", tmp_path / "data", tmp_path)
    config = ArchiveConfig("main", place, {PASSPHRASE: "open"}, *directories, 5432, os.getuid(), os.getgid())
    await write_index(config, list_index_paths("main", "archive"), INDEX, "open")
    return config


@pytest.mark.parametrize("draft", [None, "backup.info.pgbackrest.tmp", "backup.info.copy.0a1b2c3d.tmp"])
@pytest.mark.slow_but_first
async def test_an_interrupted_stanza_is_completed(config: ArchiveConfig, draft: str | None) -> None:
    if draft is not None:
        folder = Path(config.place.path) / "backup/main"
        folder.mkdir(parents=True)
        (folder / draft).touch()
    await create_stanza(config)
    assert "backup/main/backup.info" in list_stored_files(config)


@pytest.mark.parametrize(
    "stored_path",
    ["archive/main/15-1/0000000100000000/000000010000000000000001.zst", "backup/main/20270101-000000F/backup.manifest"],
    ids=["WAL", "a backup"],
)
async def test_a_stanza_with_a_file_in_any_folder_gets_no_new_index(config: ArchiveConfig, stored_path: str) -> None:
    path = Path(config.place.path) / stored_path
    path.parent.mkdir(parents=True)
    path.touch()
    before = list_stored_files(config)
    with pytest.raises(ArchiveError, match="an index is missing"):
        await create_stanza(config)
    assert list_stored_files(config) == before
