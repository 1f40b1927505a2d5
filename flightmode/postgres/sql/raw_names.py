"""Names of databases and roles as they are stored, also those that are no UTF-8 (`linking.py`).

Such a name is kept as Python keeps that of a file, so a program gets its bytes as an argument.  No
statement can hold it: PostgreSQL has to put it there itself.
"""

import os
from typing import Final

from flightmode.postgres.settings import SUPERUSER, PostgresConfig
from flightmode.postgres.sql.connection import fetch, local, options_of

_ANSWER_S: Final = 60.0
_DATABASES: Final = """
SELECT namesend(datname) FROM pg_database
WHERE datallowconn AND datconnlimit <> -2 AND (%s OR NOT datistemplate) ORDER BY datname
"""
"""-2: a DROP DATABASE was cut off, and nobody can connect (manual, pg_database)."""


async def databases(config: PostgresConfig, *, templates: bool = False) -> list[str]:
    """Those that can be entered.  Raises PostgresError."""
    async with local(config, within_s=_ANSWER_S) as link:
        rows = await fetch(link, _DATABASES, (templates,), within_s=_ANSWER_S)
    return [os.fsdecode(name) for (name,) in rows]


def entering(config: PostgresConfig, database: str, *, as_ours: bool = False) -> str:
    """The argument by which psql or pg_dump gets there as the superuser, whatever is in the name.

    `as_ours`: as on our own connections, without the user's settings and event triggers.
    """
    words = {"host": str(config.socket_dir), "port": str(config.port), "user": SUPERUSER}
    words["dbname"] = database
    if as_ours:
        words["options"] = options_of(config)
    return "--dbname=" + " ".join(f"{key}='{_escaped(value)}'" for key, value in words.items())


def _escaped(value: str) -> str:
    """Manual, 34.1.1.1."""
    return value.replace("\\", "\\\\").replace("'", "\\'")
