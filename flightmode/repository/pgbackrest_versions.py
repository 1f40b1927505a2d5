"""Knows which pgBackRest each PostgreSQL needs, from pgBackRest's release notes.  Pure."""

import re
from typing import Final

from flightmode.errors import ArchiveError

_NEEDS: Final = {15: "2.39", 16: "2.46", 17: "2.53.1", 18: "2.55"}


def check_version(installed: str, pg_major: int) -> None:
    """Raise ArchiveError if this pgBackRest is known to be too old for the server."""
    needed = _NEEDS.get(pg_major)
    if needed is not None and _parse_version(installed) < _parse_version(needed):
        text = (
            f"pgBackRest {installed} is too old for this PostgreSQL (PostgreSQL {pg_major} needs "
            f"{needed}): install a newer one from the apt source of your PostgreSQL"
        )
        raise ArchiveError(text, hint="apt-get install pgbackrest")


def _parse_version(version: str) -> list[int]:
    return [int(each) for each in re.findall(r"\d+", version)]
