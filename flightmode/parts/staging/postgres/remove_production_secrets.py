"""Removes production's passwords, and its ways to other servers, from a staging copy.

Names are looked up on the server, because they may not be valid text.
"""

from typing import Final

from flightmode.parts.staging.postgres.settings import is_safe_to_keep
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.connection import fetch_rows, local_connection
from flightmode.postgres.sql.non_utf8_names import build_dbname_argument
from flightmode.postgres.system.run_program import run_as_postgres

_HARMLESS_OPTION: Final = (
    "^(host|port|dbname|sslmode|schema_name|table_name|extensions|updatable|fetch_size|batch_size"
    "|use_remote_estimate)=[^=@]*$"
)
"""Each wrapper has its own names for secrets, so only the options without one can be listed."""
_OPTIONS: Final = "".join(
    f"UPDATE {catalog} SET {column} = nullif("
    f"ARRAY(SELECT one FROM unnest({column}) AS one WHERE one ~ '{_HARMLESS_OPTION}'), '{{}}');\n"
    for catalog, column in (
        ("pg_foreign_data_wrapper", "fdwoptions"),
        ("pg_foreign_server", "srvoptions"),
        ("pg_foreign_table", "ftoptions"),
    )
)
NO_PREPARED: Final = r"""
SELECT format('ROLLBACK PREPARED %L', gid) FROM pg_prepared_xacts
WHERE database = current_database() \gexec
"""
"""A prepared transaction would keep its locks, and could commit real rows after the scrub."""
_OF_DATABASE: Final = f"""
DO $$ DECLARE one record; BEGIN
  FOR one IN SELECT s.subname FROM pg_subscription AS s JOIN pg_database AS d ON d.oid = s.subdbid
    WHERE d.datname = current_database()
  LOOP
    EXECUTE format('ALTER SUBSCRIPTION %I DISABLE', one.subname);
    EXECUTE format('ALTER SUBSCRIPTION %I SET (slot_name = NONE)', one.subname);
    EXECUTE format('DROP SUBSCRIPTION %I', one.subname);
  END LOOP;
  FOR one IN SELECT srvname, usename FROM pg_user_mappings LOOP
    EXECUTE format('DROP USER MAPPING FOR %I SERVER %I', one.usename, one.srvname);
  END LOOP;
END $$;
{_OPTIONS}
DELETE FROM pg_statistic WHERE starelid IN (
  SELECT oid FROM pg_class WHERE relnamespace = 'pg_catalog'::regnamespace
  AND (relisshared OR relname = 'pg_user_mapping' OR starts_with(relname, 'pg_foreign_')));
"""
"""The statistics of a catalog hold samples of its passwords."""
OLD_ROWS: Final = (
    "VACUUM FULL pg_user_mapping, pg_foreign_data_wrapper, pg_foreign_server, pg_foreign_table, pg_statistic;"
)
"""Erases the old row versions in the catalogs of one database."""
OLD_SHARED_ROWS: Final = "VACUUM FULL pg_authid, pg_subscription, pg_db_role_setting"

_NO_PASSWORDS: Final = "UPDATE pg_authid SET rolpassword = NULL WHERE rolpassword IS NOT NULL"
_IN_FILES: Final = """
SELECT lower(f.name), f.setting, s.vartype FROM pg_file_settings AS f
LEFT JOIN pg_settings AS s ON lower(s.name) = lower(f.name) WHERE f.name IS NOT NULL ORDER BY seqno
"""
_OF_ROLES: Final = """
SELECT setdatabase, setrole, option_name, option_value, vartype
FROM pg_db_role_setting CROSS JOIN pg_options_to_table(setconfig)
LEFT JOIN pg_settings ON lower(name) = lower(option_name)
"""
_KEEP: Final = """
UPDATE pg_db_role_setting SET setconfig = ARRAY(
  SELECT one FROM unnest(setconfig) AS one WHERE split_part(one, '=', 1) = ANY (%s::text[]))
WHERE setdatabase = %s AND setrole = %s
"""
_NO_EMPTY: Final = "DELETE FROM pg_db_role_setting WHERE cardinality(setconfig) = 0"


async def run_psql_script(config: PostgresConfig, database: str, script: str) -> str:
    """Run a psql script, shielded from the user's settings.  Raises PostgresCommandFailed."""
    psql = (str(config.bin_dir / "psql"), "-XqAt", "-vON_ERROR_STOP=1", "-f-")
    # A conversion to the owner's client_encoding could change a text that the server has quoted.
    script = f"SET client_encoding = SQL_ASCII; {script}"
    return await run_as_postgres(config, (*psql, build_dbname_argument(config, database, as_ours=True)), given=script)


async def remove_database_secrets(config: PostgresConfig, database: str) -> None:
    """Remove one database's subscriptions, user mappings and secret options."""
    await run_psql_script(config, database, _OF_DATABASE)


async def read_safe_settings(config: PostgresConfig) -> tuple[dict[str, str], set[str]]:
    """Return the configured settings that a copy keeps, and the names of lost custom settings."""
    async with local_connection(config, within_s=60.0) as link:
        rows = await fetch_rows(link, _IN_FILES, within_s=None)
    last = {name: (value, kind) for name, value, kind in rows}
    kept = {name: value for name, (value, kind) in last.items() if is_safe_to_keep(name, value, kind)}
    return kept, {name for name in last if name not in kept and "." in name}


async def remove_global_secrets(config: PostgresConfig) -> set[str]:
    """Remove all passwords, and the settings of roles and databases that may be secret.

    Returns the names of the removed settings.
    """
    kept, removed = dict[tuple[int, int], list[str]](), set[str]()
    async with local_connection(config, within_s=60.0) as link:
        await fetch_rows(link, _NO_PASSWORDS, within_s=None)
        for database, role, name, value, kind in await fetch_rows(link, _OF_ROLES, within_s=None):
            names = kept.setdefault((database, role), [])
            if is_safe_to_keep(name, value, kind):
                names.append(name)
            else:
                removed.add(name)
        for whose, names in kept.items():
            await fetch_rows(link, _KEEP, (names, *whose), within_s=None)
        await fetch_rows(link, _NO_EMPTY, within_s=None)
    return removed
