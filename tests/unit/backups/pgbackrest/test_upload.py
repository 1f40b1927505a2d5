"""Tests the writes and deletions in each kind of storage, for which pgBackRest has no documented command."""

import asyncio
import hashlib
import json
import os
import pwd
import tempfile
from base64 import b64encode
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from flightmode import process
from flightmode.backups.pgbackrest import commands, s3
from flightmode.backups.pgbackrest.commands import _choose_user, run_pgbackrest
from flightmode.backups.pgbackrest.files import delete_empty_folder, delete_file, upload
from flightmode.backups.pgbackrest.formats import dump_lineage
from flightmode.backups.pgbackrest.repository import PgBackRest, _prepare_lock_dir
from flightmode.backups.pgbackrest.settings import KEY, KEY_ID, PASSPHRASE, SSH_KEY, ArchiveConfig
from flightmode.backups.pgbackrest.sftp import asyncssh  # type: ignore[attr-defined]
from flightmode.config.backup import Backup, BackupStorageKind
from flightmode.errors import ArchiveError, ArchiveRefused, ArchiveUnreachable
from flightmode.model.backups.backup_archive import Lineage, LineageBranch
from flightmode.model.wal.timeline import TimelineHistory

LINEAGE = Lineage((LineageBranch(TimelineHistory(1)),))


@pytest.fixture
def config(tmp_path: Path) -> ArchiveConfig:
    place = Backup(kind=BackupStorageKind.DIRECTORY, path=str(tmp_path / "files"))
    secrets = dict.fromkeys((PASSPHRASE, KEY, KEY_ID), "open")
    rooms = (tmp_path, tmp_path, tmp_path, tmp_path)
    return ArchiveConfig("main", place, secrets, *rooms, 5432, os.getuid(), os.getgid())


def stored(config: ArchiveConfig) -> dict[str, tuple[str, int]]:
    """Return each file of the storage with its content and mode."""
    files = (each for each in Path(config.place.path).rglob("*") if each.is_file())
    return {str(each.relative_to(config.place.path)): (each.read_text(), each.stat().st_mode & 0o777) for each in files}


async def test_the_lineage_is_stored_without_pgbackrest(config: ArchiveConfig) -> None:
    await PgBackRest(config).store_lineage(LINEAGE)
    await PgBackRest(config).old_stanza_client("old").store_lineage(LINEAGE)
    record = (dump_lineage(LINEAGE), 0o640)
    assert stored(config) == {f"lineage/{each}/00000001.json": record for each in ("main", "old")}


async def test_a_directory_that_cannot_be_written_is_an_error(config: ArchiveConfig) -> None:
    (config.home / "files").touch()
    with pytest.raises(ArchiveError, match="the backup storage says: mkdir"):
        await upload(config, "a/b", b"x", 60)


@pytest.mark.parametrize(
    ("status", "kind"),
    [(200, None), (0, ArchiveUnreachable), (503, ArchiveUnreachable), (403, ArchiveRefused)],
)
async def test_only_a_bucket_that_says_200_has_the_file(
    config: ArchiveConfig,
    monkeypatch: pytest.MonkeyPatch,
    status: int,
    kind: type[ArchiveError] | None,
) -> None:
    def ask(
        _: object, method: str, name: str, __: str, more: Mapping[str, str], ___: float, body: bytes
    ) -> s3.S3Response:
        assert (method, name, body) == ("PUT", "flightmode/a/b", b"x")
        assert more["content-md5"] == b64encode(hashlib.md5(b"x").digest()).decode()
        return s3.S3Response(status)

    monkeypatch.setattr(s3, "send_request", ask)
    writing = upload(replace(config, place=Backup(kind=BackupStorageKind.S3)), "a/b", b"x", 60)
    if kind is None:
        await writing
    else:
        with pytest.raises(kind):
            await writing


