"""The variables that PostgreSQL starts with: an `archive_command` may go by them.

Debian keeps them in a file that is written like a postgresql.conf.  Of an adopted server they are
among the secrets of each database node: they may hold keys.
"""

import os
import re
from collections.abc import Mapping
from typing import Final

from flightmode.model.text_file import decoded
from flightmode.postgres.settings import PostgresConfig

ENVIRONMENT: Final = "environment"
_WORD: Final = r"[A-Za-z_\x80-\uffff][\w$]*"
SETTING: Final = re.compile(rf"\s*({_WORD}(?:\.{_WORD})*)\s*(?:=\s*|\s+)('(?:[^']|'')*'|[^\s#]+)")
"""A line that says something, as guc-file.l has it."""


def environment_of(config: PostgresConfig) -> tuple[tuple[str, str], ...]:
    """Of this node."""
    own = {"PATH": os.environ.get("PATH", "/usr/bin:/bin")}
    path = config.secrets_dir / ENVIRONMENT
    theirs = environment_in(decoded(path.read_bytes())) if path.exists() else {}
    # A database that was made by one order of letters is not read by another.
    return tuple({**own, **theirs, "LC_ALL": "C.UTF-8"}.items())


def environment_in(text: str) -> dict[str, str]:
    """Name and value of each."""
    found = (SETTING.match(line) for line in text.splitlines())
    return {each[1]: plain(each[2]) for each in found if each is not None}


def environment_text(variables: Mapping[str, str]) -> str:
    """The opposite of `environment_in`."""
    quoted = {name: value.replace("'", "''") for name, value in variables.items()}
    return "".join(f"{name} = '{value}'\n" for name, value in quoted.items())


def plain(value: str) -> str:
    """Without its quotes."""
    return value[1:-1].replace("''", "'") if value.startswith("'") else value
