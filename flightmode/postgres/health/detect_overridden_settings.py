"""Occasional checks of a running server: whether anything has overridden our settings."""

from dataclasses import dataclass
from typing import Final

from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.postgres import roles
from flightmode.postgres.conf import check_safety_settings, standby_minimums, validate
from flightmode.postgres.health import locales
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql import queries
from flightmode.postgres.sql.connection import Connection, fetch_rows

EVERY_S: Final = 30.0
_HAS_COLLATION_VERSIONS: Final = 15


@dataclass(frozen=True, slots=True)
class SettingsAudit:
    """The results of the checks.  They fill the fields of `Server`, which describes them."""

    started: str = ""
    """The start time of the postmaster that was checked."""
    lowered_commit: tuple[str, ...] = ()
    stray_settings: tuple[str, ...] = ()
    unfit_locales: tuple[str, ...] = ()
    oldest_wal: Lsn = NOWHERE
    in_files: tuple[str, ...] = ()
    """The errors that the server reports about its configuration files."""
    outgrown: bool = False
    roles: tuple[tuple[str, str | None], ...] = ()
    """Those of our roles that have the rights they need, each with its password verifier."""


async def audit_settings(
    connection: Connection, config: PostgresConfig, started: str, within_s: float
) -> SettingsAudit:
    """Run all checks, with `within_s` for each query.  Raises PostgresError."""
    await roles.restore_superuser_login(connection, within_s)
    lowered = await fetch_rows(connection, queries.LOWERED_COMMIT, within_s=within_s)
    names = list(check_safety_settings.NAMES)
    rows = await fetch_rows(connection, queries.EFFECTIVE, (names,), within_s=within_s)
    in_files = await query_conf_file_errors(connection, within_s)
    await fetch_rows(connection, queries.FORGET_SLOTS, within_s=within_s)
    oldest = await fetch_rows(connection, queries.OLDEST_WAL, within_s=within_s)
    return SettingsAudit(
        started=started,
        lowered_commit=tuple(str(row[0]) for row in lowered),
        stray_settings=check_safety_settings.find_unsafe_settings(config, {str(row[0]): str(row[1]) for row in rows}),
        unfit_locales=await _find_locale_problems(connection, config, within_s),
        oldest_wal=NOWHERE if oldest[0][0] is None else Lsn.parse(oldest[0][0]),
        in_files=in_files,
        outgrown=await standby_minimums.is_paused_by_low_setting(config, connection, within_s),
        roles=tuple(await fetch_rows(connection, queries.FIT_ROLES, within_s=within_s)),
    )


async def _find_locale_problems(connection: Connection, config: PostgresConfig, within_s: float) -> tuple[str, ...]:
    needed = await fetch_rows(connection, queries.LOCALES, within_s=within_s)
    unfit = locales.describe_missing_locales((str(a), str(b), str(c)) for a, b, c in needed)
    if config.pg_major >= _HAS_COLLATION_VERSIONS:
        others = await fetch_rows(connection, queries.SORTED_OTHERWISE, within_s=within_s)
        unfit += locales.describe_changed_collations((str(a), str(b), str(c)) for a, b, c in others)
    return unfit


async def query_conf_file_errors(connection: Connection, within_s: float) -> tuple[str, ...]:
    """Return the server's errors about its configuration files.  Raises PostgresError."""
    rows = await fetch_rows(connection, queries.FILE_ERRORS, within_s=within_s)
    # The order matters: reading pg_file_settings makes this session set `pending_restart`.
    waiting = await fetch_rows(connection, queries.WAITING, within_s=within_s) if rows else ()
    return validate.format_file_errors(rows, (row[0] for row in waiting))
