"""The list of a cluster's password changes, by which an outdated copy of its directory is known.

Each change adds a unique line, which holds no secret.  Machines get the list with the passwords.
A directory that lacks a machine's last line has missed a change.
"""

import secrets
import time
from pathlib import Path
from typing import Final

from flightmode.pki.private_files import read_private_text, write_private

CHANGES: Final = "password-changes"
"""The name of the list, in the secrets directory."""


def read_password_changes(directory: Path) -> list[str]:
    """Return the lines, oldest first.  Raises FileUnsafe, FileMissing."""
    path = directory / CHANGES
    return read_private_text(path).splitlines() if path.exists() else []


def record_password_change(directory: Path, name: str) -> bytes:
    """Add a line, before the secret `name` is written.  Returns the whole list."""
    line = f"{time.strftime('%Y-%m-%d %H:%M UTC', time.gmtime())} {name} {secrets.token_hex(4)}"
    content = "".join(f"{each}\n" for each in (*read_password_changes(directory), line)).encode()
    write_private(directory / CHANGES, content)
    return content
