"""Implements `port.BackupArchive` with pgBackRest: the client of one stanza in the backup storage.

The port describes what its methods promise.  Every command has either a timeout or a check that it makes
progress, so a storage that hangs can't block its caller for ever.

The client comes first.  After it come the creation of a stanza, and the parsing of pgBackRest's output.
"""

import asyncio
import hashlib
import json
import os
import re
import secrets
import shutil
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import structlog

from flightmode.backups.pgbackrest import commands
from flightmode.backups.pgbackrest.ancestry import (
    ANCESTRY_FILE,
    dump_ancestry,
    find_older_passphrases,
    load_ancestry,
    read_full_ancestry,
)
from flightmode.backups.pgbackrest.commands import classify_error, run_long_pgbackrest, run_pgbackrest
from flightmode.backups.pgbackrest.files import (
    REQUEST_TIMEOUT_S,
    delete_empty_folder,
    delete_file,
    list_files,
    read_index,
    upload,
    write_index,
)
from flightmode.backups.pgbackrest.formats import (
    Sections,
    dump_lineage,
    is_lineage_file_name,
    lineage_file_name,
    load_lineage,
)
from flightmode.backups.pgbackrest.s3 import BucketProtectionTest
from flightmode.backups.pgbackrest.settings import PASSPHRASE, ArchiveConfig, with_passphrase
from flightmode.config.backup import Backup, BackupStorageKind
from flightmode.errors import ArchiveError, ArchiveRefused, ArchiveTaken, ArchiveUnreachable
from flightmode.model.backups.backup_archive import (
    BackupKind,
    BaseBackup,
    Lineage,
    RepositoryContents,
    StorageTrial,
    StoredFile,
    WalSegment,
)
from flightmode.model.backups.deletion_protection_report import StorageProtection
from flightmode.model.backups.stanza import Ancestry
from flightmode.model.backups.stored_files import PackedFiles
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import history_file_name
from flightmode.process.progress import STALL_S

_log = structlog.get_logger("repository.create_stanza")

_BULK_STALL_S: Final = 3600.0
"""How long a deletion or a long listing may show no progress.  Over SFTP, the kernel counts none of their bytes."""
_WAL_LISTING_TIMEOUT_S: Final = 600.0
"""The timeout for listing one folder of segments, which has up to 1024 files."""
_PARALLEL_LISTINGS: Final = 4
_VERSION_FOLDER: Final = re.compile(r"\d+-\d+")
_SEGMENT_FOLDER: Final = re.compile("[0-9A-F]{16}")

_Listing = dict[str, Any]
"""The output of `repo-ls`: the type, size and time of each entry, by name."""


