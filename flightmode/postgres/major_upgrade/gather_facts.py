"""Looks at the running old server and at the new programs, before a major upgrade."""

import re
import shutil
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, LiteralString

from flightmode.errors import PostgresCommandFailed
from flightmode.path_exists import path_exists
from flightmode.postgres.conf import dry_run
from flightmode.postgres.datadir import swap_in_restored_dir
from flightmode.postgres.major_upgrade import find_untrusted_code as untrusted_code
from flightmode.postgres.major_upgrade.obstacles import MajorUpgradeFacts
from flightmode.postgres.major_upgrade.rebuild_text_search_indexes import find_affected_constraints, list_marked_indexes
from flightmode.postgres.major_upgrade.workspace import MajorUpgradeNotes
from flightmode.postgres.settings import PostgresConfig, member_slot_name
from flightmode.postgres.sql import non_utf8_names
from flightmode.postgres.sql.connection import Connection, fetch_rows, local_connection
from flightmode.postgres.sql.function_owners_query import EXPOSED
from flightmode.postgres.sql.lock_timeout_session import open_short_session
from flightmode.postgres.system import durable_file_operations
from flightmode.postgres.system.run_program import run_as_postgres
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread
from flightmode.postgres.wal import position_and_retention_slot, user_archive_command

_ANSWER_S: Final = 60.0
PATIENT: Final = "SET lock_timeout = '5s'; SET statement_timeout = 0"

_OF_CLUSTER: Final[dict[str, LiteralString]] = {
    "install_user": "SELECT rolname FROM pg_authid WHERE oid = 10 AND rolname <> 'postgres'",
    "tablespace": "SELECT spcname FROM pg_tablespace WHERE oid >= 16384 ORDER BY 1",
    "prepared_transaction": "SELECT gid FROM pg_prepared_xacts ORDER BY 1",
    "subscription": "SELECT subname FROM pg_subscription ORDER BY 1",
    "closed_database": """
        SELECT datname FROM pg_database
        WHERE datname <> 'template0' AND (NOT datallowconn OR datconnlimit IN (-2, 0))
        ORDER BY 1""",
    "idle_slot": """
        SELECT slot_name FROM pg_replication_slots
        WHERE slot_type = 'logical' AND NOT active AND NOT pg_is_in_recovery() ORDER BY 1""",
}
_SLOTS: Final = """
SELECT slot_name::text, plugin::text FROM pg_replication_slots WHERE NOT temporary ORDER BY 1
"""
_PRELOADED: Final = """
SELECT btrim(one, ' "') FROM pg_settings, unnest(string_to_array(setting, ',')) AS one
WHERE name IN ('shared_preload_libraries', 'session_preload_libraries')
"""
_EXTENSIONS: Final = "SELECT extname FROM pg_extension"
_LIBRARIES: Final = """
SELECT DISTINCT probin FROM pg_proc WHERE oid >= 16384 AND probin IS NOT NULL AND NOT EXISTS (
  SELECT FROM pg_depend WHERE classid = 'pg_proc'::regclass AND objid = oid AND deptype = 'e')
"""
_COLUMNS: Final = """
WITH RECURSIVE unfit(oid) AS (
  SELECT oid FROM pg_type WHERE typnamespace = 'pg_catalog'::regnamespace AND (
    typname IN ('regcollation', 'regconfig', 'regdictionary', 'regnamespace', 'regoper',
      'regoperator', 'regproc', 'regprocedure')
    OR typname = 'aclitem' AND current_setting('server_version_num')::int < 160000)
  UNION SELECT t.oid FROM pg_type AS t, unfit WHERE unfit.oid IN (t.typbasetype, t.typelem))
SELECT current_database() || '.' || c.oid::regclass || '.' || attname
  || ' (' || atttypid::regtype || ')'
FROM pg_attribute JOIN pg_class AS c ON c.oid = attrelid
WHERE atttypid IN (SELECT oid FROM unfit) AND c.oid >= 16384 AND relkind IN ('r', 'm')
  AND relpersistence <> 't' AND NOT attisdropped ORDER BY 1
"""
"""The reg* types hold OIDs that pg_upgrade changes.  `aclitem` has another format from 16 on."""
SUPERUSER_TABLES: Final = f"""{EXPOSED}
SELECT current_database() || '.' || relation::regclass FROM exposed ORDER BY 1
"""
_CATALOG_BYTES: Final = """
SELECT sum(pg_total_relation_size(oid))::bigint FROM pg_class
WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind = 'r' AND relname <> 'pg_largeobject'
"""
_TEMPLATE: Final = """
SELECT pg_encoding_to_char(encoding), to_jsonb(d), current_setting('data_checksums')::bool,
  pg_size_bytes(current_setting('wal_segment_size')) >> 20,
  (SELECT system_identifier::text FROM pg_control_system())
FROM pg_database AS d WHERE datname = 'template0'
"""
_SETTINGS: Final = """
SELECT name, setting FROM pg_settings WHERE name IN ('shared_preload_libraries', 'max_connections',
  'max_worker_processes', 'max_wal_senders', 'max_prepared_transactions',
  'max_locks_per_transaction', 'wal_level', 'max_replication_slots')
  AND (name, source) <> ('max_locks_per_transaction', 'default')
"""
"""From 17 on, `pg_upgrade --check` wants room for the old server's logical slots.  19 needs its own, higher default
for the same number of locks."""


