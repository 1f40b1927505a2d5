"""Lists, reads, writes and deletes single files of the backup storage.

Listing and reading go through pgBackRest.  It has no documented command to write or delete a file, so
we do that ourselves for each kind of storage, and raise the errors that a failure of pgBackRest would.

A written file gets the same mode as pgBackRest's own, and appears only when it is complete.  A deletion is
never recursive, and no name is a pattern or a prefix: a call deletes at most the one entry that it names.
A missing entry counts as deleted.

The functions raise ArchiveError or one of its subclasses.  Those that run pgBackRest also raise ProgramMissing.
sftp.py is imported only where it is used, because asyncssh is large and only SFTP storage needs it.
"""

import asyncio
import json
import os
import posixpath
import secrets
from base64 import b64encode
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import IO, Final

from flightmode import process
from flightmode.backups.pgbackrest import commands, formats, s3
from flightmode.backups.pgbackrest.commands import classify_error, run_long_pgbackrest, run_pgbackrest
from flightmode.backups.pgbackrest.formats import Sections
from flightmode.backups.pgbackrest.settings import ArchiveConfig
from flightmode.config.backup import BackupStorageKind
from flightmode.errors import ArchiveError, ArchiveUnreachable
from flightmode.model.hosts.durable_shell import render_durable_write
from flightmode.process.progress import require_progress

REQUEST_TIMEOUT_S: Final = 60.0
"""The timeout for a query, or for storing one small file or one WAL segment."""
RECURSIVE_TIMEOUT_S: Final = 3600.0
"""The timeout for a command that walks a whole folder tree."""
TRANSFER_STALL_S: Final = 300.0
"""How long a download may make no progress."""
_SLOWEST_BYTES_PER_S: Final = 100_000
_MAX_SOCKET_TIMEOUT_S: Final = 60.0
"""A request to a bucket runs in a thread, which can't be cancelled.  So it must give up by itself."""

_WRITE_FILE: Final = f"""set -e
umask 027
if [ ! -d "$1" ]; then mkdir -p "$1"; sync "$1/.."; fi
{render_durable_write("cat", '"$3"', '"$2"')} || {{ rm -f "$2"; exit 1; }}"""
"""Takes the folder, the temporary path and the final path.  The parent of the repository may be unreadable, so it
is flushed only for a new folder.  Each attempt has its own temporary file, which it removes if it fails, because
they would pile up on a full disk."""
_DELETE_FILE: Final = 'rm -f -- "$1"'
_DELETE_EMPTY_FOLDER: Final = '[ ! -d "$1" ] || rmdir --ignore-fail-on-non-empty -- "$1"'


# Reading


async def list_files(config: ArchiveConfig, folder: str, *, recurse: bool = False) -> dict[str, int]:
    """Return the size of each file in a folder, by its path below that folder."""
    argv = commands.list_folder_argv(config, folder, recurse=recurse)
    timeout_s = RECURSIVE_TIMEOUT_S if recurse else REQUEST_TIMEOUT_S
    listing = json.loads(await run_pgbackrest(config, argv, within_s=timeout_s))
    return {name: int(entry["size"]) for name, entry in listing.items() if entry["type"] == "file"}


async def read_index(config: ArchiveConfig, path: str, key: str) -> Sections:
    """Read an index or a manifest.  If it is damaged or missing, read its copy, as pgBackRest does."""
    try:
        return await asyncio.to_thread(_decode_index, await read_raw(config, path), key)
    except ArchiveUnreachable:
        raise
    except ArchiveError:
        return await asyncio.to_thread(_decode_index, await read_raw(config, f"{path}.copy"), key)


def _decode_index(encrypted: bytes, key: str) -> Sections:
    return formats.parse_sections(formats.decrypt_file(encrypted, key))


async def read_raw(config: ArchiveConfig, path: str) -> bytes:
    """Return a file as it is stored, without decrypting it."""
    return await read_bytes(config, commands.read_raw_argv(config, path))


async def read_bytes(config: ArchiveConfig, argv: Sequence[str]) -> bytes:
    """Run a command that prints a file, and return its output."""
    chunks: list[bytes] = []
    await run_long_pgbackrest(config, argv, TRANSFER_STALL_S, take=chunks.append)
    return b"".join(chunks)


# Writing


async def write_index(config: ArchiveConfig, paths: Sequence[str], index: Sections, key: str) -> None:
    """Encrypt an index or a manifest, and write it to each of the paths, in their order."""
    plain = await asyncio.to_thread(formats.render_sections, index)
    encrypted = formats.encrypt_file(plain, key)
    for path in paths:
        await upload(config, path, encrypted, transfer_timeout_s(len(encrypted)))


def transfer_timeout_s(size: int) -> float:
    """Return the time that an upload of `size` bytes may take over the slowest link that we accept."""
    return REQUEST_TIMEOUT_S + size / _SLOWEST_BYTES_PER_S


