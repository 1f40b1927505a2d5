"""Finds the stanzas of a cluster name in the backup storage, and opens them for a restore.

With a second storage, both are read together, so that a restore works while either is unavailable.

Two other readers of foreign stanzas are at the end: a standby's refill from the second storage, and the copy
of WAL from the stanza of the previous passphrase.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

import structlog

from flightmode.backups.pgbackrest import commands, formats
from flightmode.backups.pgbackrest.ancestry import read_full_ancestry
from flightmode.backups.pgbackrest.files import read_bytes
from flightmode.backups.pgbackrest.repository import PgBackRest
from flightmode.backups.pgbackrest.settings import ArchiveConfig
from flightmode.backups.port import BackupArchive
from flightmode.backups.rules.restorable import gap_cause_by_segment
from flightmode.backups.rules.restore_source import StorageRole, merge_stored_clusters
from flightmode.backups.rules.stanzas import parse_stanza_name
from flightmode.errors import ArchiveError, ArchiveUnreachable
from flightmode.model.backups.backup_archive import ArchiveGapCause, StoredFile, WalSegment
from flightmode.model.backups.stanza import Ancestry, ClusterOrigin, StoredCluster
from flightmode.path_exists import path_exists

_log = structlog.get_logger("repository.inherited_wal")


class StanzaFinder:
    """All stanzas of one cluster name in one storage.  Its methods raise ArchiveError and ProgramMissing."""

    def __init__(self, config: ArchiveConfig, copy_dir: Path, *, lacks_other_key: bool = False) -> None:
        """`copy_dir` is the data directory into which a backup is restored.

        `lacks_other_key` means that the cluster has two storages, and this node can only read this one.
        """
        self._config = config
        self._copy_dir = copy_dir
        self._role = StorageRole.SECOND if config.is_second else StorageRole.FIRST
        self.name = config.stanza
        self.data_dir = config.data_dir
        self.backup_every_s = config.place.every_hours * 3600
        self.failures: dict[StorageRole, ArchiveError] = {}
        """The error of each of two storages that could not be read so far."""
        if lacks_other_key:
            self.failures[self._role.other] = ArchiveError("this node lacks its key")

    def has_local_data(self) -> bool:
        """Return whether this node has data.  Without data, nothing on it says which stanza is its own."""
        return path_exists(self.data_dir / "global" / "pg_control")

    def read_local_ancestry(self) -> Ancestry:
        """Return the ancestry of this node's data."""
        return read_full_ancestry(self._config)

    def open_for_restore(self, stanza: str) -> BackupArchive:
        """Open a stanza for a restore.  Nothing can be written through the result."""
        return self._open_read_only(stanza)

    def open_wal_only(self, stanza: str) -> list[BackupArchive]:
        """Open a stanza in each storage, to read its WAL without any of its data."""
        return [WalWithoutData(replace(self._config, stanza=stanza))]

    async def list_stanzas(self) -> list[ClusterOrigin]:
        """List the stanzas of this cluster name, with as much of their origin as their names contain."""
        origins = []
        for stanza in await self._open_read_only(self.name).list_stanzas():
            origin = parse_stanza_name(self.name, stanza)
            if origin is not None:
                origins.append(origin)
        return origins

    async def read_ancestry(self, origin: ClusterOrigin) -> Ancestry:
        """Return the stored ancestry of a stanza, or else `origin` alone."""
        ancestry = await self._open_read_only(origin.stanza).read_stored_ancestry()
        if ancestry is None or ancestry[-1].stanza != origin.stanza:
            return (origin,)
        return ancestry

    async def read_major_version(self, stanza: str) -> int | None:
        """Return the version of PostgreSQL that wrote a stanza, if the storage records it."""
        contents = await self.open_for_restore(stanza).read_contents()
        return contents.pg_major

    async def read_identifiers(self, stanza: str) -> dict[StorageRole, str]:
        """Return a stanza's system identifier in each storage that has a backup of it."""
        contents = await self._open_read_only(stanza).read_contents()
        if contents.complete and contents.system_identifier:
            return {self._role: contents.system_identifier}
        return {}

    async def list_stored_clusters(self, *, exact: bool = False) -> list[StoredCluster]:
        """Describe every stanza that is not pending.  An unreadable one is an error: it may be the right one."""
        origins = await self.list_stanzas()
        ancestries = [await self.read_ancestry(origin) for origin in origins]
        exact = exact or len(origins) > 1
        clusters = []
        for ancestry in ancestries:
            if not ancestry[-1].is_pending:
                clusters.append(await self._inspect_cluster(ancestry, exact=exact))
        return clusters

    async def _inspect_cluster(self, ancestry: Ancestry, *, exact: bool) -> StoredCluster:
        """Describe one stanza.  Without `exact`, its last backup counts as its last write: listing WAL is slow."""
        archive = self._open_read_only(ancestry[-1].stanza)
        contents = await archive.read_contents()
        wal_files: Mapping[str, StoredFile] = {}
        if contents.complete and exact:
            wal_files = await archive.list_segments()
        write_times = [backup.ended_wall_s for backup in contents.complete]
        write_times.extend(file.wall_s for file in wal_files.values())
        return StoredCluster(
            ancestry,
            last_write_wall_s=max(write_times, default=None),
            system_identifier=contents.system_identifier,
            newest_file=max(wal_files, default=""),
            last_backup_wall_s=max((backup.began_wall_s for backup in contents.complete), default=0.0),
        )

    def _open_read_only(self, stanza: str) -> PgBackRest:
        return PgBackRest(self._config).read_only_client(stanza, self._copy_dir)


