"""Keeps a machine with other collations from becoming a database node unnoticed.

A standby copies indexes as they are, and may be promoted at any time.  Each supported release of an
operating system has its own version of glibc, so that version also stands for the version of ICU.
"""

from collections.abc import Mapping
from typing import Final

from flightmode.config import Config
from flightmode.errors import DatabaseNotMade, HostUnfit
from flightmode.model.text.printable import escape_unprintable
from flightmode.operations.clients.psql import SuperuserPsql
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.postgres.health.collation_dependent_indexes import FOLD_CASE, USE_SYSTEM_COLLATION, format_index_names
from flightmode.provision.checks.postgres_package_check import DATABASES
from flightmode.remote.port import RemoteHost

LIBC_VERSION: Final = "getconf GNU_LIBC_VERSION"
DEPENDENT_INDEXES: Final = f"""
SELECT coalesce(json_agg(name ORDER BY name), '[]') FROM (({FOLD_CASE}) UNION ({USE_SYSTEM_COLLATION})) AS one(name)
"""
_PAGE: Final = "docs/how-to/debian-13.md"


async def check_collations(
    config: Config, primary: str, name: str, remotes: Mapping[str, RemoteHost], report: Report, *, reindex_later: bool
) -> None:
    """Raise HostUnfit if the primary's indexes may miss rows on the new machine `name`.

    With `reindex_later`, it only says so.  Raises HostUnreachable.
    """
    old_libc = await _read_libc_version(primary, remotes[primary])
    new_libc = await _read_libc_version(name, remotes[name])
    if old_libc == new_libc:
        return
    try:
        indexes = await _list_dependent_indexes(SuperuserPsql(config, primary, remotes[primary]))
    except DatabaseNotMade as failure:
        risk = f"it is unknown which indexes may miss rows there: {escape_unprintable(failure.message)}"
        databases = "each database"
    else:
        if not indexes:
            return
        risk = f"these indexes may miss rows there: {format_index_names(indexes)}"
        databases = escape_unprintable(", ".join(indexes))
    text = (
        f"{name} has {new_libc}, and the primary {primary} has {old_libc}, so {risk}.\n"
        f"  As soon as a machine with {new_libc} is the primary, run `REINDEX DATABASE CONCURRENTLY name;` and "
        f"`ALTER DATABASE name REFRESH COLLATION VERSION;` in {databases}. See {_PAGE}"
    )
    if not reindex_later:
        choice = f"To go ahead, add --reindex-later. Or use a machine with the operating system of {primary}"
        raise HostUnfit(f"{text}.\n  {choice}", hint="flightmode explain FM678", changed_nothing=True)
    report(Caution(text))


async def _read_libc_version(name: str, remote: RemoteHost) -> str:
    ran = await remote.run(LIBC_VERSION)
    return escape_unprintable(ran.out.strip()) if ran.status == 0 else f"an unknown C library ({name})"


async def _list_dependent_indexes(server: SuperuserPsql) -> dict[str, list[str]]:
    """Return their names by database, without the databases that have none."""
    indexes = dict[str, list[str]]()
    for database in await server.query_json("databases", DATABASES):
        if names := await server.query_json("indexes", DEPENDENT_INDEXES, database):
            indexes[database] = names
    return indexes
