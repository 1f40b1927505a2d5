"""Names the objects that PostgreSQL's migration notes concern, and that no rehearsal can try.

A note is left out if it changes no stored value or object, or if pg_upgrade fails on it
in the rehearsal.  docs/how-to/upgrade-postgres.md has the summary for users.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.model.postgres.upgrade_disk_state import UpgradeWarning
from flightmode.model.text.plural import join_first_names
from flightmode.postgres.major_upgrade.compatibility_probes import PATHLESS
from flightmode.postgres.major_upgrade.gather_facts import PATIENT
from flightmode.postgres.major_upgrade.tsvector_checks import TSVECTORS
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql import non_utf8_names
from flightmode.postgres.sql.lock_timeout_session import open_short_session
from flightmode.postgres.sql.temporary_role import run_statement

_SHOWN: Final = 20
_HERE: Final = "current_database() || '.' || "
_FUNCTIONS: Final = f"""
SELECT {_HERE} p.oid::regprocedure FROM pg_proc AS p WHERE p.oid >= 16384 AND NOT EXISTS (
  SELECT FROM pg_depend WHERE classid = 'pg_proc'::regclass AND objid = p.oid AND deptype = 'e')
"""
_ROLES: Final = "SELECT rolname::text FROM pg_authid WHERE "
_ZONES: Final = """
WITH used AS MATERIALIZED (
  SELECT lower(setting) AS zone FROM pg_file_settings WHERE lower(name) = 'timezone' AND applied
  UNION SELECT lower(substr(one, 10)) FROM pg_db_role_setting, unnest(setconfig) AS one
  WHERE one ILIKE 'timezone=%')
SELECT z.name || ' (' || abbrev || ')'
FROM pg_timezone_names AS z JOIN pg_timezone_abbrevs AS a USING (abbrev)
WHERE z.utc_offset <> a.utc_offset AND lower(z.name) IN (SELECT zone FROM used)
"""


@dataclass(frozen=True, slots=True)
class _Incompatibility:
    """One incompatibility, and the query that names what it concerns."""

    major: int
    text: str
    query: str
    is_shared: bool = False
    """Every database gives the same answer."""
    changes_answers: bool = True


def _build_removed_name_check(major: int, words: str) -> _Incompatibility:
    text = f"these functions mention something that was removed or renamed ({words})"
    pattern = words.replace(", ", "|")
    return _Incompatibility(major, text, f"{_FUNCTIONS} AND prosrc ~* '\\m({pattern})\\M'")


_NOTES: Final = (
    _Incompatibility(
        16,
        "a bound cursor no longer has the name of its variable. If callers fetch by that name, "
        "assign it before OPEN in these functions",
        f"{_FUNCTIONS} AND prosrc ~* '\\mcursor\\s*(\\(|for\\M|is\\M)'",
    ),
    _Incompatibility(
        16,
        "CREATEROLE only lets a role change the roles on which it has ADMIN OPTION. Grant that "
        "to these roles where they need it",
        f"{_ROLES} rolcreaterole AND NOT rolsuper",
        is_shared=True,
    ),
    _build_removed_name_check(
        16,
        "lc_collate, lc_ctype, force_parallel_mode, vacuum_defer_cleanup_age, "
        "pg_get_wal_records_info_till_end_of_wal, pg_get_wal_stats_till_end_of_wal",
    ),
    _Incompatibility(
        17,
        "REFRESH, ANALYZE, VACUUM and REINDEX look for names only in pg_catalog. The rehearsal has "
        "tried today's rows. For all others, give these functions a search_path with "
        "ALTER FUNCTION ... SET search_path",
        f"{PATHLESS} SELECT {_HERE} function::regprocedure FROM pathless",
    ),
    _build_removed_name_check(
        17,
        "old_snapshot_threshold, pg_stat_bgwriter, blk_read_time, blk_write_time, attstattarget, "
        "stxstattarget, colliculocale, daticulocale, max_dead_tuples, num_dead_tuples, "
        "domain_default, pg_stat_slru, pg_stat_reset_slru, pgrowlocks, pg_walfile_name, "
        "pg_walfile_name_offset",
    ),
    _Incompatibility(
        18,
        "in a time that is given as text, the abbreviation of these zones now means that zone, "
        "and no longer another one. Send offsets instead",
        _ZONES,
        is_shared=True,
    ),
    _Incompatibility(
        18,
        "MD5 passwords still work, but a later version will refuse them. Set the passwords of these roles again",
        f"{_ROLES} starts_with(rolpassword, 'md5')",
        is_shared=True,
        changes_answers=False,
    ),
    _Incompatibility(
        18,
        "these deferred triggers run as the role that changed the row, and no longer as the role that commits",
        f"SELECT {_HERE} tgrelid::regclass || '.' || quote_ident(tgname) FROM pg_trigger "
        "WHERE tgdeferrable AND NOT tgisinternal",
    ),
    _build_removed_name_check(18, "pg_backend_memory_contexts"),
    _Incompatibility(
        19,
        "json_array() of a query without rows gives [] instead of NULL. Check these functions",
        rf"{_FUNCTIONS} AND prosrc ~* '\mjson_array\s*\([\s(]*(select|with|table|values)\M'",
    ),
    _Incompatibility(
        19,
        "a read-only transaction is read-only on these foreign servers too, so their functions can't write in it",
        f"SELECT {_HERE} quote_ident(srvname) FROM pg_foreign_server "
        "JOIN pg_foreign_data_wrapper AS w ON w.oid = srvfdw WHERE fdwname = 'postgres_fdw'",
    ),
    _Incompatibility(
        19,
        "the same max_locks_per_transaction has room for about half as many locks. Double your value",
        "SELECT setting FROM pg_settings WHERE name = 'max_locks_per_transaction' AND source = 'configuration file'",
        is_shared=True,
    ),
    _build_removed_name_check(
        19, "escape_string_warning, standard_conforming_strings, sync_error_count, io_workers, BufferPin, BufferContent"
    ),
)
_COLUMNS: Final = f"""
SELECT {_HERE} attrelid::regclass || '.' || quote_ident(attname)
FROM pg_attribute JOIN pg_class AS c ON c.oid = attrelid WHERE attgenerated = ''
"""
_HOLDERS: Final = """
WITH RECURSIVE holder(oid) AS (
  SELECT oid FROM pg_type WHERE oid IN ('tsvector'::regtype, 'tsquery'::regtype)
  UNION SELECT t.oid FROM holder, pg_type AS t LEFT JOIN pg_attribute ON attrelid = typrelid
  WHERE holder.oid IN (typbasetype, typelem, atttypid))
