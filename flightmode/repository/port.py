"""The interface to a backup repository.

Two implementations share one contract suite (tests/contract/test_repository.py): `pgbackrest.py`
and `simulator/memory/repository.py`.  Every call ends within a deadline.  Every call
raises ArchiveUnreachable when the storage does not answer in time, and ArchiveRefused when it
answers and says no.
"""

from pathlib import Path
from typing import Protocol

from flightmode.model.archive import BackupKind, Contents, Moment, Trial
from flightmode.model.timeline import History


class Archive(Protocol):
    """The backups and the WAL of one cluster."""

    prepared: bool
    """Whether the last `prepare` of this object has succeeded.  It can't run beside a backup."""

    async def try_out(self) -> Trial:
        """Write a small file beside the backups, read it back, and delete it."""

    async def prepare(self) -> None:
        """Make room for this cluster's backups.  May be repeated.

        Needs the running primary.  Raises ArchiveTaken when another cluster of the same name has
        its backups there: nothing is changed then.
        """

    async def contents(self) -> Contents:
        """The backups that are complete.  An empty repository has none, which is no error."""

    async def segments(self, folder: str = "") -> dict[str, float]:
        """The WAL that is stored: the name of each segment and `.history` file, and when it came
        (unix time).

        `folder`: only the segments whose names begin so (16 digits, as in `0000000100000000`).
        """

    async def history(self) -> History:
        """How the newest timeline came about of which WAL is stored: what a restore goes along."""

    async def push(self, path: Path) -> None:
        """Store a segment or a `.history` file, and return when it is stored.

        May be repeated.  Raises ArchiveError when another content has that name already.
        """

    async def fetch(self, name: str, into: Path) -> None:
        """Write a stored segment to the new file `into`, for the user of PostgreSQL.

        Needs the data directory; the server need not run.  Raises ArchiveError when it is not
        stored.
        """

    async def back_up(self, kind: BackupKind, spread_s: float | None = None) -> None:
        """Back up the running primary.  Lasts as long as it lasts, at the lowest priority.

        The WAL that was written meanwhile has to be pushed as well, or it can't be restored.

        It begins with a checkpoint.  `spread_s`: PostgreSQL spreads the writes of that checkpoint,
        which may take so long; None: it writes everything at once.

        Raises BackupCutShort when it could not be completed: the next one has to be a full one.
        """

    async def expire(self) -> None:
        """Remove what is older than flightmode.toml wants to keep."""

    async def size(self) -> int:
        """The bytes that all of it takes in the storage, the WAL included."""

    async def restore(self, into: Path, moment: Moment, backup: str | None = None) -> None:
        """Fill an empty directory, so that a PostgreSQL which starts there recovers to `moment`.

        `backup`: the label to begin with; None: the newest that fits.  That PostgreSQL never
        archives.  Raises MomentUnreachable when no backup ended before `moment`.
        """
