"""Each database node's duty `staging`: runs its staging copy until the copy expires.

It also works without etcd, and after a reboot.  A command holds the copy's lock while it creates or
deletes it, so an unfinished copy without a lock was abandoned.
"""

import asyncio
import os
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final, Protocol

import structlog

from flightmode.errors import RequestOpen
from flightmode.model.backups.staging_copy_record import StagingCopyRecord
from flightmode.pki.private_files import write_private
from flightmode.polling import Poll
from flightmode.process.file_lock import try_lock_file
from flightmode.process.symlink_safe_path import GuardedPath
from flightmode.steward.duty import DutyContext
from flightmode.store import codec

_log = structlog.get_logger("steward.staging")

NAME: Final = "staging"
EVERY_S: Final = 5.0
LEAST_FREE: Final = 0.05
"""With less than this fraction of the disk free, the copy is deleted:
the cluster needs the space."""
_POLL_S: Final = 0.2


class StagingCopyPort(Protocol):
    """The operations that this duty needs from the staging copy and its proxy."""

    @property
    def room(self) -> Path: ...

    def is_running(self) -> bool: ...

    async def start(self) -> None: ...

    async def stop(self) -> None: ...

    async def remove(self) -> None: ...


class StagingRecordFile:
    """The record beside a copy, and its lock."""

    def __init__(self, room: Path, owner: tuple[int, int]) -> None:
        """`owner`: the user and group that PostgreSQL and the steward run as."""
        self._record = GuardedPath(room).with_name(f"{room.name}.json")
        self._lock = room.with_name(f"{room.name}.lock")
        self._owner = owner

    def read(self) -> StagingCopyRecord | None:
        """Return the record, or None if there is no copy.  Raises RecordUnreadable."""
        try:
            content = self._record.read_bytes()
        except FileNotFoundError:
            return None
        # With a blank record, nothing proves that the copy was scrubbed.  So it counts as unfinished, and is deleted.
        return codec.load(StagingCopyRecord, content) if content.strip(b"\0") else StagingCopyRecord(0.0, 0.0, 0)

    def write(self, staged: StagingCopyRecord) -> None:
        write_private(self._record, codec.dump(staged))
        self._set_owner(self._record)

    def delete(self) -> None:
        self._record.unlink(missing_ok=True)

    def _set_owner(self, path: Path) -> None:
        if os.geteuid() == 0:
            os.chown(path, *self._owner, follow_symlinks=False)

    @asynccontextmanager
    async def hold_lock(self, patience_s: float = 0.0) -> AsyncIterator[None]:
        """Hold the copy's lock.

        Raises RequestOpen if another process has it after `patience_s`.
        """
        number = os.open(self._lock, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        try:
            self._set_owner(self._lock)
            async for _ in Poll(patience_s, _POLL_S):
                if try_lock_file(number):
                    break
            else:
                text = "a staging copy is being created or deleted on that node"
                raise RequestOpen(text, hint="flightmode staging list")
            yield
        finally:
            os.close(number)


async def discard_copy(remove: Callable[[], Awaitable[None]], book: StagingRecordFile) -> None:
    """Delete the copy, and its record last, so that an interrupted deletion is finished later."""
    await remove()
    book.delete()


class StagingDuty:
    """Runs and expires this node's staging copy."""

    def __init__(self, copy: StagingCopyPort, book: StagingRecordFile, user: str, wall_s: Callable[[], float]) -> None:
        """`user` is the system user that a copy must belong to."""
        self._copy, self._book, self._user, self._wall_s = copy, book, user, wall_s

    async def work(self, context: DutyContext) -> None:
        await self.run_without_etcd()

    async def run_without_etcd(self) -> None:
        """Start, stop or delete the copy as needed.  Needs no etcd."""
        if self._book.read() is None:
            # A command may have deleted the copy just as it was starting.
            if self._copy.is_running():
                await self._copy.stop()
            return
        try:
            async with self._book.hold_lock():
                await self._reconcile_copy()
        except RequestOpen:
            return

    async def _reconcile_copy(self) -> None:
        staged = self._book.read()
        if staged is None:
            return
        why = await asyncio.to_thread(self._find_reason_to_delete, staged)
        if why is not None:
            _log.warning("deleting the staging copy", why=why)
            await discard_copy(self._copy.remove, self._book)
        elif staged.user != self._user:
            # It may have real data and production's rights.  Its files stay until it expires.
            await self._copy.stop()
        elif not self._copy.is_running():
            _log.info("starting the staging copy", port=staged.port)
            await self._copy.start()

    def _find_reason_to_delete(self, staged: StagingCopyRecord) -> str | None:
        if not staged.open:
            return "it was never finished"
        if self._wall_s() >= staged.until_wall_s:
            return "it has expired"
        disk = shutil.disk_usage(self._copy.room.parent)
        if disk.free < disk.total * LEAST_FREE:
            return "the cluster needs the disk space"
        return None

    async def stop_copy(self) -> None:
        """Stop the copy because the steward is ending.  The next steward starts it again."""
        await self._copy.stop()
