"""Handles database and role names as raw bytes, because they may not be valid UTF-8.

Such a name is kept like a Python file name, so a program gets its exact bytes as an argument.  It
can't be written into an SQL statement: the statement must look it up on the server.
"""

import os
from typing import Final

from flightmode.postgres.settings import SUPERUSER, PostgresConfig
from flightmode.postgres.sql.connection import fetch_rows, local_connection, session_options

_ANSWER_S: Final = 60.0
_DATABASES: Final = """
SELECT namesend(datname) FROM pg_database
WHERE datallowconn AND datconnlimit <> -2 AND (%s OR NOT datistemplate) ORDER BY datname
"""
"""-2: a DROP DATABASE was cut off, and nobody can connect (manual, pg_database)."""


async def list_databases(config: PostgresConfig, *, templates: bool = False) -> list[str]:
    """Return the databases that accept connections.  Raises PostgresError."""
    async with local_connection(config, within_s=_ANSWER_S) as link:
        rows = await fetch_rows(link, _DATABASES, (templates,), within_s=_ANSWER_S)
    return [os.fsdecode(name) for (name,) in rows]


def build_dbname_argument(
    config: PostgresConfig, database: str, *, as_ours: bool = False, user: str = SUPERUSER
) -> str:
    """Return the `--dbname` argument with which psql or pg_dump connects over the socket.

    It works for any name.  `as_ours` disables the user's settings and event triggers,
    as on our own connections.
    """
    words = {"host": str(config.socket_dir), "port": str(config.port), "user": user}
    words["dbname"] = database
    if as_ours:
        # First aid never signals a session with such a name.
        words |= {"options": session_options(config), "application_name": "flightmode script"}
    return "--dbname=" + " ".join(f"{key}='{_escape_conninfo_value(value)}'" for key, value in words.items())


def _escape_conninfo_value(value: str) -> str:
    """Escape a value for a connection string (manual, 34.1.1.1)."""
    return value.replace("\\", "\\\\").replace("'", "\\'")
