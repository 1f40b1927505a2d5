"""Finds the clusters of this cluster's name in the storage, and opens them for reading."""

from pathlib import Path

from flightmode.backup.choose_storage import StorageRole
from flightmode.backup.stanza_naming import parse_stanza_name
from flightmode.errors import ArchiveError
from flightmode.model.backups.stanza import Ancestry, ClusterOrigin, StoredCluster
from flightmode.repository import stanza_ancestry_file
from flightmode.repository.pgbackrest import PgBackRest
from flightmode.repository.pgbackrest_settings import ArchiveConfig
from flightmode.repository.port import BackupArchive


class StanzaFinder:
    """All stanzas of one name.  Its methods raise ArchiveError and ProgramMissing."""

    def __init__(self, config: ArchiveConfig, copy_dir: Path, *, lacks_other_key: bool = False) -> None:
        """`copy_dir` is the data directory into which a backup is restored.

        `lacks_other_key`: the cluster has two storages, and this node can only read this one.
        """
        self._config, self._copy_dir = config, copy_dir
        self.name = config.stanza
        self.data_dir = config.data_dir
        self.backup_every_s = config.place.every_hours * 3600
        self.failures: dict[StorageRole, ArchiveError] = {}
        """Each of two storages that could not be read so far."""
        self._role = StorageRole.SECOND if config.is_second else StorageRole.FIRST
        if lacks_other_key:
            self.failures[self._role.other] = ArchiveError("this node lacks its key")

    def has_local_data(self) -> bool:
        """Whether this node has data.  Without, nothing on it says which cluster is its own."""
        return (self.data_dir / "global" / "pg_control").exists()

    def read_local_ancestry(self) -> Ancestry:
        """Return the ancestry of this node's data."""
        return stanza_ancestry_file.read_full_ancestry(self._config)

    def open_for_restore(self, stanza: str) -> BackupArchive:
        """Open a stanza for a restore.  Nothing can be written through it."""
        return self._open_read_only(stanza)

    def _open_read_only(self, stanza: str) -> PgBackRest:
        return PgBackRest(self._config).read_only_client(stanza, self._copy_dir)

    async def list_stanzas(self) -> list[ClusterOrigin]:
        """List the stanzas, with what their names tell."""
        found = (parse_stanza_name(self.name, each) for each in await self._open_read_only(self.name).list_stanzas())
        return [each for each in found if each is not None]

    async def read_ancestry(self, birth: ClusterOrigin) -> Ancestry:
        """Return the recorded ancestry of a stanza, or else `birth` alone."""
        found = await self._open_read_only(birth.stanza).read_stored_ancestry()
        return found if found is not None and found[-1].stanza == birth.stanza else (birth,)

    async def read_major_version(self, stanza: str) -> int | None:
        """Return the version of PostgreSQL that wrote a stanza, if the storage tells."""
        return (await self.open_for_restore(stanza).read_contents()).pg_major

    async def read_identifiers(self, stanza: str) -> dict[StorageRole, str]:
        """Return a stanza's system identifier in each storage that has a backup of it."""
        contents = await self._open_read_only(stanza).read_contents()
        return {self._role: contents.system_identifier} if contents.complete and contents.system_identifier else {}

    async def list_stored_clusters(self, *, exact: bool = False) -> list[StoredCluster]:
        """Look at every stanza.  One that can't be read is an error: it may be the right one."""
        births = await self.list_stanzas()
        ancestries = [await self.read_ancestry(each) for each in births]
        begun = (each for each in ancestries if not each[-1].is_pending)
        return [await self._inspect_cluster(each, exact=exact or len(births) > 1) for each in begun]

    async def _inspect_cluster(self, ancestry: Ancestry, *, exact: bool) -> StoredCluster:
        """Without `exact`, the last write is the last backup: listing all WAL takes long."""
        archive = self._open_read_only(ancestry[-1].stanza)
        contents = await archive.read_contents()
        writes = [each.ended_wall_s for each in contents.complete]
        files = await archive.list_segments() if writes and exact else {}
        last_s = max([*writes, *(each.wall_s for each in files.values())], default=None)
        began_s = max((each.began_wall_s for each in contents.complete), default=0.0)
        return StoredCluster(ancestry, last_s, contents.system_identifier, max(files, default=""), began_s)
