"""Reads a chain of base backups back, by restoring one over the other.  It starts no server."""

from typing import Final

import structlog

from flightmode.backup.verification_schedule import Chain
from flightmode.errors import ArchiveError, ArchiveUnreachable
from flightmode.repository.port import BackupArchive
from flightmode.steward.backups.restore_and_replay import RestoreSandbox

_log = structlog.get_logger("steward.rehearsing")

_OF_THIS_MACHINE: Final = ("No space left on device", "Disk quota exceeded", "Read-only file")


async def find_unreadable_backup(archive: BackupArchive, copy: RestoreSandbox, chain: Chain) -> str | None:
    """Return the label of the first backup that fails twice, or None if all can be read.

    Raises ArchiveError and NoRoomForCopy for a failure that says nothing of a backup.
    """
    for backup in chain:
        copy_is_whole = backup is not chain[0]
        # A failed try can leave a damaged file that looks complete, so the next one starts over.
        for over in (copy_is_whole, False):
            if not over:
                await copy.reset_directories()
                copy.check_free_space(backup.database_bytes)
            try:
                await archive.restore(copy.data_dir, backup.label, over=over)
                break
            except ArchiveError as failure:
                is_local = any(each in failure.message for each in _OF_THIS_MACHINE)
                if is_local or isinstance(failure, ArchiveUnreachable):
                    raise
                _log.warning("a backup can't be read", label=backup.label, why=failure.message)
            # This raises if the whole storage fails.
            if all(each.label != backup.label for each in (await archive.read_contents()).complete):
                _log.info("that backup has expired meanwhile", label=backup.label)
                return None
        else:
            return backup.label
    return None
