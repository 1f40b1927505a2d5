"""The interface to a backup repository.

Two implementations share one contract suite (tests/contract/test_repository.py): `pgbackrest.py`
and `simulator/memory/repository.py`.  Every call except a backup or a restore has a deadline.  A
call raises ArchiveUnreachable if the storage doesn't answer in time, and ArchiveRefused if it
refuses.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Protocol

from flightmode.model.backups.backup_archive import BackupKind, Lineage, RepositoryContents, StorageTrial, StoredFile


class BackupArchive(Protocol):
    """The backups and the WAL of one cluster."""

    prepared: bool
    """Whether the last `prepare` of this object has succeeded.  It can't run beside a backup."""

    async def check_read_write(self) -> StorageTrial:
        """Write a small file beside the backups, read it back, and delete it."""

    async def prepare(self) -> None:
        """Prepare the repository for this cluster's backups.  May be repeated.

        Needs the running primary.  Raises ArchiveTaken, and changes nothing, if another cluster
        with the same name has its backups there.
        """

    async def read_contents(self) -> RepositoryContents:
        """Return the complete backups.  An empty repository is not an error."""

    async def list_segments(self, folder: str = "") -> Mapping[str, StoredFile]:
        """Return each stored segment and `.history` file, by name.

        `folder` limits it to segments whose names start with these 16 digits,
        such as `0000000100000000`.
        """

    async def read_timeline_history(self, timeline: int) -> str:
        """Return the text of a stored `.history` file."""

    async def read_lineage(self) -> Lineage | None:
        """Return the recorded lineage with the highest live timeline.

        A damaged record is passed over.  None: there is no record.
        """

    async def store_lineage(self, lineage: Lineage) -> None:
        """Store a lineage.  It only replaces a record with the same live timeline."""

    async def push_segment(self, path: Path) -> None:
        """Store a segment or a `.history` file, and return once it is stored.

        May be repeated.  Raises StoredDiffers if that segment is stored with other content.
        A `.history` file replaces the stored one.
        """

    async def fetch_segment(self, name: str, into: Path, checksum: str | None = None) -> None:
        """Write a stored segment to the new file `into`, for the user of PostgreSQL.

        Needs the data directory; the server need not run.  Raises ArchiveError if it is not stored,
        or if its content does not match `checksum`: pgBackRest does not check that.
        """

    async def back_up(self, kind: BackupKind, spread_s: float | None = None) -> None:
        """Back up the running primary, at the lowest priority and without a time limit.

        The backup can only be restored once the WAL written during it is pushed too.

        It begins with a checkpoint.  With `spread_s`, PostgreSQL spreads the checkpoint's writes
        over at most that time.  With None, it writes everything at once.

        Raises BackupCutShort if it is interrupted.  The next backup must then be a full one.
        """

    async def expire_backups(self, labels: Sequence[str]) -> None:
        """Remove these full backups with their incremental ones.

        Then remove the WAL from before the oldest backup that is left.
        """

    async def total_bytes(self) -> int:
        """Return the size of the stored backups and WAL, in bytes."""

    async def restore(self, into: Path, backup: str, *, over: bool = False) -> None:
        """Restore the files of the backup with this label into an empty directory.

        With `over`, it has an earlier backup of the same chain, and only changed files are read.
        It replays no WAL.  Raises ArchiveError if a file of the backup is missing or damaged.
        """