@pytest.fixture
async def over_sftp(config: ArchiveConfig) -> AsyncIterator[ArchiveConfig]:
    """An in-process server with two keys.  pgBackRest is shown the ECDSA key."""
    kinds = ("ssh-ed25519", "ssh-ed25519", "ecdsa-sha2-nistp256")
    client, *keys = map(asyncssh.generate_private_key, kinds)
    client.write_private_key(config.secrets_dir / SSH_KEY)
    allowed = asyncssh.import_authorized_keys(client.export_public_key().decode())
    async with asyncssh.listen(
        "127.0.0.1", 0, server_host_keys=keys, authorized_client_keys=allowed, sftp_factory=True
    ) as server:
        place = Backup(
            kind=BackupStorageKind.SFTP,
            path=config.place.path,
            host="127.0.0.1",
            port=server.get_port(),
            user="backups",
            host_fingerprint=hashlib.sha256(keys[1].public_data).hexdigest(),
        )
        yield replace(config, place=place)


@pytest.mark.slow
async def test_a_file_is_replaced_over_sftp(over_sftp: ArchiveConfig) -> None:
    for content in (b"the first", b"second"):
        await upload(over_sftp, "a/b", content, 60)
    assert stored(over_sftp) == {"a/b": ("second", 0o640)}


@pytest.mark.slow
async def test_an_rsa_key_logs_in_to_a_server_without_sha2_signatures(over_sftp: ArchiveConfig) -> None:
    client = asyncssh.generate_private_key("ssh-rsa")
    client.write_private_key(over_sftp.secrets_dir / SSH_KEY)
    allowed = asyncssh.import_authorized_keys(client.export_public_key().decode())
    host_key = asyncssh.generate_private_key("ssh-ed25519")
    options = {"authorized_client_keys": allowed, "signature_algs": ["ssh-rsa"], "sftp_factory": True}
    async with asyncssh.listen("127.0.0.1", 0, server_host_keys=[host_key], **options) as server:
        fingerprint = hashlib.sha256(host_key.public_data).hexdigest()
        place = over_sftp.place.model_copy(update={"port": server.get_port(), "host_fingerprint": fingerprint})
        await upload(replace(over_sftp, place=place), "a/b", b"x", 60)
    assert list(stored(over_sftp)) == ["a/b"]


async def test_a_server_with_another_key_gets_nothing(over_sftp: ArchiveConfig) -> None:
    place = over_sftp.place.model_copy(update={"host_fingerprint": "0" * 64})
    with pytest.raises(ArchiveRefused, match="host_fingerprint"):
        await upload(replace(over_sftp, place=place), "a/b", b"x", 60)
    assert stored(over_sftp) == {}


@pytest.mark.parametrize("is_sftp", [False, pytest.param(True, marks=pytest.mark.slow)])
async def test_a_deletion_takes_only_the_entry_that_it_names(
    config: ArchiveConfig, over_sftp: ArchiveConfig, is_sftp: bool
) -> None:
    config = over_sftp if is_sftp else config
    for name in ("a/b", "a/b2", "a/*", "c/-rf d"):
        await upload(config, name, b"x", 60)
    with pytest.raises(ArchiveError):
        await delete_file(config, "a", 60)
    for name in ("a/*", "a/b", "a/b", "c/-rf d", "absent/e"):
        await delete_file(config, name, 60)
    for name in ("a", "a/b2", "c", "absent"):
        await delete_empty_folder(config, name, 60)
    assert list(stored(config)) == ["a/b2"]
    assert os.listdir(config.place.path) == ["a"]


@pytest.mark.slow_but_first
@pytest.mark.parametrize("is_sftp", [False, True])
async def test_a_failed_write_leaves_no_draft(config: ArchiveConfig, over_sftp: ArchiveConfig, is_sftp: bool) -> None:
    await upload(config, "a/b", b"x", 60)
    with pytest.raises(ArchiveError):
        await upload(over_sftp if is_sftp else config, "a", b"x", 60)
    assert list(stored(config)) == ["a/b"]


@pytest.mark.slow
def test_the_repository_s_parent_need_not_be_readable(config: ArchiveConfig) -> None:
    user = os.getuid() or pwd.getpwnam("nobody").pw_uid
    with tempfile.TemporaryDirectory() as parent:
        repository = Path(parent, "files")
        repository.mkdir()
        os.chown(repository, user, -1)
        Path(parent).chmod(0o111)
        config = replace(config, uid=user, place=config.place.model_copy(update={"path": str(repository)}))
        for name in ("a", "b/c/d"):
            asyncio.run(upload(config, name, b"x", 60))
        assert sorted(stored(config)) == ["a", "b/c/d"]


