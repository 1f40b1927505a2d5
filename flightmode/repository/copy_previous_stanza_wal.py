"""Copies WAL from the stanza that had the backups' previous passphrase.

That stanza gets the WAL until the leader has the new passphrase.  If this takes long, pg_wal has
dropped some of it by then.
"""

import asyncio
import os
from collections.abc import Sequence
from pathlib import Path

import structlog

from flightmode.errors import ArchiveError, ArchiveUnreachable
from flightmode.model.backups.backup_archive import StoredFile
from flightmode.repository import stanza_ancestry_file
from flightmode.repository.pgbackrest import PgBackRest
from flightmode.repository.pgbackrest_settings import ArchiveConfig

_log = structlog.get_logger("repository.inherited_wal")


async def copy_wal_from_old_stanza(config: ArchiveConfig, names: Sequence[str]) -> list[str]:
    """Copy those of these segments that it has, and return them.  Raises ArchiveUnreachable."""
    own, copied = stanza_ancestry_file.read_full_ancestry(config), list[str]()
    if not names or own[-1].sealed_passphrase is None:
        return copied
    new = PgBackRest(config)
    old = new.read_only_client(own[-2].stanza, config.data_dir)
    try:
        await old.read_contents()
        # `secrets renew` may copy the same segments at this moment, in the folder above.
        room = await asyncio.to_thread(_create_work_dir, config)
        for name, file in sorted((await list_stored_segments(old, names)).items()):
            if name in names:
                await copy_segment(old, new, room / name, file)
                copied.append(name)
    except ArchiveUnreachable:
        raise
    except ArchiveError as failure:
        # New WAL must still be stored.  The audit reports the gap.
        _log.error("WAL from before the new passphrase can't be copied", why=failure.message)
    return copied


async def copy_segment(old: PgBackRest, new: PgBackRest, path: Path, file: StoredFile) -> None:
    """Copy a segment by way of `path`, which has its name.  Raises ArchiveError."""
    try:
        await old.fetch_segment(path.name, path, file.checksum)
        await new.push_segment(path)
    finally:
        await asyncio.to_thread(path.unlink, missing_ok=True)


async def list_stored_segments(archive: PgBackRest, names: Sequence[str]) -> dict[str, StoredFile]:
    """List only the folders of these segments, because a month of WAL takes long to list."""
    found: dict[str, StoredFile] = {}
    for folder in sorted({each[:16] for each in names}):
        found |= await archive.list_segments(folder)
    return found


def _create_work_dir(config: ArchiveConfig) -> Path:
    room = config.home / "inherited"
    room.mkdir(mode=0o700, exist_ok=True)
    if os.geteuid() == 0:
        os.chown(room, config.uid, config.gid, follow_symlinks=False)
    return room
