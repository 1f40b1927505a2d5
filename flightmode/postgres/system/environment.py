"""The environment variables that PostgreSQL starts with.  An `archive_command` may need them.

Debian keeps them in a file with the syntax of postgresql.conf.  They may contain keys, so those of
an adopted server are stored with the secrets of each database node.
"""

import os
import re
from collections.abc import Mapping
from typing import Final

from flightmode.model.text.text_file import decode_text_file
from flightmode.path_exists import path_exists
from flightmode.postgres.settings import PostgresConfig

ENVIRONMENT: Final = "environment"
_WORD: Final = r"[A-Za-z_\x80-\uffff][\w$]*"
SETTING: Final = re.compile(rf"\s*({_WORD}(?:\.{_WORD})*)\s*(?:=\s*|\s+)('(?:[^']|'')*'|[^\s#]+)")
"""Matches a line that sets a value, with the syntax of guc-file.l."""


def server_environment(config: PostgresConfig) -> tuple[tuple[str, str], ...]:
    """Return the environment of this node's server."""
    own = {"PATH": os.environ.get("PATH", "/usr/bin:/bin")}
    path = config.secrets_dir / ENVIRONMENT
    theirs = parse_environment_file(decode_text_file(path.read_bytes())) if path_exists(path) else {}
    # Pin the locale: a database must be read with the sort order that it was written with.
    return tuple({**own, **theirs, "LC_ALL": "C.UTF-8"}.items())


def parse_environment_file(text: str) -> dict[str, str]:
    """Parse an environment file."""
    found = (SETTING.match(line) for line in text.splitlines())
    return {each[1]: unquote_value(each[2]) for each in found if each is not None}


def render_environment_file(variables: Mapping[str, str]) -> str:
    """The opposite of `parse_environment_file`."""
    quoted = {name: value.replace("'", "''") for name, value in variables.items()}
    return "".join(f"{name} = '{value}'\n" for name, value in quoted.items())


def unquote_value(value: str) -> str:
    """Remove the quotes from a value."""
    return value[1:-1].replace("''", "'") if value.startswith("'") else value
