"""Generates passwords and tokens, and keeps them in files.  They are never shown."""

import secrets
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from flightmode.errors import FileMissing
from flightmode.path_exists import path_exists
from flightmode.pki.private_files import make_private_directory, read_private_text, write_private

HEARTBEAT_KEY: Final = "heartbeat"
"""The only secret that the witness shares with the database nodes."""
SECRETS: Final = ("replication", "rewind", "monitor", "app", HEARTBEAT_KEY)
"""The files of the secrets directory that every cluster has."""
API_TOKEN: Final = "api-token"
"""It has the owner's rights at the API.  A cluster may be without it."""

BOTH: Final = ".both"
"""The suffix of the file with a role's old and new password, during a change.  It is empty
afterwards."""

_BYTES: Final = 24


def create_missing_secrets(directory: Path, names: Iterable[str] = SECRETS) -> tuple[str, ...]:
    """Create the missing secrets, and return their names.  Existing ones are never changed."""
    make_private_directory(directory)
    made = tuple(name for name in names if not path_exists(directory / name))
    for name in made:
        write_private(directory / name, f"{generate_secret()}\n")
    return made


def generate_secret() -> str:
    """Generate a random secret."""
    return secrets.token_urlsafe(_BYTES)


def read_secret(directory: Path, name: str) -> str:
    """Read a secret.

    Raises FileUnsafe, or FileMissing if it is missing or is not a single word.
    """
    value = read_private_text(directory / name)
    if len(value.split()) != 1 or not value.isprintable():
        raise FileMissing(f"{directory / name} must contain exactly one word")
    return value


def read_old_and_new_password(directory: Path, name: str) -> tuple[str, str] | None:
    """Return both passwords of an unfinished change.  Raises like `read_secret`.

    A password that somebody has written into the secret's own file ends the change.
    """
    path = directory / f"{name}{BOTH}"
    both = read_private_text(path).split() if path_exists(path) else []
    if len(both) != 2 or read_secret(directory, name) not in both:
        return None
    return both[0], both[1]


def read_valid_passwords(directory: Path, name: str) -> tuple[str, ...]:
    """Return the valid passwords of a role, the current one first.  Raises like `read_secret`."""
    both = read_old_and_new_password(directory, name) or ()
    return tuple(dict.fromkeys((read_secret(directory, name), *both)))
