"""Writes a file into the backup storage, for a pgBackRest that can't.

pgBackRest 2.60 has removed `repo-put`.  The file gets the same path, content and mode as from that
command, and appears only when it is complete.
"""

import asyncio
import os
import posixpath
import secrets
from base64 import b64encode
from contextlib import AbstractAsyncContextManager
from typing import IO, Final

from flightmode import process
from flightmode.config.backup import BackupStorageKind
from flightmode.errors import ArchiveUnreachable
from flightmode.model.hosts.durable_shell import render_durable_write
from flightmode.process.progress import require_progress
from flightmode.repository import s3_client
from flightmode.repository.pgbackrest_settings import ArchiveConfig
from flightmode.repository.run_pgbackrest import classify_error
from flightmode.timeouts import limit_time

_SILENT_S: Final = 60.0
"""A thread can't be cancelled, so it must give up by itself."""
_WRITE: Final = f"""set -e
umask 027
mkdir -p "$1"
{render_durable_write("cat", '"$3"', '"$2"')}
sync "$1/.." """


async def upload(config: ArchiveConfig, name: str, content: bytes | IO[bytes], within_s: float) -> None:
    """Write `name` below the repository's path.  Raises ArchiveError, or one of its subclasses.

    A file may take any time, unless it makes no progress for `within_s`.
    """
    limit: AbstractAsyncContextManager[object] = limit_time(within_s)
    path = posixpath.join(config.place.path, name)
    draft = f"{path}.{secrets.token_hex(4)}.tmp"
    if not isinstance(content, bytes):
        # Through the end, so that the descriptor moves too, and not only Python's buffer.
        content.seek(0, os.SEEK_END)
        content.seek(0)
        limit = require_progress(f"the upload of {name}", ArchiveUnreachable, within_s, file=content)
    try:
        async with limit:
            match config.place.kind:
                case BackupStorageKind.S3:
                    await asyncio.to_thread(_upload_to_bucket, config, path, content, min(within_s, _SILENT_S))
                case BackupStorageKind.SFTP:
                    # asyncssh is large, and only this kind needs it.
                    from flightmode.repository import sftp_upload

                    await sftp_upload.upload_file(config, draft, path, content)
                case _:
                    await _write_to_directory(config, draft, path, content)
    except TimeoutError:
        text = f"the backup storage did not answer within {within_s:g} s (writing {name})"
        raise ArchiveUnreachable(text) from None


def _upload_to_bucket(config: ArchiveConfig, path: str, content: bytes | IO[bytes], within_s: float) -> None:
    """A bucket with object lock demands the checksum."""
    checksum = b64encode(s3_client.hash_body(content, "md5")).decode()
    headers = {"content-md5": checksum, "content-type": "application/octet-stream"}
    signer = s3_client.backup_bucket(config)
    answer = s3_client.send_request(signer, "PUT", path.lstrip("/"), "", headers, within_s, content)
    if answer.status == 0:
        raise ArchiveUnreachable(f"the request to the backup storage failed: {answer.failure}")
    if answer.status != 200:
        said = f"HTTP request failed with {answer.status} {answer.body.decode(errors='replace')}"
        raise classify_error(said, by="the backup storage")


async def _write_to_directory(config: ArchiveConfig, draft: str, path: str, content: bytes | IO[bytes]) -> None:
    """Write in a process of PostgreSQL's user, which can be ended if a network disk hangs."""
    argv = ("sh", "-c", _WRITE, "sh", posixpath.dirname(path), draft, path)
    environment = {"LC_ALL": "C", "PATH": "/usr/bin:/bin"}
    user = process.ProgramUser(config.uid, config.gid)
    ended = await process.run_program(argv, environment, user=user, given=content)
    if ended.status != 0:
        raise classify_error(ended.complaint, by="the backup storage")
