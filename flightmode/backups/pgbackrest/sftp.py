"""Writes and deletes files on the backups' SFTP server, with the keys that pgBackRest uses.

asyncssh is large, so files.py imports this module only when it writes to an SFTP server.  Nothing may import
it at the top of a file.  The functions raise ArchiveError, or one of its subclasses.
"""

import hashlib
import io
import posixpath
import warnings
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import IO, Final

from cryptography.utils import CryptographyDeprecationWarning

from flightmode.backups.pgbackrest.settings import ArchiveConfig
from flightmode.errors import ArchiveError, ArchiveRefused, ArchiveUnreachable

with warnings.catch_warnings():
    warnings.simplefilter("ignore", CryptographyDeprecationWarning)
    import asyncssh

_HOST_KEY_ALGORITHMS: Final = (
    "ecdsa-sha2-nistp256",
    "ecdsa-sha2-nistp384",
    "ecdsa-sha2-nistp521",
    "ssh-ed25519",
    "rsa-sha2-512",
    "rsa-sha2-256",
    "ssh-rsa",
)
"""The order of libssh2, which pgBackRest uses.  A server has several host keys, and we must be shown the
same one as pgBackRest, because `host_fingerprint` is that key's."""
_CHUNK_BYTES: Final = 1 << 22


async def upload_file(config: ArchiveConfig, temporary_path: str, path: str, content: bytes | IO[bytes]) -> None:
    """Write `temporary_path`, and rename it to `path`."""
    async with _connect(config, f"write {path}") as client:
        try:
            await _write_and_rename(client, temporary_path, path, content)
        except asyncssh.SFTPError:
            # Each attempt has its own temporary file, so they would pile up on a full disk.
            with suppress(asyncssh.SFTPError):
                await client.remove(temporary_path)
            raise


async def _write_and_rename(
    client: asyncssh.SFTPClient, temporary_path: str, path: str, content: bytes | IO[bytes]
) -> None:
    folder = posixpath.dirname(path)
    if not await client.isdir(folder):
        await client.makedirs(folder, asyncssh.SFTPAttrs(permissions=0o750), exist_ok=True)
    source = io.BytesIO(content) if isinstance(content, bytes) else content
    async with client.open(temporary_path, "wb", asyncssh.SFTPAttrs(permissions=0o640)) as file:
        while chunk := source.read(_CHUNK_BYTES):
            await file.write(chunk)
        # Only a server with OpenSSH's extensions can flush a file.
        with suppress(asyncssh.SFTPOpUnsupported):
            await file.fsync()
    try:
        await client.posix_rename(temporary_path, path)
    except asyncssh.SFTPOpUnsupported:
        # Without those extensions, a file can't be renamed over another.
        with suppress(asyncssh.SFTPNoSuchFile):
            await client.remove(path)
        await client.rename(temporary_path, path)


async def delete_file(config: ArchiveConfig, path: str) -> None:
    """Delete one file, if it exists."""
    async with _connect(config, f"delete {path}") as client:
        with suppress(asyncssh.SFTPNoSuchFile):
            await client.remove(path)


async def delete_empty_folder(config: ArchiveConfig, path: str) -> None:
    """Delete a folder, if it exists and is empty."""
    async with _connect(config, f"delete {path}") as client:
        # Look first, because the protocol has no error code for a folder that is not empty.
        if await client.isdir(path) and set(await client.listdir(path)) <= {".", ".."}:
            await client.rmdir(path)


@asynccontextmanager
async def _connect(config: ArchiveConfig, purpose: str) -> AsyncIterator[asyncssh.SFTPClient]:
    """Open an SFTP session, and turn its failures into our errors.  `purpose` completes their messages."""
    place = config.place
    try:
        private_key = asyncssh.read_private_key(str(config.ssh_key_file))
    except (OSError, ValueError) as failure:
        raise ArchiveRefused(f"secrets/{config.ssh_key_file.name} can't be used: {failure}") from None
    try:
        async with (
            asyncssh.connect(
                place.host,
                place.port,
                username=place.user,
                client_keys=[private_key],
                client_factory=lambda: _FingerprintCheck(place.host_fingerprint),
                known_hosts=([], [], []),
                server_host_key_algs=_HOST_KEY_ALGORITHMS,
                # pgBackRest also signs with SHA-1 if an old server accepts nothing else for an RSA key.
                signature_algs="+ssh-rsa",
                config=None,
                agent_path=None,
            ) as connection,
            connection.start_sftp_client() as client,
        ):
            yield client
    except asyncssh.HostKeyNotVerifiable:
        text = f"the key of the SFTP server does not have `host_fingerprint` of {config.section}"
        raise ArchiveRefused(text) from None
    except (asyncssh.PermissionDenied, asyncssh.SFTPPermissionDenied) as failure:
        raise ArchiveRefused(f"the SFTP server refuses to {purpose}: {failure}") from None
    except asyncssh.SFTPError as failure:
        raise ArchiveError(f"the SFTP server could not {purpose}: {failure}") from None
    except (OSError, asyncssh.Error) as failure:
        raise ArchiveUnreachable(f"the SFTP server does not answer: {failure}") from None


class _FingerprintCheck(asyncssh.SSHClient):
    """Accepts only the host key that has the configured SHA-256 fingerprint."""

    def __init__(self, fingerprint: str) -> None:
        self._fingerprint = fingerprint

    def validate_host_public_key(self, host: str, addr: str, port: int, key: asyncssh.SSHKey) -> bool:
        return hashlib.sha256(key.public_data).hexdigest() == self._fingerprint