"""
_OF_EACH_VERSION: Final = (
    _Incompatibility(
        0,
        "some words may be stemmed or folded differently. The rehearsal compares the words of "
        "these columns with the text in the database",
        f"{_COLUMNS} AND relkind = 'r' AND atttypid IN {TSVECTORS}",
        changes_answers=False,
    ),
    _Incompatibility(
        0,
        "some words may be stemmed or folded differently, and the rehearsal can't compare these "
        "columns. Compute them again after the upgrade",
        f"{_HOLDERS} {_COLUMNS} AND relkind IN ('r', 'm') AND atttypid IN (TABLE holder) "
        f"AND atttypid NOT IN {TSVECTORS}",
    ),
)


async def list_warnings(old: PostgresConfig, major: int) -> list[UpgradeWarning]:
    """Return one sentence for each note that concerns this server.  Raises PostgresError."""
    notes = (*(each for each in _NOTES if old.pg_major < each.major <= major), *_OF_EACH_VERSION)
    found = {each: set[str]() for each in notes}
    for at, database in enumerate(await non_utf8_names.list_databases(old)):
        async with open_short_session(old, database) as link:
            await run_statement(link, PATIENT)
            for note in (each for each in notes if at == 0 or not each.is_shared):
                found[note].update(name for (name,) in await run_statement(link, note.query))
    return [
        UpgradeWarning(
            f"in PostgreSQL {note.major or major}, {note.text}: {join_names(sorted(names))}", note.changes_answers
        )
        for note, names in found.items()
        if names
    ]


def join_names(names: Sequence[str]) -> str:
    """List the first names, and count the rest."""
    return join_first_names(names, _SHOWN)
