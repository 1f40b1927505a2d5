"""Keeps the uploaded archives on a database node, until the machines have them.

An upload is appended to `DIGEST.part`, which is renamed to `DIGEST` only when its content has that SHA-256.
"""

import hashlib
import os
import shutil
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.errors import RequestWrong, UploadRefused
from flightmode.model.app.releases import LARGEST_ARCHIVE_BYTES, LARGEST_DISK_RESERVE_BYTES
from flightmode.model.postgres.old_data import DISK_ALARM_FREE
from flightmode.process import durable_write

KEPT_S: Final = 3600.0
_MAX_TOTAL_BYTES: Final = 4 * 10**9


@dataclass(frozen=True, slots=True)
class UploadedArchives:
    """One node's directory of uploads.  The methods block, and the caller must not upload concurrently."""

    directory: Path

    def append_chunk(self, digest: str, offset: int, size: int, chunk: bytes) -> int:
        """Append the chunk if it is the next one, and return the next offset.  Raises RequestWrong, UploadRefused."""
        if not 0 < size <= LARGEST_ARCHIVE_BYTES:
            raise RequestWrong("size: a release's archive must have between 1 byte and 200 MB")
        if offset + len(chunk) > size:
            raise RequestWrong("offset: these bytes end behind the archive's size")
        try:
            return self._append_chunk(digest, offset, size, chunk)
        except OSError as failure:
            raise UploadRefused(f"the archive can't be written to {self.directory}: {failure.strerror}") from None

    def _append_chunk(self, digest: str, offset: int, size: int, chunk: bytes) -> int:
        complete = self.directory / digest
        if complete.exists():
            if complete.stat().st_size != size:
                raise RequestWrong("size: the archive with this digest has another one")
            # Keep it for another `KEPT_S`.
            os.utime(complete, follow_symlinks=False)
            return size
        durable_write.make_directory(self.directory, 0o700)
        partial = self.directory / f"{digest}.part"
        # O_NOFOLLOW: PostgreSQL's user could put a symbolic link to one of the node's secrets here.
        with os.fdopen(os.open(partial, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600), "r+b") as file:
            received = file.seek(0, os.SEEK_END)
            if received == offset:
                self._require_room(size - received)
                received += file.write(chunk)
            if received < size:
                return received
            file.flush()
            file.seek(0)
            is_intact = received == size and hashlib.file_digest(file, "sha256").hexdigest() == digest
        if not is_intact:
            partial.unlink()
            raise RequestWrong("the uploaded bytes don't have this digest, so they were dropped")
        durable_write.rename(partial, complete)
        return size

    def _require_room(self, missing_bytes: int) -> None:
        disk = shutil.disk_usage(self.directory)
        reserve_bytes = min(disk.total * DISK_ALARM_FREE, LARGEST_DISK_RESERVE_BYTES)
        if disk.free - missing_bytes < reserve_bytes:
            raise UploadRefused(f"only {disk.free // 10**6} MB of this node's disk are free: the database needs them")
        if sum(status.st_size for status in self._stat_files().values()) + missing_bytes > _MAX_TOTAL_BYTES:
            raise UploadRefused("this node already keeps several gigabytes of uploads. It deletes each after an hour")

    def delete_unused(self, needed_digest: str, wall_s: float) -> None:
        """Delete the files that are older than `KEPT_S`, except the open order's archive.  Raises OSError."""
        for path, status in self._stat_files().items():
            if path.name != needed_digest and wall_s - status.st_mtime > KEPT_S:
                path.unlink(missing_ok=True)

    def _stat_files(self) -> dict[Path, os.stat_result]:
        statuses = {}
        for path in self.directory.glob("*"):
            # The API renames files while the steward deletes others.
            with suppress(FileNotFoundError):
                statuses[path] = path.lstat()
        return statuses