async def upload(config: ArchiveConfig, name: str, content: bytes | IO[bytes], within_s: float) -> None:
    """Write the file `name` below the repository's path.

    Bytes must be written within `within_s`.  An open file may take any time, unless it stalls for that long.
    """
    path = posixpath.join(config.place.path, name)
    temporary_path = f"{path}.{secrets.token_hex(4)}.tmp"
    time_limit: AbstractAsyncContextManager[object]
    if isinstance(content, bytes):
        time_limit = asyncio.timeout(within_s)
    else:
        # Rewind by way of the end, so that the descriptor moves too, and not only Python's buffer.
        content.seek(0, os.SEEK_END)
        content.seek(0)
        time_limit = require_progress(f"the upload of {name}", ArchiveUnreachable, within_s, file=content)
    try:
        async with time_limit:
            match config.place.kind:
                case BackupStorageKind.S3:
                    await asyncio.to_thread(_upload_to_bucket, config, path, content, within_s)
                case BackupStorageKind.SFTP:
                    from flightmode.backups.pgbackrest import sftp

                    await sftp.upload_file(config, temporary_path, path, content)
                case _:
                    await _run_script(config, _WRITE_FILE, (posixpath.dirname(path), temporary_path, path), content)
    except TimeoutError:
        text = f"the backup storage did not answer within {within_s:g} s (writing {name})"
        raise ArchiveUnreachable(text) from None


def _upload_to_bucket(config: ArchiveConfig, path: str, content: bytes | IO[bytes], within_s: float) -> None:
    # A bucket with object lock demands the checksum.
    checksum = b64encode(s3.hash_body(content, "md5")).decode()
    headers = {"content-md5": checksum, "content-type": "application/octet-stream"}
    _send_to_bucket(config, "PUT", path, headers, within_s, content)


# Deleting


async def delete_file(config: ArchiveConfig, name: str, within_s: float) -> None:
    """Delete the file `name` below the repository's path.  A bucket with versioning keeps its old versions."""
    path = _path_to_delete(config, name)
    async with _limit_deletion(name, within_s):
        match config.place.kind:
            case BackupStorageKind.S3:
                await asyncio.to_thread(_send_to_bucket, config, "DELETE", path, {}, within_s)
            case BackupStorageKind.SFTP:
                from flightmode.backups.pgbackrest import sftp

                await sftp.delete_file(config, path)
            case _:
                await _run_script(config, _DELETE_FILE, (path,))


async def delete_empty_folder(config: ArchiveConfig, name: str, within_s: float) -> None:
    """Delete the folder `name` below the repository's path, unless it contains something."""
    path = _path_to_delete(config, name)
    if config.place.kind is BackupStorageKind.S3:
        # A bucket has no folders.
        return
    async with _limit_deletion(name, within_s):
        if config.place.kind is BackupStorageKind.SFTP:
            from flightmode.backups.pgbackrest import sftp

            await sftp.delete_empty_folder(config, path)
        else:
            await _run_script(config, _DELETE_EMPTY_FOLDER, (path,))


def _path_to_delete(config: ArchiveConfig, name: str) -> str:
    """Return the full path of `name`.  Refuse one that could mean the repository, the bucket, or something outside."""
    if any(part in ("", ".", "..") for part in name.split("/")):
        raise ArchiveError(f"{name!r} is not a name inside the backup storage, so it is not deleted")
    return posixpath.join(config.place.path, name)


@asynccontextmanager
async def _limit_deletion(name: str, within_s: float) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(within_s):
            yield
    except TimeoutError:
        text = f"the backup storage did not answer within {within_s:g} s (deleting {name})"
        raise ArchiveUnreachable(text) from None


# Changing a bucket or a directory


def _send_to_bucket(
    config: ArchiveConfig,
    method: str,
    path: str,
    headers: Mapping[str, str],
    within_s: float,
    content: bytes | IO[bytes] = b"",
) -> None:
    """PUT or DELETE one file.  The call blocks."""
    timeout_s = min(within_s, _MAX_SOCKET_TIMEOUT_S)
    response = s3.send_request(s3.backup_bucket(config), method, path.lstrip("/"), "", headers, timeout_s, content)
    if response.status == 0:
        raise ArchiveUnreachable(f"the request to the backup storage failed: {response.failure}")
    if response.status == 200:
        return
    was_missing = response.status == 404 and b"<Code>NoSuchKey<" in response.body
    if method == "DELETE" and (response.status == 204 or was_missing):
        return
    # Word the failure as pgBackRest would, so that it gets the same error class.
    message = f"HTTP request failed with {response.status} {response.body.decode(errors='replace')}"
    raise classify_error(message, by="the backup storage")


async def _run_script(
    config: ArchiveConfig, script: str, arguments: Sequence[str], stdin: bytes | IO[bytes] | None = None
) -> None:
    """Run a shell script as PostgreSQL's user.  Unlike a thread, a process can be killed if a network disk hangs."""
    environment = {"LC_ALL": "C", "PATH": "/usr/bin:/bin"}
    user = process.ProgramUser(config.uid, config.gid)
    result = await process.run_program(("sh", "-c", script, "sh", *arguments), environment, user=user, given=stdin)
    if result.status != 0:
        raise classify_error(result.complaint, by="the backup storage")
