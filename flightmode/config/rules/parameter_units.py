"""Checks the values of PostgreSQL settings that are an amount of memory or of time.

Sources: `pg_settings.unit` of PostgreSQL 14 to 19; its manual, "Parameter Names and Values".
"""

import re
from typing import Final

_MEMORY: Final = frozenset(
    [
        "autovacuum_work_mem",
        "backend_flush_after",
        "bgwriter_flush_after",
        "checkpoint_flush_after",
        "effective_cache_size",
        "gin_pending_list_limit",
        "huge_page_size",
        "log_parameter_max_length",
        "log_parameter_max_length_on_error",
        "log_rotation_size",
        "log_temp_files",
        "logical_decoding_work_mem",
        "maintenance_work_mem",
        "max_stack_depth",
        "max_wal_size",
        "min_dynamic_shared_memory",
        "min_parallel_index_scan_size",
        "min_parallel_table_scan_size",
        "min_wal_size",
        "shared_buffers",
        "temp_buffers",
        "temp_file_limit",
        "track_activity_query_size",
        "wal_buffers",
        "wal_decode_buffer_size",
        "wal_keep_size",
        "wal_skip_threshold",
        "wal_writer_flush_after",
        "work_mem",
    ]
)
_TIME: Final = frozenset(
    [
        "archive_timeout",
        "authentication_timeout",
        "autovacuum_naptime",
        "autovacuum_vacuum_cost_delay",
        "bgwriter_delay",
        "checkpoint_timeout",
        "checkpoint_warning",
        "client_connection_check_interval",
        "deadlock_timeout",
        "idle_in_transaction_session_timeout",
        "idle_session_timeout",
        "io_worker_idle_timeout",
        "io_worker_launch_interval",
        "lock_timeout",
        "log_autoanalyze_min_duration",
        "log_autovacuum_min_duration",
        "log_min_duration_sample",
        "log_min_duration_statement",
        "log_rotation_age",
        "log_startup_progress_interval",
        "max_standby_archive_delay",
        "max_standby_streaming_delay",
        "old_snapshot_threshold",
        "password_expiration_warning_threshold",
        "statement_timeout",
        "transaction_timeout",
        "vacuum_cost_delay",
        "wal_writer_delay",
    ]
)
_UNITS: Final = {
    "memory": (_MEMORY, ("B", "kB", "MB", "GB", "TB")),
    "time": (_TIME, ("us", "ms", "s", "min", "h", "d")),
}
_NUMBER: Final = r"\s*[-+]?(0x[0-9a-fA-F]+|[0-9]*\.?[0-9]+([eE][-+]?[0-9]+)?|[0-9]+\.)\s*"


def unit_value_problem(name: str, value: object) -> str | None:
    """Return why PostgreSQL can't parse `value` as an amount of memory or time.

    Returns None if it can, or if the setting `name` is not such an amount.
    """
    for names, units in _UNITS.values():
        if name.lower() in names and isinstance(value, str):
            readable = re.fullmatch(f"{_NUMBER}({'|'.join(units)})?\\s*", value)
            return None if readable else f"not a number with one of the units {', '.join(units)}"
    return None


def parse_kilobytes(value: object) -> int:
    """Parse a setting such as `work_mem`, whose plain numbers are kB.  Returns 0 if it is no amount."""
    _, units = _UNITS["memory"]
    found = re.fullmatch(f"{_NUMBER}(?P<unit>{'|'.join(units)})?\\s*", str(value))
    if found is None:
        return 0
    number = int(found[1], 16) if found[1].startswith("0x") else float(found[1])
    return int(min(number, 1 << 41) * (1 << 10 * units.index(found["unit"] or "kB"))) >> 10
