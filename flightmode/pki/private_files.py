"""Files that only their owner may read."""

import os
import stat
from pathlib import Path
from typing import Final

from flightmode.changes_made import note_change
from flightmode.errors import FileMissing, FileUnsafe
from flightmode.model.text.text_file import decode_text_file
from flightmode.process import durable_write
from flightmode.shell_template import sh

APPS: Final = "apps.crt"
"""The file beside `ca.crt` with the applications' CA, which etcd doesn't trust."""

CLIENTS: Final = "clients.crt"
"""The file on database nodes with the CAs of PostgreSQL's clients."""

BROWSER_CERTIFICATES: Final = "browser.crt"
"""The file with the certificates that a node's API shows to browsers."""

SERVES_FROM: Final = "# serves from "
"""In that file, it precedes each certificate with a Unix time, so that the API need not parse the certificates."""


def write_private(path: Path, content: bytes | str) -> None:
    """Write a file atomically with mode 0600, so that a reader never sees a part of it."""
    durable_write.write_file(path, content, 0o600)


def write_public(path: Path, content: bytes | str) -> None:
    """Write a file atomically with mode 0644."""
    durable_write.write_file(path, content, 0o644)


def replace_file_text(path: Path, text: str) -> None:
    """Replace a file's text atomically, and keep its mode."""
    durable_write.write_file(path, text, stat.S_IMODE(path.stat().st_mode))
    note_change(f"edit {path.name}", str(path.parent))


def make_private_directory(path: Path) -> None:
    """Create a directory for private files.  A new one gets mode 0700."""
    durable_write.make_directory(path, 0o700)


def read_private_text(path: Path) -> str:
    """Read a private file, without surrounding whitespace.  Raises FileMissing, FileUnsafe."""
    check_private(path)
    try:
        return decode_text_file(path.read_bytes()).strip()
    except ValueError as wrong:
        text = f"{path} can't be read: {wrong}"
        raise FileMissing(text, hint=sh(t"sensible-editor {path}")) from None


def check_private(path: Path) -> None:
    """Raise FileMissing or FileUnsafe unless only the owner can read the file,
    and that is us or root.

    Root also accepts other users' files, such as those of an agent.
    """
    status = _stat_readable_file(path)
    if stat.S_IMODE(status.st_mode) & 0o077:
        mode = f"{stat.S_IMODE(status.st_mode):04o}"
        text = f"{path} can be read by others (mode {mode})"
        raise FileUnsafe(text, hint=sh(t"chmod 600 {path}"))
    if os.geteuid() != 0 and status.st_uid not in (0, os.geteuid()):
        text = f"{path} belongs to another user (user id {status.st_uid})"
        raise FileUnsafe(text, hint=sh(t"chown {os.geteuid()} {path}"))


def check_readable(path: Path) -> None:
    """Raise FileMissing unless it is a file that can be read."""
    _stat_readable_file(path)


def _stat_readable_file(path: Path) -> os.stat_result:
    try:
        with path.open("rb") as file:
            return os.fstat(file.fileno())
    except FileNotFoundError:
        raise FileMissing(f"{path} does not exist") from None
    except OSError as wrong:
        raise FileMissing(f"{path} can't be read: {wrong.strerror}", hint=sh(t"ls -l {path}")) from None
