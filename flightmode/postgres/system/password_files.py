"""Reads and writes the password files of our roles.  An operator may replace them at any time."""

from pathlib import Path

from flightmode.model.text.text_file import decode_text_file
from flightmode.path_exists import path_exists
from flightmode.postgres.settings import MONITOR, REPLICATION, REWIND, PostgresConfig
from flightmode.postgres.system import durable_file_operations

OWN = {REPLICATION: "replication", REWIND: "rewind", MONITOR: "monitor"}
"""Maps each role that only Flightmode uses to the file with its password."""


def read_password(config: PostgresConfig, secret: str) -> str:
    """Read a password from its file.  Raises OSError, also for a damaged one: no role may get that as its password."""
    path = Path(config.secrets_dir / secret)
    try:
        password = decode_text_file(path.read_bytes()).strip()
    except ValueError:
        password = ""
    if not password:
        raise OSError(f"{path} is empty or damaged. `flightmode provision` writes it again")
    return password


def write_pgpass(config: PostgresConfig) -> bool:
    """Write the password file for connections to the peers, and return whether it changed.

    If so, a primary must update its roles.
    """
    path, text = config.passfile, render_pgpass(config)
    before = path.read_text(errors="replace") if path_exists(path) else text
    durable_file_operations.write_durably(config, path, text)
    return text != before


def render_pgpass(config: PostgresConfig) -> str:
    """Return the text of the password file (manual, 34.16)."""
    return "".join(f"*:*:*:{role}:{escape_password(read_password(config, secret))}\n" for role, secret in OWN.items())


def escape_password(password: str) -> str:
    """Escape colons and backslashes for a password file."""
    return password.replace("\\", "\\\\").replace(":", "\\:")