class PgBackRest:
    """One cluster's repository, as this node reaches it.

    A client follows the cluster's current stanza, unless it was made by `read_only_client` or `old_stanza_client`.
    """

    def __init__(self, config: ArchiveConfig, answer_s: float = REQUEST_TIMEOUT_S) -> None:
        """`answer_s` is the timeout for a query, or for storing one segment."""
        self._node_config = config
        self._pinned_config: ArchiveConfig | None = None
        """The settings of a client that is tied to one stanza."""
        self._prepared_stanza: str | None = None
        """The stanza for which `prepare` has last succeeded."""
        self._timeout_s = answer_s
        self._has_lock_dir = False
        self.prepared = False

    # Which stanza the client uses

    def read_only_client(self, stanza: str, copy_dir: Path) -> PgBackRest:
        """Return a client that only reads `stanza`, for a restore into `copy_dir`.

        pgBackRest hands out WAL only for a data directory with the stanza's system identifier.
        """
        client = PgBackRest(self._node_config, self._timeout_s)
        client._pinned_config = replace(self._node_config, stanza=stanza, data_dir=copy_dir)
        return client

    def old_stanza_client(self, stanza: str) -> EndedStanza:
        """Return a client for a stanza that this cluster wrote before its current one."""
        client = EndedStanza(self._node_config, self._timeout_s)
        client._pinned_config = replace(self._node_config, stanza=stanza)
        return client

    @property
    def config(self) -> ArchiveConfig:
        """The settings with this client's stanza, and with the passphrase that `read_contents` has found."""
        if self._pinned_config is not None:
            return self._pinned_config
        return replace(self._node_config, stanza=self._read_local_ancestry()[-1].stanza)

    @property
    def _writable_config(self) -> ArchiveConfig:
        """The settings for a command that changes the stanza.  Raises ArchiveError if it may not be changed.

        While a clone replaces the data directory, the current stanza seems to be the first cluster's.
        pgBackRest would not notice: it checks no system identifier for an expiry, or for our own records.
        """
        config = self.config
        if self._pinned_config is not None:
            raise ArchiveError(f"the backups of {config.stanza} are only open for reading")
        if self._prepared_stanza not in (None, config.stanza):
            self.prepared = False
            self._prepared_stanza = None
            raise ArchiveError("the data directory was replaced during this command")
        return config

    def _read_local_ancestry(self) -> Ancestry:
        """Read the ancestry anew for each command, because a steward starts before the data directory exists."""
        return read_full_ancestry(self._node_config)

    async def prepare(self) -> None:
        """Create or check the current stanza, and store its ancestry."""
        self.prepared = False
        self._prepared_stanza = None
        config = self._writable_config
        ancestry = self._read_local_ancestry()
        is_pending = ancestry[-1].is_pending
        if is_pending:
            # The record goes first.  Without it, a restore would stop at a stanza that its passphrase can't open.
            await self._upload_record(config, ANCESTRY_FILE, dump_ancestry(ancestry))
        await self._ensure_lock_dir()
        await create_stanza(config)
        if len(ancestry) > 1 and not is_pending:
            await self._upload_record(config, ANCESTRY_FILE, dump_ancestry(ancestry))
        self.prepared = True
        self._prepared_stanza = config.stanza

    # Base backups

    async def back_up(self, kind: BackupKind, spread_s: float | None = None) -> None:
        # pgBackRest shows no progress while it waits for a spread checkpoint.
        stall_s = None if spread_s is None else STALL_S + spread_s
        await self._run_long(commands.backup_argv(self._writable_config, kind, spread_s), stall_s)

    async def restore(self, into: Path, backup: str, *, over: bool = False) -> None:
        await self._run_long(commands.restore_argv(self.config, into, backup, over=over))

    async def expire_backups(self, labels: Sequence[str]) -> None:
        """Remove these backups, and then the WAL from before the oldest full backup that is left."""
        for label in labels:
            await self._run_long(commands.expire_backup_argv(self._writable_config, label), _BULK_STALL_S)
        contents = await self.read_contents()
        full_backups = [backup for backup in contents.complete if backup.kind is BackupKind.FULL]
        await self._run_long(commands.expire_wal_argv(self._writable_config, len(full_backups)), _BULK_STALL_S)

    async def read_contents(self) -> RepositoryContents:
        """Return the stanza's backups.

        The stanza of a pinned client may have an older passphrase.  This call finds it, for all later commands.
        """
        try:
            return await self._query_info()
        except ArchiveUnreachable:
            raise
        except ArchiveError:
            if self._pinned_config is None:
                raise
            contents = await self._try_older_passphrases()
            if contents is None:
                raise
            return contents

    async def _try_older_passphrases(self) -> RepositoryContents | None:
        """Try the passphrases that are sealed in the stored ancestries, and keep the one that opens this stanza."""
        config = self.config
        origins = list(self._node_config.renewed)
        for stanza in await self.list_stanzas():
            ancestry = await self.read_only_client(stanza, config.data_dir).read_stored_ancestry()
            if ancestry is not None:
                origins.extend(ancestry)
        for passphrase in find_older_passphrases(origins, self._node_config.secrets[PASSPHRASE]):
            older_config = with_passphrase(config, passphrase)
            client = PgBackRest(older_config, self._timeout_s).read_only_client(config.stanza, config.data_dir)
            try:
                contents = await client._query_info()
            except ArchiveUnreachable:
                raise
            except ArchiveError:
                continue
            self._pinned_config = older_config
            return contents
        return None

    async def _query_info(self) -> RepositoryContents:
        # Not strict: pgBackRest quotes unreadable files, including their control characters.
        info = json.loads(await self._run(commands.info_argv(self.config)), strict=False)
        ancestry = self._read_local_ancestry() if self._pinned_config is None else ()
        return replace(parse_info(info), ancestry=ancestry if len(ancestry) > 1 else ())

    async def list_damaged_files(self, label: str) -> list[str]:
        """Return the paths, relative to the data directory, of a backup's damaged files."""
        info = json.loads(await self._run(commands.backup_info_argv(self.config, label)), strict=False)
        backups: list[dict[str, Any]] = []
        for stanza in info:
            backups.extend(backup for backup in stanza["backup"] if backup["label"] == label)
        if not backups or "error-list" not in backups[0]:
            raise ArchiveError(f"pgBackRest names no damaged file of backup {label}")
        return [str(path) for path in backups[0]["error-list"]]

    async def total_bytes(self) -> int:
        wal_bytes = 0
        version_folder = await self.find_current_wal_folder()
        if version_folder is not None:
            async for _, listing in self._list_all_wal(version_folder):
                wal_bytes += _sum_sizes(listing)
        backup_files = json.loads(await self._run_long(commands.list_backup_files_argv(self.config), _BULK_STALL_S))
        return wal_bytes + _sum_sizes(backup_files)

    # The WAL archive

    async def push_segment(self, path: Path) -> None:
        await self._run(commands.archive_push_argv(self._writable_config, path))

    async def fetch_segment(self, name: str, into: Path, checksum: str | None = None) -> None:
        await self._run(commands.archive_get_argv(self.config, name, into))
        if checksum is not None and await asyncio.to_thread(_file_sha1, into) != checksum:
            await asyncio.to_thread(into.unlink)
            raise ArchiveError(f"the stored segment {name} does not match its checksum")

    async def read_timeline_history(self, timeline: int) -> str:
        version_folder = await self.find_current_wal_folder()
        return await self._run(commands.read_file_argv(self.config, f"{version_folder}/{history_file_name(timeline)}"))

    async def list_segments(self, folder: str = "") -> Mapping[str, StoredFile]:
        version_folder = await self.find_current_wal_folder()
        if version_folder is None:
            return {}
        if folder:
            return _parse_wal_listing(await self._list_segment_folder(version_folder, folder))
        files = PackedFiles()
        async for name, listing in self._list_all_wal(version_folder):
            files.add_folder(name, _parse_wal_listing(listing))
        return files

    async def find_current_wal_folder(self) -> str | None:
        """Return the WAL folder of the current major version, like "17-1".  It has the highest suffix."""
        listing = await self._list_wal_folder("")
        version_folders = [name for name in listing if _VERSION_FOLDER.fullmatch(name)]
        return max(version_folders, key=lambda name: int(name.partition("-")[2]), default=None)

    async def _list_all_wal(self, version_folder: str) -> AsyncIterator[tuple[str, _Listing]]:
        """Yield the name and the listing of the version's folder, and then of each folder of segments in it.

        Over SFTP each file costs a request, and a month has tens of thousands.  No single timeout
        would fit them all.
        """
        version_listing = await self._list_wal_folder(version_folder)
        yield version_folder, version_listing
        folders = [name for name in version_listing if _SEGMENT_FOLDER.fullmatch(name)]
        for start in range(0, len(folders), _PARALLEL_LISTINGS):
            batch = folders[start : start + _PARALLEL_LISTINGS]
            listings = await asyncio.gather(*(self._list_segment_folder(version_folder, name) for name in batch))
            for name, listing in zip(batch, listings, strict=True):
                yield name, listing

    async def _list_segment_folder(self, version_folder: str, name: str) -> _Listing:
        return await self._list_wal_folder(f"{version_folder}/{name}", _WAL_LISTING_TIMEOUT_S)

    async def _list_wal_folder(self, folder: str, within_s: float | None = None) -> _Listing:
        return await self._run_listing(commands.list_wal_argv(self.config, folder), within_s)

    # Stanzas, and our own records of ancestry and lineage

    async def list_stanzas(self) -> list[str]:
        """Return the names of all stanzas in the storage."""
        listing = await self._run_listing(commands.list_stanzas_argv(self.config))
        return sorted(name for name in listing if name != ".")

    async def read_stored_ancestry(self) -> Ancestry | None:
        """Return the ancestry that `prepare` has stored, or None if it is missing or damaged."""
        if ANCESTRY_FILE not in await self._list_records():
            return None
        return load_ancestry(await self._read_record(ANCESTRY_FILE))

    async def read_lineage(self) -> Lineage | None:
        """Return the undamaged lineage record with the highest live timeline, or None."""
        names = [name for name in await self._list_records() if is_lineage_file_name(name)]
        for name in sorted(names, reverse=True):
            lineage = load_lineage(await self._read_record(name))
            if lineage is not None:
                return lineage
        return None

    async def store_lineage(self, lineage: Lineage) -> None:
        await self._upload_record(self._writable_config, lineage_file_name(lineage), dump_lineage(lineage))

    async def _list_records(self) -> _Listing:
        return await self._run_listing(commands.list_lineages_argv(self.config))

    async def _read_record(self, name: str) -> str:
        return await self._run(commands.read_lineage_argv(self.config, name))

    async def _upload_record(self, config: ArchiveConfig, name: str, text: str) -> None:
        await self._upload_text(f"{commands.lineage_folder(config)}/{name}", text)

    # Checks of the storage

    async def check_read_write(self) -> StorageTrial:
        """Write a small file, read it back and delete it.  For a bucket, test its deletion protection too."""
        name = f"flightmode-check-{secrets.token_hex(8)}"
        content = secrets.token_hex(32)
        await self._upload_text(name, content)
        if await self._run(commands.read_raw_argv(self.config, name)) != content:
            raise ArchiveError("the backup storage returned different data than was written")
        can_delete = await self._try_delete(self._node_config, name)
        if self.config.place.kind is not BackupStorageKind.S3:
            return StorageTrial(can_delete)
        backups = (await self.read_contents()).usable_backups
        newest_full_label = backups[-1].full_backup_label if backups else None
        return StorageTrial(can_delete, await self.check_delete_protection(newest_full_label))

    async def check_delete_protection(self, full_label: str | None) -> StorageProtection:
        """Find out what a thief could delete with this node's key.  `full_label` names the newest full backup.

        The test file always has the same name, so that a storage which refuses to delete keeps only one.
        """
        config = self.config
        name = f"flightmode-trial-{self._node_config.stanza}"
        if config.place.kind is BackupStorageKind.S3:
            test = BucketProtectionTest(config, name, self._timeout_s)
            return await asyncio.to_thread(test.find_protection, full_label)
        await self._upload_text(name, "\n")
        return StorageProtection(deletes_files=await self._try_delete(config, name))

    async def keeps_versions_forever(self) -> bool | None:
        """Return whether the storage never deletes old versions.  This only reads.

        None means that it keeps no versions, or does not tell.
        """
        if self._node_config.place.kind is not BackupStorageKind.S3:
            return None
        test = BucketProtectionTest(self.config, "", self._timeout_s)
        return await asyncio.to_thread(test.keeps_versions_forever)

    async def write_test_file(self, node: str) -> None:
        """Write this node's test file.  It stays, because the key may not be allowed to delete."""
        await self._upload_text(f"flightmode-proof-{self._node_config.stanza}-{node}", "\n")

    async def _try_delete(self, config: ArchiveConfig, name: str) -> bool:
        """Delete a file, and return False if the storage refuses."""
        try:
            await delete_file(config, name, self._timeout_s)
        except ArchiveRefused:
            return False
        return True

    # Running commands

    async def _run(self, argv: Sequence[str], within_s: float | None = None) -> str:
        """Run a command with a timeout, which by default is the client's."""
        await self._ensure_lock_dir()
        return await run_pgbackrest(self.config, argv, within_s=within_s or self._timeout_s)

    async def _run_long(self, argv: Sequence[str], stall_s: float | None = None) -> str:
        """Run a command that may take any time, as long as it makes progress."""
        await self._ensure_lock_dir()
        return await run_long_pgbackrest(self.config, argv, stall_s)

    async def _run_listing(self, argv: Sequence[str], within_s: float | None = None) -> _Listing:
        listing: _Listing = json.loads(await self._run(argv, within_s))
        return listing

    async def _upload_text(self, path: str, text: str) -> None:
        await upload(self._node_config, path, text.encode(), self._timeout_s)

    async def _ensure_lock_dir(self) -> None:
        if not self._has_lock_dir:
            await asyncio.to_thread(_prepare_lock_dir, self._node_config)
            self._has_lock_dir = True


