"""The list of a cluster's password changes, by which an outdated copy of its directory is known.

Each change adds a unique line, which holds no secret.  Machines get the list with the passwords.
A directory that lacks a machine's last line has missed a change.
"""

import secrets
import time
from pathlib import Path
from typing import Final

from flightmode.changes_made import note_change
from flightmode.model.cluster.signing_keys import ORDER_KEY
from flightmode.path_exists import path_exists
from flightmode.pki.private_files import read_private_text, write_private

CHANGES: Final = "password-changes"
"""The name of the list, in the secrets directory."""
RENEWAL_BEGINS: Final = "secrets-renew"
"""The name in the first line of a `secrets renew`.  `passwords renew` writes "renewal", and nothing ends that."""


def read_password_changes(directory: Path) -> list[str]:
    """Return the lines, oldest first.  Raises FileUnsafe, FileMissing."""
    path = directory / CHANGES
    return read_private_text(path).splitlines() if path_exists(path) else []


def record_password_change(directory: Path, name: str) -> bytes:
    """Add a line, before the secret `name` is written.  Returns the whole list."""
    line = f"{time.strftime('%Y-%m-%d %H:%M UTC', time.gmtime())} {name} {secrets.token_hex(4)}"
    content = "".join(f"{each}\n" for each in (*read_password_changes(directory), line)).encode()
    write_private(directory / CHANGES, content)
    note_change(f"begin a change of secrets ({name})", str(directory))
    return content


def is_renewal_open(directory: Path) -> bool:
    """Whether a renewal has not reached the key of orders, which follows its last restart.  Raises like the reading."""
    names = (word for line in read_password_changes(directory) for word in line.split()[-2:-1])
    return [each for each in names if each in (RENEWAL_BEGINS, ORDER_KEY)][-1:] == [RENEWAL_BEGINS]