@pytest.mark.slow
async def test_an_ended_stanza_loses_only_its_own_records_and_its_newest_lineage_last(
    config: ArchiveConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The steward repeats an interrupted deletion only while it finds that lineage."""
    names = ("00000001.json", "00000002.json", "00000002.json.1a.tmp", "flightmode.ancestry")
    for stanza in ("main", "old", "old2"):
        for name in names:
            await upload(config, f"lineage/{stanza}/{name}", b"x", 60)
    deleted = list[str]()

    async def record_deletion(config: ArchiveConfig, name: str, within_s: float) -> None:
        deleted.append(name)
        await delete_file(config, name, within_s)

    listing = {".": {"type": "path"}} | {name: {"type": "file"} for name in names}
    monkeypatch.setattr(
        "flightmode.backups.pgbackrest.repository.run_pgbackrest", AsyncMock(return_value=json.dumps(listing))
    )
    monkeypatch.setattr("flightmode.backups.pgbackrest.repository.delete_file", record_deletion)
    await PgBackRest(config).old_stanza_client("old")._delete_records()
    assert deleted[-1] == "lineage/old/00000002.json"
    assert set(stored(config)) == {f"lineage/{stanza}/{name}" for stanza in ("main", "old2") for name in names}


@pytest.mark.parametrize("name", ["", ".", "/a", "a/", "a/..", "../a", "a//b"])
async def test_no_name_outside_the_repository_is_deleted(config: ArchiveConfig, name: str) -> None:
    inside = str(config.home / "a") if name == "/a" else name
    for delete in (delete_file, delete_empty_folder):
        with pytest.raises(ArchiveError, match="not a name inside"):
            await delete(config, inside, 60)


@pytest.mark.parametrize(
    ("status", "code", "is_deleted"),
    [(204, "", True), (404, "NoSuchKey", True), (404, "NoSuchBucket", False), (403, "AccessDenied", False)],
)
async def test_a_bucket_s_refusal_to_delete_is_reported(
    config: ArchiveConfig, monkeypatch: pytest.MonkeyPatch, status: int, code: str, is_deleted: bool
) -> None:
    def ask(_: object, method: str, name: str, query: str, *__: object) -> s3.S3Response:
        assert (method, name, query) == ("DELETE", "flightmode/a/b", "")
        return s3.S3Response(status, f"<Code>{code}</Code>".encode())

    monkeypatch.setattr(s3, "send_request", ask)
    with nullcontext() if is_deleted else pytest.raises(ArchiveRefused):
        await delete_file(replace(config, place=Backup(kind=BackupStorageKind.S3)), "a/b", 60)


async def test_a_damaged_page_stops_no_restore_and_no_expiry(
    config: ArchiveConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def setting(_: Sequence[str], names: Mapping[str, str], **__: object) -> process.ProgramResult:
        return process.ProgramResult(0, names.get("PGBACKREST_CHECKSUM_PAGE_ERROR", ""), "")

    monkeypatch.setattr(process, "run_program", setting)
    asked = (
        commands.restore_argv(config, config.home, "F"),
        commands.expire_wal_argv(config, 1),
    )
    found = [await run_pgbackrest(config, each, within_s=9) for each in (*asked, commands.info_argv(config))]
    assert found == ["n", "n", ""]


def test_a_link_gives_nothing_away(config: ArchiveConfig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = replace(config, home=tmp_path / "backup")
    config.home.mkdir(exist_ok=True)
    (config.home / "lock").symlink_to(tmp_path)
    given = list[Path]()
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(os, "chown", lambda path, *_, **__: given.append(path))
    _prepare_lock_dir(config)
    assert given == [config.home]


def test_pgbackrest_keeps_the_group_that_opens_named_files(
    config: ArchiveConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flightmode.backups.pgbackrest.commands.find_node_group", lambda: 4321)
    user = _choose_user(config)
    assert (user.gid, user.groups) == (4321, (config.gid,))