class EndedStanza(PgBackRest):
    """A stanza that the cluster has left.  It still accepts its last WAL and lineage, and is deleted some day."""

    async def push_segment(self, path: Path) -> None:
        await self._run(commands.push_old_wal_argv(self.config, path))

    async def store_lineage(self, lineage: Lineage) -> None:
        await self._upload_record(self.config, lineage_file_name(lineage), dump_lineage(lineage))

    async def delete(self) -> None:
        """Delete all of its backups and WAL, and the stanzas that abandoned renewals have filled from it.

        Those stay until now, because an interrupted `secrets renew` may resume with one until this stanza has ended.
        """
        own_stanzas = {origin.stanza for origin in self._read_local_ancestry()}
        for name in await self.list_stanzas():
            if name in own_stanzas:
                continue
            client = self.old_stanza_client(name)
            ancestry = await client.read_stored_ancestry() or ()
            is_child = [origin.stanza for origin in ancestry[-2:]] == [self.config.stanza, name]
            if is_child and ancestry[-1].is_pending:
                await client._delete_stanza()
        await self._delete_stanza()

    async def _delete_stanza(self) -> None:
        await self._run_long(commands.start_or_stop_argv(self.config, allowed=False))
        try:
            await self._run_long(commands.delete_stanza_argv(self.config), _BULK_STALL_S)
            await self._delete_records()
        finally:
            # A storage that refuses to delete must still serve restores.
            await self._run_long(commands.start_or_stop_argv(self.config, allowed=True))

    async def _delete_records(self) -> None:
        """Delete the files that lie directly in this stanza's lineage folder, and then the folder if it is empty.

        The newest lineage record goes last: while it exists, the steward repeats an interrupted deletion.
        """
        folder = commands.lineage_folder(self.config)
        listing = await self._list_records()
        names = sorted(name for name, entry in listing.items() if entry["type"] == "file")
        lineage_names = [name for name in names if is_lineage_file_name(name)]
        other_names = [name for name in names if not is_lineage_file_name(name)]
        for name in other_names + lineage_names:
            await delete_file(self.config, f"{folder}/{name}", self._timeout_s)
        await delete_empty_folder(self.config, folder, self._timeout_s)


