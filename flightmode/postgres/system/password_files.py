"""The passwords of our roles on this node: files that an operator may replace at any time."""

from pathlib import Path

from flightmode.model.text_file import decoded
from flightmode.postgres.settings import MONITOR, REPLICATION, REWIND, PostgresConfig
from flightmode.postgres.system import files

OWN = {REPLICATION: "replication", REWIND: "rewind", MONITOR: "monitor"}
"""Roles that only we log in as, and the file of each one's password."""


def password(config: PostgresConfig, secret: str) -> str:
    """As it is in the file now."""
    return decoded(Path(config.secrets_dir / secret).read_bytes()).strip()


def write(config: PostgresConfig) -> bool:
    """The file for connections to the peers.  Whether it says anything new: then our roles have to
    get these passwords too, where this is the primary."""
    path, text = config.passfile, lines(config)
    before = path.read_text() if path.exists() else text
    files.write(config, path, text)
    return text != before


def lines(config: PostgresConfig) -> str:
    """A password file (manual, 34.16)."""
    return "".join(
        f"*:*:*:{role}:{escaped(password(config, secret))}\n" for role, secret in OWN.items()
    )


def escaped(password: str) -> str:
    """As a password file wants it, which splits its lines at colons."""
    return password.replace("\\", "\\\\").replace(":", "\\:")