async def read_programs_version(config: PostgresConfig) -> tuple[int, int] | None:
    """Return the version of these programs, or None if they are missing."""
    try:
        said = await run_as_postgres(config, (str(config.bin_dir / "pg_upgrade"), "--version"))
    except PostgresCommandFailed:
        return None
    found = re.search(r"\(PostgreSQL\) (\d+)(?:\.(\d+))?", said)
    return None if found is None else (int(found[1]), int(found[2] or 0))


async def gather_upgrade_facts(old: PostgresConfig, new: PostgresConfig) -> MajorUpgradeFacts:
    """Collect what could prevent the upgrade.  Raises PostgresError."""
    async with local_connection(old) as link:
        found: dict[str, Any] = {key: await _query_names(link, ask) for key, ask in _OF_CLUSTER.items()}
        slots = dict(await fetch_rows(link, _SLOTS, within_s=_ANSWER_S))
        libraries = {*await _query_names(link, _PRELOADED), *filter(None, slots.values())}
    extensions, columns, size = set[str](), list[str](), 0
    constraints = list[str]()
    for database in await non_utf8_names.list_databases(old, templates=True):
        async with open_short_session(old, database) as link:
            await fetch_rows(link, PATIENT, within_s=_ANSWER_S)
            extensions.update(await _query_names(link, _EXTENSIONS))
            libraries.update(await _query_names(link, _LIBRARIES))
            columns += await _query_names(link, _COLUMNS)
            constraints += await find_affected_constraints(link, new.pg_major)
            size += (await fetch_rows(link, _CATALOG_BYTES, within_s=_ANSWER_S))[0][0]
    found |= await find_untrusted_code(old)
    where = await run_as_postgres(new, (str(new.bin_dir / "pg_config"), "--sharedir", "--pkglibdir"))
    share, lib = map(Path, where.splitlines())
    members = (old.name, *(peer.name for peer in old.peers))
    ours = {position_and_retention_slot.HOLD, user_archive_command.SLOT, *map(member_slot_name, members)}
    is_logical = dict(old.parameters).get("wal_level") == "logical"
    return MajorUpgradeFacts(
        new.pg_major,
        (await run_in_thread(shutil.disk_usage, old.data_dir)).free,
        size,
        fixed_directory=await run_in_thread(_find_rename_obstacles, old.data_dir),
        linked_wal=tuple(str(x.resolve()) for x in (old.data_dir / "pg_wal",) if x.is_symlink()),
        physical_slot=tuple(name for name, plugin in slots.items() if not (plugin or name in ours)),
        user_archive=await user_archive_command.find_archive_backlog(old),
        wal_level=tuple(name for name, plugin in slots.items() if plugin and not is_logical),
        column_type=tuple(columns),
        search_constraint=tuple(constraints),
        marked_index=tuple(await list_marked_indexes(old)),
        extension=tuple(x for x in sorted(extensions) if not path_exists(share / "extension" / f"{x}.control")),
        library=tuple(x for x in sorted(libraries) if not _has_library(lib, x)),
        setting=await _find_rejected_settings(new),
        **found,
    )


