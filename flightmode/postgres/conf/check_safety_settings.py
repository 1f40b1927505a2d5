"""Checks that the settings that safety depends on are in force.  Pure.

They are in flightmode.conf, but ALTER SYSTEM can override them until the next start.
"""

from collections.abc import Callable, Mapping
from typing import Final

from flightmode.postgres.settings import HBA, IDENT, SLOT_KEEP_LEAST_MB, PostgresConfig

_OFF: Final = "off".__eq__
_ON: Final = "on".__eq__

_AS_WANTED: Final[Mapping[str, Callable[[str], bool]]] = {
    "fsync": _ON,
    "full_page_writes": _ON,
    # pg_rewind needs this or checksums, which an adopted directory may lack.
    "wal_log_hints": _ON,
    "wal_level": lambda value: value in ("replica", "logical"),
    "hot_standby": _ON,
    # After a crash the agent decides which node continues.
    "restart_after_crash": _OFF,
    # After a failed fsync the kernel drops the dirty pages, so a retry would falsely succeed.
    "data_sync_retry": _OFF,
    "zero_damaged_pages": _OFF,
    "ignore_checksum_failure": _OFF,
    "recovery_min_apply_delay": "0".__eq__,
    "recovery_target_timeline": "latest".__eq__,
    # Without a limit a standby that is away fills the primary's disk (S9).
    "max_slot_wal_keep_size": lambda value: int(value) >= SLOT_KEEP_LEAST_MB,
}

NAMES: Final = (*_AS_WANTED, "hba_file", "ident_file")


def find_unsafe_settings(config: PostgresConfig, effective: Mapping[str, str]) -> tuple[str, ...]:
    """Return `name = value` for each setting whose current value is unsafe.

    `effective` has the values of `NAMES` from pg_settings, without those that this version lacks.
    """
    # Another pg_hba.conf would admit clients when they must stay out (S8).
    files = {"hba_file": str(config.data_dir / HBA), "ident_file": str(config.data_dir / IDENT)}
    wanted = {**_AS_WANTED, **{name: path.__eq__ for name, path in files.items()}}
    return tuple(f"{name} = {value}" for name, value in effective.items() if not wanted[name](value))
