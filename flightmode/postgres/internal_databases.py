"""Creates and opens Flightmode's own databases, those of the jobs and of the drills.

The superuser reads and writes tables there, so no other role may have put code into them.  A role
with `createdb` could take such a name first.
"""

from typing import Final

from psycopg import sql

from flightmode.errors import ServerRefusedConnection
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.connection import Connection, fetch_rows, local_connection, open_local

_ANSWER_S: Final = 60.0
_EXISTS: Final = "SELECT 1 FROM pg_database WHERE datname = %s"
_CREATE: Final = "CREATE DATABASE {} TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'"
_OTHER_OWNER: Final = """
SELECT rolname FROM pg_roles WHERE NOT rolsuper AND oid IN (
  SELECT datdba FROM pg_database WHERE datname = current_database()
  UNION ALL SELECT nspowner FROM pg_namespace WHERE nspname = 'flightmode'
  UNION ALL SELECT relowner FROM pg_class WHERE relnamespace = to_regnamespace('flightmode'))
"""
"""The schema and its tables count too: a new owner of the database does not get those."""


async def create_own_database(config: PostgresConfig, name: str) -> None:
    """Create the database, unless it exists.  Raises like `open_own_database`."""
    async with local_connection(config) as home:
        if not await fetch_rows(home, _EXISTS, (name,), within_s=_ANSWER_S):
            await fetch_rows(home, sql.SQL(_CREATE).format(sql.Identifier(name)), within_s=_ANSWER_S)
    await (await open_own_database(config, name)).close()


async def open_own_database(config: PostgresConfig, name: str) -> Connection:
    """Connect as the superuser.  Raises PostgresError, also if another role has made it."""
    link = await open_local(config, database=name)
    try:
        if owners := await fetch_rows(link, _OTHER_OWNER, within_s=_ANSWER_S):
            raise ServerRefusedConnection(
                f"Flightmode needs the name {name} for a database of its own, but the role "
                f"{owners[0][0]} has made one. Rename or drop it in `flightmode psql --superuser`"
            )
    except BaseException:
        await link.close()
        raise
    return link
