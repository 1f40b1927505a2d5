"""Reads the first and the second storage together, so that either may be away."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import TypeVar

from flightmode.backup.choose_storage import StorageRole, merge_stored_clusters
from flightmode.backup.wal_gaps import gap_cause_by_segment
from flightmode.errors import ArchiveError
from flightmode.model.backups.backup_archive import ArchiveGapCause, StoredFile, WalSegment
from flightmode.model.backups.stanza import Ancestry, ClusterOrigin, StoredCluster
from flightmode.repository.find_stanzas import StanzaFinder
from flightmode.repository.pgbackrest import PgBackRest
from flightmode.repository.pgbackrest_settings import ArchiveConfig
from flightmode.repository.port import BackupArchive

T = TypeVar("T")


async def ask_both_storages(
    ask: Callable[[StorageRole], Awaitable[T]], failures: Mapping[StorageRole, ArchiveError]
) -> dict[StorageRole, T | ArchiveError]:
    """Ask both at once, and return each answer or error.  One in `failures` is not asked again."""

    async def ask_one(role: StorageRole) -> T | ArchiveError:
        try:
            return failures.get(role) or await ask(role)
        except ArchiveError as failure:
            return failure

    return dict(zip(StorageRole, await asyncio.gather(*map(ask_one, StorageRole)), strict=True))


def join_storage_errors(failures: Mapping[StorageRole, ArchiveError]) -> ArchiveError:
    """Build one error with the code of the first entry, and each storage's reason."""
    main = next(iter(failures.values()))
    text = "\n".join(f"the {role} storage: {each.message}" for role, each in failures.items())
    return type(main)(f"no backup storage can serve:\n{text}", hint=main.hint_text)


class PairedStanza(PgBackRest):
    """Reads a stanza in the first storage, and leads to the same stanza in the second."""

    def __init__(
        self, config: ArchiveConfig, second: BackupArchive, failures: Mapping[StorageRole, ArchiveError]
    ) -> None:
        """`failures` has the storages that had no say in the choice of this stanza."""
        super().__init__(config)
        self._read_only = config
        self.second, self.failures = second, failures


class PairedStanzaFinder(StanzaFinder):
    """The stanzas of both storages.  One that was away may lack a whole cluster."""

    def __init__(self, first: ArchiveConfig, second: ArchiveConfig, copy_dir: Path) -> None:
        super().__init__(first, copy_dir)
        self._finders = {
            StorageRole.FIRST: StanzaFinder(first, copy_dir),
            StorageRole.SECOND: StanzaFinder(second, copy_dir),
        }

    async def _ask(self, ask: Callable[[StanzaFinder], Awaitable[T]]) -> list[T]:
        """Return the answers, the first storage's first.  Raises ArchiveError if there is none."""
        told = await ask_both_storages(lambda role: ask(self._finders[role]), self.failures)
        self.failures |= {role: each for role, each in told.items() if isinstance(each, ArchiveError)}
        if not (answers := [each for each in told.values() if not isinstance(each, ArchiveError)]):
            raise join_storage_errors(self.failures)
        return answers

    def open_for_restore(self, stanza: str) -> BackupArchive:
        config = replace(self._config, stanza=stanza, data_dir=self._copy_dir)
        return PairedStanza(config, self._finders[StorageRole.SECOND].open_for_restore(stanza), self.failures)

    async def list_stanzas(self) -> list[ClusterOrigin]:
        found = {each.stanza: each for some in await self._ask(StanzaFinder.list_stanzas) for each in some}
        if not found and self.failures:
            raise join_storage_errors(self.failures)
        return [found[name] for name in sorted(found)]

    async def read_ancestry(self, birth: ClusterOrigin) -> Ancestry:
        found = await self._ask(lambda each: each.read_ancestry(birth))
        return max(found, key=lambda each: (len(each), not each[-1].is_pending))

    async def read_major_version(self, stanza: str) -> int | None:
        return next(filter(None, await self._ask(lambda each: each.read_major_version(stanza))), None)

    async def read_identifiers(self, stanza: str) -> dict[StorageRole, str]:
        found = await self._ask(lambda each: each.read_identifiers(stanza))
        return {role: identifier for some in found for role, identifier in some.items()}

    async def list_stored_clusters(self, *, exact: bool = False) -> list[StoredCluster]:
        """Look at both storages."""
        exact = exact or len(await self.list_stanzas()) > 1
        found = [each for some in await self._ask(lambda x: x.list_stored_clusters(exact=exact)) for each in some]
        if self.failures and all(each.last_write_wall_s is None for each in found):
            raise join_storage_errors(self.failures)
        return merge_stored_clusters(found)


class CopiedWal(PgBackRest):
    """The second storage's WAL, for a standby's refill.

    The refill tells another history's segments by their upload times, which a copy does not keep.
    So this hides the segments that the lineage calls foreign.
    """

    async def list_segments(self, folder: str = "") -> Mapping[str, StoredFile]:
        files, lineage = await super().list_segments(folder), await self.read_lineage()
        if lineage is None or not lineage.live_branch.gaps:
            return files
        size = (await self.read_contents()).segment_bytes
        causes = gap_cause_by_segment(lineage.live_branch.gaps, size)
        return {
            name: file
            for name, file in files.items()
            if not file.checksum or causes.get(WalSegment.parse(name, size).number) is not ArchiveGapCause.FOREIGN
        }