async def find_untrusted_code(old: PostgresConfig) -> dict[str, tuple[str, ...]]:
    """Return the fields of `MajorUpgradeFacts` that name code which a superuser would run."""
    tables, domains, calls, indirect = list[str](), list[str](), list[str](), list[str]()
    for database in await non_utf8_names.list_databases(old, templates=True):
        async with open_short_session(old, database) as link:
            await fetch_rows(link, PATIENT, within_s=_ANSWER_S)
            tables += await _query_names(link, SUPERUSER_TABLES)
            domains += await untrusted_code.find_unsafe_domains(link)
            calls += await untrusted_code.find_constant_calls(link)
            indirect += await untrusted_code.find_indirect_calls(link)
    return {
        "superuser_table": (*tables,),
        "domain_check": (*domains,),
        "constant_call": (*calls,),
        "indirect_call": (*indirect,),
    }


async def may_keep_statistics(old: PostgresConfig) -> bool:
    """Whether pg_upgrade can plan with the statistics without running an ordinary role's code."""
    for database in await non_utf8_names.list_databases(old, templates=True):
        async with open_short_session(old, database) as link:
            await fetch_rows(link, PATIENT, within_s=_ANSWER_S)
            if await untrusted_code.has_untrusted_estimators(link):
                return False
    return True


async def _query_names(link: Connection, query: LiteralString) -> tuple[str, ...]:
    return tuple(str(name) for (name,) in await fetch_rows(link, query, within_s=_ANSWER_S))


def _has_library(lib: Path, name: str) -> bool:
    path = lib / name.removeprefix("$libdir/")
    return path.is_file() or Path(f"{path}.so").is_file()


def _find_rename_obstacles(data_dir: Path) -> tuple[str, ...]:
    if (why := durable_file_operations.find_rename_obstacle(data_dir)) is not None:
        return (f"{data_dir} {why}",)
    if not swap_in_restored_dir.can_swap_atomically(data_dir.parent):
        return (f"the file system of {data_dir} can't exchange two directories atomically",)
    return ()


async def _find_rejected_settings(new: PostgresConfig) -> tuple[str, ...]:
    """Have the new programs read the old configuration files.  That touches no data."""
    argv = (str(new.bin_dir / "postgres"), "-C", "port", "-D", str(new.data_dir))
    try:
        await run_as_postgres(new, (*argv, *dry_run.HEARD))
    except PostgresCommandFailed as failure:
        return dry_run.told(failure.message) or (failure.message,)
    return ()


async def record_old_server_options(old: PostgresConfig, notes: MajorUpgradeNotes) -> MajorUpgradeNotes:
    """Note what the new cluster must have in common with the old.  Raises PostgresError."""
    async with local_connection(old) as link:
        (row,) = await fetch_rows(link, _TEMPLATE, within_s=_ANSWER_S)
        wanted = await fetch_rows(link, _SETTINGS, within_s=_ANSWER_S)
    encoding, template, checksums, segment_mb, identifier = row
    options = [f"--encoding={encoding}", f"--wal-segsize={segment_mb}", *initdb_locale_options(template)]
    if checksums:
        options.append("--data-checksums")
    elif notes.progress.new_major >= 18:
        options.append("--no-data-checksums")
    progress = replace(notes.progress, old_identifier=identifier)
    return MajorUpgradeNotes(progress, tuple(options), tuple(wanted))


def initdb_locale_options(database: dict[str, Any]) -> list[str]:
    """Return initdb's options for the locale in a row of pg_database.  Pure."""
    options = [f"--lc-collate={database['datcollate']}", f"--lc-ctype={database['datctype']}"]
    provider = {"i": "icu", "b": "builtin"}.get(database["datlocprovider"])
    if provider is not None:
        locale = database.get("datlocale") or database["daticulocale"]
        options += [f"--locale-provider={provider}", f"--{provider}-locale={locale}"]
    return options
