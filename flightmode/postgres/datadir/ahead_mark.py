"""Marks a data directory that has WAL which its primary has lost (FM633).

No position shows that once the primary has written past it.  The mark is a file inside the directory, so it
moves with the data, and a new copy has none.
"""

from dataclasses import replace
from typing import Final

from flightmode.errors import DataUnreadable, PostgresError
from flightmode.model.postgres.postgres_state import PostgresRunState, PostgresView
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import durable_file_operations
from flightmode.postgres.system.nonblocking_reads import NonblockingReader
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread
from flightmode.process import durable_write

_NAME: Final = "flightmode.ahead"


class AheadMark:
    """Reads and writes the mark.  A running server without one costs a single read."""

    def __init__(self, config: PostgresConfig, disk: NonblockingReader) -> None:
        self._config, self._disk, self._path = config, disk, config.data_dir / _NAME
        self._until: Lsn | None = None
        self._is_read = False

    async def add_to_view(self, seen: PostgresView) -> PostgresView:
        """Return the view with the mark.  A failed read keeps a known mark."""
        if seen.run is PostgresRunState.PRIMARY:
            return seen
        if self._is_read and self._until is None and seen.run is not PostgresRunState.STOPPED:
            return seen
        try:
            self._until, self._is_read = await self._disk.read("its mark", self._read), True
        except (DataUnreadable, OSError):
            self._is_read = False
        return replace(seen, ahead_until=self._until, is_mark_unread=not self._is_read)

    def _read(self) -> Lsn | None:
        try:
            return Lsn.parse(self._path.read_text())
        except FileNotFoundError:
            return None
        except (PostgresError, UnicodeError):
            # A damaged mark is still a mark.
            return NOWHERE

    async def write(self, until: Lsn) -> None:
        """Store the mark durably.  Raises OSError."""
        await run_in_thread(durable_file_operations.write_durably, self._config, self._path, str(until))
        self._is_read = False

    async def remove(self) -> None:
        """For a primary: its WAL is the cluster's history now, and its copies must not inherit the mark."""
        await run_in_thread(durable_write.remove_file, self._path)