class PairedStanzaFinder(StanzaFinder):
    """The stanzas of both storages.  A storage that was unavailable for a while may lack a whole stanza."""

    def __init__(self, first: ArchiveConfig, second: ArchiveConfig, copy_dir: Path) -> None:
        super().__init__(first, copy_dir)
        self._finders = {
            StorageRole.FIRST: StanzaFinder(first, copy_dir),
            StorageRole.SECOND: StanzaFinder(second, copy_dir),
        }

    def open_for_restore(self, stanza: str) -> BackupArchive:
        config = replace(self._config, stanza=stanza, data_dir=self._copy_dir)
        second = self._finders[StorageRole.SECOND].open_for_restore(stanza)
        return PairedStanza(config, second, self.failures)

    def open_wal_only(self, stanza: str) -> list[BackupArchive]:
        finders = (finder for role, finder in self._finders.items() if role not in self.failures)
        return [archive for finder in finders for archive in finder.open_wal_only(stanza)]

    async def list_stanzas(self) -> list[ClusterOrigin]:
        origin_by_stanza: dict[str, ClusterOrigin] = {}
        for origins in await self._ask_both(StanzaFinder.list_stanzas):
            for origin in origins:
                origin_by_stanza[origin.stanza] = origin
        # An empty result proves nothing while one storage can't be read.
        if not origin_by_stanza and self.failures:
            raise join_storage_errors(self.failures)
        return [origin_by_stanza[stanza] for stanza in sorted(origin_by_stanza)]

    async def read_ancestry(self, origin: ClusterOrigin) -> Ancestry:
        """Return the longer of the two stored ancestries.  If they are equally long, prefer one that is not pending."""
        ancestries = await self._ask_both(lambda finder: finder.read_ancestry(origin))
        return max(ancestries, key=lambda ancestry: (len(ancestry), not ancestry[-1].is_pending))

    async def read_major_version(self, stanza: str) -> int | None:
        for version in await self._ask_both(lambda finder: finder.read_major_version(stanza)):
            if version:
                return version
        return None

    async def read_identifiers(self, stanza: str) -> dict[StorageRole, str]:
        identifier_by_role: dict[StorageRole, str] = {}
        for identifiers in await self._ask_both(lambda finder: finder.read_identifiers(stanza)):
            identifier_by_role.update(identifiers)
        return identifier_by_role

    async def list_stored_clusters(self, *, exact: bool = False) -> list[StoredCluster]:
        exact = exact or len(await self.list_stanzas()) > 1
        clusters: list[StoredCluster] = []
        for clusters_of_storage in await self._ask_both(lambda finder: finder.list_stored_clusters(exact=exact)):
            clusters.extend(clusters_of_storage)
        # If no backup was found, the storage that can't be read may have one.
        if self.failures and all(cluster.last_write_wall_s is None for cluster in clusters):
            raise join_storage_errors(self.failures)
        return merge_stored_clusters(clusters)

    async def _ask_both[T](self, query: Callable[[StanzaFinder], Awaitable[T]]) -> list[T]:
        """Query both storages at once, and return their answers, the first storage's first.

        A storage that fails is added to `failures`, and is not asked again.  Raises ArchiveError if neither answers.
        """

        async def ask(role: StorageRole) -> T | ArchiveError:
            if role in self.failures:
                return self.failures[role]
            try:
                return await query(self._finders[role])
            except ArchiveError as failure:
                return failure

        results = await asyncio.gather(*(ask(role) for role in StorageRole))
        answers: list[T] = []
        for role, result in zip(StorageRole, results, strict=True):
            if isinstance(result, ArchiveError):
                self.failures[role] = result
            else:
                answers.append(result)
        if not answers:
            raise join_storage_errors(self.failures)
        return answers


class PairedStanza(PgBackRest):
    """A read-only client of a stanza in the first storage.  `second` is the same stanza in the second storage."""

    def __init__(
        self, config: ArchiveConfig, second: BackupArchive, failures: Mapping[StorageRole, ArchiveError]
    ) -> None:
        """`failures` has the storages that could not be read when this stanza was chosen."""
        super().__init__(config)
        self._pinned_config = config
        self.second = second
        self.failures = failures


