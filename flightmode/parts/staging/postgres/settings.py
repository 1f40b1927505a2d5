"""Decides which of production's settings a staging copy keeps, and renders its own.  Pure."""

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from flightmode.postgres.settings import SUPERUSER, quote_conf_value

_HARMLESS_TEXTS: Final = frozenset(
    {
        "client_encoding",
        "datestyle",
        "default_table_access_method",
        "default_tablespace",
        "default_text_search_config",
        "dynamic_library_path",
        "extension_control_path",
        "lc_messages",
        "lc_monetary",
        "lc_numeric",
        "lc_time",
        "local_preload_libraries",
        "log_line_prefix",
        "role",
        "search_path",
        "session_preload_libraries",
        "shared_preload_libraries",
        "temp_tablespaces",
        "timezone",
        "timezone_abbreviations",
    }
)
_SWITCH_OR_SMALL_NUMBER: Final = re.compile(r"on|off|true|false|\d{1,3}(\.\d{1,3})?")

LOCAL_RULE: Final = f"local all {SUPERUSER} peer map=flightmode"


def is_safe_to_keep(name: str, value: str, kind: str | None) -> bool:
    """Whether a setting can't hold a secret.  Any text can, unless it is known not to.

    `kind` is `pg_settings.vartype`, or None for a setting that the server doesn't know.
    """
    if name.lower() == "vacuum_defer_cleanup_age":
        # It would keep the rows that the scrub file has replaced.
        return False
    if name.lower() in _HARMLESS_TEXTS:
        return True
    if kind is None:
        return _SWITCH_OR_SMALL_NUMBER.fullmatch(value) is not None
    return kind != "string"


def local_only_settings(home: Path, port: int) -> dict[str, str]:
    """Return the settings of a copy that only its own user and root can reach."""
    return {
        "listen_addresses": "",
        "port": str(port),
        "unix_socket_directories": str(home),
        # `home` has mode 0700.  Root's command can enter it, but writes only as PostgreSQL's user.
        "unix_socket_permissions": "0777",
        "ssl": "off",
        "cluster_name": "staging",
        "archive_mode": "off",
        "archive_timeout": "0",
        "max_wal_senders": "0",
        "wal_keep_size": "0",
        "max_wal_size": "256MB",
        "restart_after_crash": "on",
        "logging_collector": "off",
        "shared_buffers": "64MB",
        # The production server holds all huge pages.
        "huge_pages": "off",
        "min_dynamic_shared_memory": "0",
        # Otherwise it would run production's subscriptions, and its extensions' schedulers.
        # Debian 12's pg_cron ignores `cron.launch_active_jobs`.
        "max_worker_processes": "0",
        "max_logical_replication_workers": "0",
        "cron.launch_active_jobs": "off",
    }


def client_access_settings(home: Path, host: str, port: int) -> dict[str, str]:
    """Return the settings of a copy that accepts clients over TLS."""
    return local_only_settings(home, port) | {
        "listen_addresses": host,
        "unix_socket_permissions": "0700",
        "ssl": "on",
        "ssl_cert_file": str(home / "server.crt"),
        "ssl_key_file": str(home / "server.key"),
    }


def render_postgresql_conf(settings: Mapping[str, str]) -> str:
    """Render postgresql.conf."""
    return "".join(f"{name} = {quote_conf_value(value)}\n" for name, value in settings.items())


def derive_hba_rules(hba: Sequence[str]) -> list[str]:
    """Derive the copy's access rules: the cluster's clients, but always with TLS and a password."""
    found = []
    for line in hba:
        kind, _, rest = line.partition(" ")
        who, _, method = rest.rpartition(" ")
        if kind != "local":
            how = "reject" if method == "reject" else "scram-sha-256"
            found.append(f"{'host' if method == 'reject' else 'hostssl'} {who} {how}")
    return found
