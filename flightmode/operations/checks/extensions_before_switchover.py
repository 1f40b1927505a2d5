"""Keeps a command from switching over to a node on which the databases' extensions don't work.

It asks PostgreSQL itself, because the nodes' own findings may be older than a package's update.
"""

from collections.abc import Mapping
from typing import Final

from flightmode.config import Config
from flightmode.errors import DatabaseNotMade, RequestRefused
from flightmode.model.monitoring.status import Status
from flightmode.operations.clients.psql import SuperuserPsql
from flightmode.provision.checks.postgres_package_check import DATABASES
from flightmode.remote.port import RemoteHost

UNLOADABLE: Final = """
DO $$ DECLARE one record; failed text[] = '{}'; said text[] = '{}'; BEGIN
  FOR one IN SELECT p.oid, probin FROM pg_proc AS p JOIN pg_language AS l ON l.oid = prolang
    WHERE lanname = 'c' AND p.oid >= 16384 ORDER BY p.oid
  LOOP
    CONTINUE WHEN one.probin = ANY (failed);
    BEGIN
      PERFORM fmgr_c_validator(one.oid);
    EXCEPTION WHEN OTHERS THEN
      failed = failed || one.probin; said = said || SQLERRM;
    END;
  END LOOP;
  PERFORM set_config('flightmode.unloadable', to_json(said)::text, false);
END $$;
SELECT current_setting('flightmode.unloadable')
"""
"""The first error of each library.  The validator loads it, and looks the function up in it."""


def primary_and_standbys(status: Status, primary: str) -> list[str]:
    """Return the primary, and the nodes that could take over."""
    others = (node for node in status.nodes if node.name != primary)
    return [primary, *(node.name for node in others if node.heard and node.streaming)]


async def check_standby_extensions(config: Config, primary: str, remotes: Mapping[str, RemoteHost]) -> None:
    """Raise RequestRefused if a standby can't load a function that the primary can.

    `remotes` are the primary and its standbys.  Raises HostUnreachable.
    """
    servers = {name: SuperuserPsql(config, name, remote) for name, remote in remotes.items()}
    there = servers.pop(primary)
    errors = {name: await _find_load_errors(standby) for name, standby in servers.items()}
    also_there = await _find_load_errors(there) if any(errors.values()) else set()
    for name, found in errors.items():
        if new := sorted(found - also_there):
            raise RequestRefused(
                f"{primary} stays the primary, because queries would fail on {name}: {new[0]}. "
                "Fix that, and run the command again",
                hint="flightmode explain FM670",
            )


async def _find_load_errors(server: SuperuserPsql) -> set[str]:
    """Return what fails on this node.  A query that fails counts too."""
    found = set[str]()

    async def read(query: str, database: str) -> list[str]:
        try:
            return list(await server.query_json("functions", query, database))
        except DatabaseNotMade as failure:
            found.add(f"{failure.message.partition(': ')[2]} (database {database})")
            return []

    for database in await read(DATABASES, "postgres"):
        found.update([f"{each} (database {database})" for each in await read(UNLOADABLE, database)])
    return found