class WalWithoutData(PgBackRest):
    """A read-only client of a stanza.  `archive-get` would need a data directory with its system identifier."""

    def __init__(self, config: ArchiveConfig) -> None:
        super().__init__(config)
        self._pinned_config = config
        self._wal_location: tuple[str | None, int] | None = None
        """The folder of its WAL, and the size of a segment."""

    async def fetch_segment(self, name: str, into: Path, checksum: str | None = None) -> None:
        assert checksum is not None
        if self._wal_location is None:
            segment_bytes = (await self.read_contents()).segment_bytes
            self._wal_location = (await self.find_current_wal_folder(), segment_bytes)
        folder, size = self._wal_location
        argv = commands.read_file_argv(self.config, f"{folder}/{formats.stored_segment_path(name, checksum)}")
        content = await asyncio.to_thread(
            formats.decompress_segment, await read_bytes(self.config, argv), size, checksum
        )
        await asyncio.to_thread(into.write_bytes, content)


def join_storage_errors(failures: Mapping[StorageRole, ArchiveError]) -> ArchiveError:
    """Build one error that has the class and the hint of the first entry, and each storage's reason."""
    first_failure = next(iter(failures.values()))
    reasons = "\n".join(f"the {role} storage: {failure.message}" for role, failure in failures.items())
    return type(first_failure)(f"no backup storage can serve:\n{reasons}", hint=first_failure.hint_text)


class CopiedWal(PgBackRest):
    """The second storage's WAL, for a standby's refill.

    The refill recognizes the segments of another history by their upload times, which a copy does not keep.
    So this client hides the segments that the lineage marks as foreign.
    """

    async def list_segments(self, folder: str = "") -> Mapping[str, StoredFile]:
        files = await super().list_segments(folder)
        lineage = await self.read_lineage()
        if lineage is None or not lineage.live_branch.gaps:
            return files
        segment_bytes = (await self.read_contents()).segment_bytes
        gap_causes = gap_cause_by_segment(lineage.live_branch.gaps, segment_bytes)
        own_files = {}
        for name, file in files.items():
            # Only a segment has a checksum.  History files are always listed.
            if file.checksum:
                segment = WalSegment.parse(name, segment_bytes)
                if gap_causes.get(segment.number) is ArchiveGapCause.FOREIGN:
                    continue
            own_files[name] = file
        return own_files


async def copy_wal_from_old_stanza(config: ArchiveConfig, names: Sequence[str]) -> list[str]:
    """Copy these segments from the stanza of the previous passphrase, and return the names of those copied.

    That stanza receives the WAL until the leader has the new passphrase.  If this takes long, some of the
    segments are gone from pg_wal by then.  Raises ArchiveUnreachable.
    """
    ancestry = read_full_ancestry(config)
    if not names or ancestry[-1].sealed_passphrase is None:
        return []
    new_stanza = PgBackRest(config)
    old_stanza = new_stanza.read_only_client(ancestry[-2].stanza, config.data_dir)
    copied_names: list[str] = []
    try:
        # This finds the old stanza's passphrase.
        await old_stanza.read_contents()
        work_dir = await asyncio.to_thread(_create_work_dir, config)
        stored_files = await list_stored_segments(old_stanza, names)
        for name, file in sorted(stored_files.items()):
            if name in names:
                await copy_segment(old_stanza, new_stanza, work_dir / name, file)
                copied_names.append(name)
    except ArchiveUnreachable:
        raise
    except ArchiveError as failure:
        # New WAL must still be archived.  The audit reports the gap.
        _log.error("WAL from before the new passphrase can't be copied", why=failure.message)
    return copied_names


async def list_stored_segments(archive: PgBackRest, names: Sequence[str]) -> dict[str, StoredFile]:
    """List only the folders of these segments, because a month of WAL takes long to list."""
    files: dict[str, StoredFile] = {}
    for folder in sorted({name[:16] for name in names}):
        files.update(await archive.list_segments(folder))
    return files


async def copy_segment(source: PgBackRest, target: PgBackRest, path: Path, file: StoredFile) -> None:
    """Copy a segment by way of the local file `path`, which has the segment's name.  Raises ArchiveError."""
    try:
        await source.fetch_segment(path.name, path, file.checksum)
        await target.push_segment(path)
    finally:
        await asyncio.to_thread(path.unlink, missing_ok=True)


def _create_work_dir(config: ArchiveConfig) -> Path:
    """Create a separate directory, because `secrets renew` may be copying the same segments in `config.home`."""
    directory = config.home / "inherited"
    directory.mkdir(mode=0o700, exist_ok=True)
    if os.geteuid() == 0:
        os.chown(directory, config.uid, config.gid, follow_symlinks=False)
    return directory