def _prepare_lock_dir(config: ArchiveConfig) -> None:
    """Create the directory of pgBackRest's locks.

    Root follows no symbolic link here, because PostgreSQL's user could use one to become owner of any directory.
    """
    for directory in (config.home, config.home / "lock"):
        if directory.is_symlink():
            break
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        if os.geteuid() == 0:
            os.chown(directory, config.uid, config.gid, follow_symlinks=False)


def _file_sha1(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha1").hexdigest()


# Creating a stanza

INDEX_KINDS: Final = ("archive", "backup")
"""A stanza has one folder of each name, with an index of that name."""
_CREATE_TIMEOUT_S: Final = 120.0
_INCOMPLETE_STANZA: Final = re.compile(r"\[(040|055)\]")
"""pgBackRest's errors for a stanza that has files but no index, and for one that has only one of the two."""
_TEMPORARY_SUFFIX: Final = re.compile(r"\.(pgbackrest|[0-9a-f]{8})\.tmp$")
"""In a directory and over SFTP, pgBackRest and our own uploads write a file under such a suffix, and then rename it."""


async def create_stanza(config: ArchiveConfig) -> None:
    """Create the stanza, check the one that exists, or complete one whose creation was interrupted.

    `stanza-create` writes archive.info, its copy, backup.info and its copy, in this order.  If it is interrupted
    before the third file is complete, it refuses the stanza for good (pgBackRest's src/command/stanza/create.c).
    We then add what is missing and delete nothing, because the storage's key may not be allowed to delete.

    The call may be repeated, and needs the running primary.  Raises ArchiveError and ProgramMissing.
    """
    try:
        await _run_stanza_create(config)
    except ArchiveError as failure:
        if not _INCOMPLETE_STANZA.search(failure.message):
            raise
        if not await _add_missing_indexes(config):
            raise
        await _run_stanza_create(config)
        _log.warning("completed a repository whose creation was interrupted", stanza=config.stanza)


async def _run_stanza_create(config: ArchiveConfig) -> None:
    await run_pgbackrest(config, commands.stanza_create_argv(config), within_s=_CREATE_TIMEOUT_S)


async def _add_missing_indexes(config: ArchiveConfig) -> bool:
    """Store each index that the stanza lacks.  Return False, and write nothing, if it holds any other file.

    An index holds the encryption key of the files beside it, so a new one must never replace one that was lost.
    Only the copy is written, from which `stanza-create` makes the index itself.  So a write that arrives
    late, from a node that no longer leads, can't replace the index that pgBackRest reads first.
    """
    new_indexes = await _build_new_indexes(config)
    stored_paths = await _list_stanza_files(config)
    index_paths: set[str] = set()
    for kind in INDEX_KINDS:
        index_paths.update(list_index_paths(config.stanza, kind))
    if any(_TEMPORARY_SUFFIX.sub("", path) not in index_paths for path in stored_paths):
        return False

    # Before the first write, check that every stored index belongs to this cluster.
    missing_indexes: dict[str, Sections] = {}
    for kind, new_index in new_indexes.items():
        path, copy_path = list_index_paths(config.stanza, kind)
        if path in stored_paths or copy_path in stored_paths:
            await read_own_index(config, path, new_index)
        else:
            missing_indexes[copy_path] = new_index
    for copy_path, new_index in missing_indexes.items():
        await write_index(config, [copy_path], new_index, config.secrets[PASSPHRASE])
    return True


async def _build_new_indexes(config: ArchiveConfig) -> dict[str, Sections]:
    """Let pgBackRest create the stanza in a local directory, and return its indexes by kind."""
    directory = config.home / f"new-{config.stanza}"
    local_config = replace(config, place=Backup(kind=BackupStorageKind.DIRECTORY, path=str(directory)))
    # A process that was killed here has left its files.
    await asyncio.to_thread(shutil.rmtree, directory, ignore_errors=True)
    try:
        await _run_stanza_create(local_config)
        indexes: dict[str, Sections] = {}
        for kind in INDEX_KINDS:
            path, _ = list_index_paths(config.stanza, kind)
            indexes[kind] = await read_index(local_config, path, config.secrets[PASSPHRASE])
        return indexes
    finally:
        await asyncio.to_thread(shutil.rmtree, directory, ignore_errors=True)


async def _list_stanza_files(config: ArchiveConfig) -> set[str]:
    paths: set[str] = set()
    for kind in INDEX_KINDS:
        folder = f"{kind}/{config.stanza}"
        for name in await list_files(config, folder, recurse=True):
            paths.add(f"{folder}/{name}")
    return paths


def list_index_paths(stanza: str, kind: str) -> tuple[str, str]:
    """Return the paths of an index and of its copy."""
    path = f"{kind}/{stanza}/{kind}.info"
    return path, f"{path}.copy"


async def read_own_index(config: ArchiveConfig, path: str, expected: Sections) -> Sections:
    """Return a stored index.  Raises ArchiveTaken unless it describes the same cluster as `expected`."""
    try:
        index = await read_index(config, path, config.secrets[PASSPHRASE])
    except ArchiveUnreachable, ArchiveRefused:
        raise
    except ArchiveError as failure:
        text = f"{path} in {config.section} has a different passphrase, or is damaged: {failure.message}"
        raise ArchiveRefused(text) from None
    if index["db"] != expected["db"]:
        raise ArchiveTaken(f"another cluster has begun its backups in {config.section}: choose another `path`")
    return index


# Parsing pgBackRest's output

_NOTHING_STORED: Final = (1, 2, 3)
"""pgBackRest's status codes for a repository without the cluster, or without a backup."""
_SEGMENT_SIZES: Final = (1 << 24, *(1 << bits for bits in range(20, 31)))
"""The sizes that a WAL segment can have, with PostgreSQL's default first."""
_WAL_FILE_NAME: Final = re.compile(r"([0-9A-F]{24}|[0-9A-F]{8}\.history)(?:-([0-9a-f]{40})(?:\.\w+)?)?")
"""A stored segment's name ends with its checksum and its compression suffix."""


def parse_info(info: list[dict[str, Any]]) -> RepositoryContents:
    """Parse the output of `pgbackrest info`.  Raises ArchiveError if it reports an error."""
    if not info:
        return RepositoryContents(None)
    (stanza,) = info
    status = stanza["status"]
    if status["code"] not in (0, *_NOTHING_STORED):
        messages = [repository["status"]["message"] for repository in stanza["repo"]]
        raise classify_error("; ".join(messages) or status["message"])
    databases = sorted(stanza["db"], key=lambda database: int(database["id"]))
    if not databases:
        return RepositoryContents(None)
    current_database = databases[-1]
    backups = tuple(_parse_backup(backup) for backup in stanza["backup"])
    segment_bytes = _infer_segment_bytes(stanza["backup"])
    version = str(current_database.get("version", ""))
    pg_major = int(version) if version.isdigit() else None
    return RepositoryContents(str(current_database["system-id"]), backups, segment_bytes, pg_major=pg_major)


def _parse_backup(backup: dict[str, Any]) -> BaseBackup:
    return BaseBackup(
        label=backup["label"],
        kind=BackupKind.FULL if backup["type"] == "full" else BackupKind.INCREMENTAL,
        began_wall_s=float(backup["timestamp"]["start"]),
        ended_wall_s=float(backup["timestamp"]["stop"]),
        start=Lsn.parse(backup["lsn"]["start"]),
        stop=Lsn.parse(backup["lsn"]["stop"]),
        database_bytes=int(backup["info"]["size"]),
        stored_bytes=int(backup["info"]["repository"]["delta"]),
        timeline=int(backup["archive"]["start"][:8], 16),
        damaged=bool(backup["error"]),
    )


def _infer_segment_bytes(backups: list[dict[str, Any]]) -> int:
    """Return the segment size with which each backup's first LSN lies in its first segment."""
    starts = [(backup["archive"]["start"], Lsn.parse(backup["lsn"]["start"])) for backup in backups]
    for size in _SEGMENT_SIZES:
        if all(WalSegment.parse(segment, size).number == lsn // size for segment, lsn in starts):
            return size
    raise ArchiveError("the backups do not agree on the size of a WAL segment")


def _parse_wal_listing(listing: _Listing) -> dict[str, StoredFile]:
    """Return the segments and history files of a listing, by the names that PostgreSQL gives them."""
    files: dict[str, StoredFile] = {}
    for stored_name, entry in listing.items():
        if match := _WAL_FILE_NAME.fullmatch(stored_name):
            name, checksum = match.groups()
            files[name] = StoredFile(float(entry["time"]), checksum)
    return files


def _sum_sizes(listing: _Listing) -> int:
    return sum(int(entry.get("size", 0)) for entry in listing.values())
