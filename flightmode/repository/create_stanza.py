"""Creates a stanza, and completes one whose creation was interrupted.

`stanza-create` writes archive.info, its copy, backup.info and its copy, in this order.  If it is
interrupted before the third file is complete, it refuses the stanza for good (src/command/stanza/create.c).
We then add what is missing and delete nothing, because the storage's key may not be allowed to delete.
"""

import asyncio
import re
import shutil
from dataclasses import replace
from typing import Final

import structlog

from flightmode.config.backup import Backup, BackupStorageKind
from flightmode.errors import ArchiveError, ArchiveRefused, ArchiveTaken, ArchiveUnreachable
from flightmode.repository import pgbackrest_commands
from flightmode.repository.pgbackrest_formats import Sections
from flightmode.repository.pgbackrest_settings import PASSPHRASE, ArchiveConfig
from flightmode.repository.repository_files import list_files, read_index, write_index
from flightmode.repository.run_pgbackrest import run_pgbackrest

_log = structlog.get_logger("repository.create_stanza")

INDEX_KINDS: Final = ("archive", "backup")
"""A stanza has one folder of each name, with an index of that name."""
_CREATE_S: Final = 120.0
_INCOMPLETE: Final = re.compile(r"\[(040|055)\]")
"""pgBackRest's errors for a stanza that has files but no index, and for one that has only one of the two."""
_TEMPORARY_SUFFIX: Final = re.compile(r"\.(pgbackrest|[0-9a-f]{8})\.tmp$")
"""In a directory and over SFTP, pgBackRest and our own uploads write a file under such a suffix, and then rename it."""


async def create_stanza(config: ArchiveConfig) -> None:
    """Create the stanza, or check the one that exists.  May be repeated.

    Needs the running primary.  Raises ArchiveError and ProgramMissing.
    """
    try:
        await _run_stanza_create(config)
    except ArchiveError as failure:
        if not _INCOMPLETE.search(failure.message) or not await _add_missing_indexes(config):
            raise
        await _run_stanza_create(config)
        _log.warning("completed a repository whose creation was interrupted", stanza=config.stanza)


def list_index_paths(stanza: str, kind: str) -> tuple[str, str]:
    """Return the paths of an index and of its copy."""
    path = f"{kind}/{stanza}/{kind}.info"
    return path, f"{path}.copy"


async def read_own_index(config: ArchiveConfig, path: str, expected: Sections) -> Sections:
    """Return a stored index.  Raises ArchiveTaken unless it describes the same cluster as `expected`."""
    try:
        index = await read_index(config, path, config.secrets[PASSPHRASE])
    except (ArchiveUnreachable, ArchiveRefused):
        raise
    except ArchiveError as failure:
        text = f"{path} in {config.section} has a different passphrase, or is damaged: {failure.message}"
        raise ArchiveRefused(text) from None
    if index["db"] != expected["db"]:
        raise ArchiveTaken(f"another cluster has begun its backups in {config.section}: choose another `path`")
    return index


async def _run_stanza_create(config: ArchiveConfig) -> None:
    await run_pgbackrest(config, pgbackrest_commands.stanza_create_argv(config), within_s=_CREATE_S)


async def _add_missing_indexes(config: ArchiveConfig) -> bool:
    """Store each index that the stanza lacks.  Returns False, and writes nothing, if it holds any other file.

    An index holds the encryption key of the files beside it, so a new one must never replace one that was lost.
    Only the copy is written, from which `stanza-create` makes the index itself.  So a write that arrives
    late, from a node that no longer leads, can't replace the index that pgBackRest reads first.
    """
    new_indexes = await _build_new_indexes(config)
    stored_paths = await _list_stanza_files(config)
    index_paths = {path for kind in INDEX_KINDS for path in list_index_paths(config.stanza, kind)}
    if any(_TEMPORARY_SUFFIX.sub("", path) not in index_paths for path in stored_paths):
        return False
    missing: dict[str, Sections] = {}
    for kind, new_index in new_indexes.items():
        path, copy_path = list_index_paths(config.stanza, kind)
        if stored_paths.isdisjoint((path, copy_path)):
            missing[copy_path] = new_index
        else:
            await read_own_index(config, path, new_index)
    for copy_path, new_index in missing.items():
        await write_index(config, [copy_path], new_index, config.secrets[PASSPHRASE])
    return True


async def _list_stanza_files(config: ArchiveConfig) -> set[str]:
    paths: set[str] = set()
    for kind in INDEX_KINDS:
        folder = f"{kind}/{config.stanza}"
        paths.update(f"{folder}/{name}" for name in await list_files(config, folder, recurse=True))
    return paths


async def _build_new_indexes(config: ArchiveConfig) -> dict[str, Sections]:
    """Let pgBackRest create the stanza in a local directory, and return its indexes by kind."""
    directory = config.home / f"new-{config.stanza}"
    local = replace(config, place=Backup(kind=BackupStorageKind.DIRECTORY, path=str(directory)))
    # A process that was killed here has left its files.
    await asyncio.to_thread(shutil.rmtree, directory, ignore_errors=True)
    try:
        await _run_stanza_create(local)
        return {
            kind: await read_index(local, list_index_paths(config.stanza, kind)[0], config.secrets[PASSPHRASE])
            for kind in INDEX_KINDS
        }
    finally:
        await asyncio.to_thread(shutil.rmtree, directory, ignore_errors=True)
