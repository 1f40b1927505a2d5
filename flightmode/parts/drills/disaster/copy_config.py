"""Derives the settings of a disaster drill's copy from those of production.  Pure.

The copy gets only what is listed here.  A test fails for each setting that no list names.
"""

import re
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

import tomlkit

from flightmode.config import Config
from flightmode.config.schema import Parameter
from flightmode.errors import RequestWrong
from flightmode.model.cluster.member import NodeKind
from flightmode.parts.staging.postgres.settings import is_safe_to_keep

KEPT: Final[Mapping[str, tuple[str, ...]]] = {
    "cluster": ("postgres_major",),
    "postgres": ("data_dir", "bin_dir", "user", "tls", "copy_mb_per_s", "extensions", "tune"),
    "provision": ("ssh_user", "ssh_port", "ssh_key", "fsync_max_ms", "tune_kernel", "watchdog", "api_clients"),
}
"""The keys that the copy takes from production.  They describe machines, and reach nothing."""

REPLACED: Final = frozenset({"cluster.name", "nodes", "postgres.parameters"})
"""The copy has its own."""

LEFT_OUT: Final = frozenset(
    {
        # They would write to the storage, call people, steer customers or run the user's code.
        "backup",
        "people",
        "alerts",
        "uptime",
        "websites",
        "dependencies",
        "entry",
        "app",
        "uploads",
        "cache",
        "jobs",
        "drills",
        "status_page",
        "provision.apps",
        # They would let production's clients in.
        "proxy",
        "provision.clients",
        "postgres.hba",
        "postgres.also_at",
        # `provision` would create a database that the backups lack, and so hide its loss.
        "databases",
        # The defaults will do.
        "api",
        "cluster.bootstrap",
        "postgres.socket_dir",
        "postgres.staging_user",
        "timing",
        "guards",
        "witness",
        "tls",
        "secrets",
        "paths",
        "fence",
    }
)

SILENCED: Final[Mapping[str, str]] = {
    "archive_mode": "off",
    "archive_command": "",
    # Subscriptions, pg_cron and the schedulers of other extensions are all background workers.
    "max_worker_processes": "0",
    "max_logical_replication_workers": "0",
    "cron.launch_active_jobs": "off",
}
"""The PostgreSQL settings that keep restored data from starting any work."""

STORAGE_CA: Final = "secrets/storage-ca.pem"
"""The restore's copy of `backup.ca_file`."""
SECOND_STORAGE_CA: Final = "secrets/second-storage-ca.pem"

_NAME: Final = re.compile(r"drill-\d{8}-\d{4}-[0-9a-f]{4}")
_AMOUNT: Final = re.compile(r"-?\d+(\.\d+)? ?([kMGT]?B|us|ms|s|min|h|d)?")


def make_copy_name(wall_s: float, salt: str) -> str:
    """Return the copy's cluster name.  `salt` is four hex digits."""
    return f"drill-{datetime.fromtimestamp(wall_s, UTC):%Y%m%d-%H%M}-{salt}"


def is_copy_name(name: str) -> bool:
    return _NAME.fullmatch(name) is not None


def render_copy_toml(production: Config, name: str, hosts: Sequence[str]) -> str:
    """Render the copy's flightmode.toml.  Raises RequestWrong unless each node has one host."""
    return tomlkit.dumps(_derive_settings(production, name, hosts))


def render_restore_toml(production: Config, copy: Config, room: Path) -> str:
    """Render the settings of the restore alone.  No service of the copy ever reads them.

    The restore finds the backups by production's name.  Its secrets stay in `room`.
    """
    hosts = [each.host for each in copy.nodes.values()]
    backup = production.backup.model_dump(mode="json", exclude_defaults=True)
    if "ca_file" in backup.get("second", {}):
        backup["second"]["ca_file"] = str(room / SECOND_STORAGE_CA)
    only_here = {
        "backup": backup | ({"ca_file": str(room / STORAGE_CA)} if "ca_file" in backup else {}),
        "secrets": {"directory": str(room / "secrets")},
        "paths": {"state_dir": str(room / "state")},
    }
    return tomlkit.dumps(_derive_settings(production, production.cluster.name, hosts) | only_here)


def _derive_settings(production: Config, name: str, hosts: Sequence[str]) -> dict[str, Any]:
    found: dict[str, Any] = {
        section: getattr(production, section).model_dump(mode="json", include=set(keys), exclude_defaults=True)
        for section, keys in KEPT.items()
    }
    found["cluster"]["name"] = name
    found["postgres"]["parameters"] = _filter_safe_parameters(production.postgres.parameters)
    if not production.proxy.server_library:
        # This PostgreSQL may be unable to build it.
        found["proxy"] = {"server_library": False}
    return found | {"nodes": _rename_nodes(production, hosts)}


def _rename_nodes(production: Config, hosts: Sequence[str]) -> dict[str, dict[str, str]]:
    """Rename the nodes, so that no line of output seems to be about production."""
    kinds = sorted((each.kind for each in production.nodes.values()), key=NodeKind.WITNESS.__eq__)
    if len(hosts) != len(kinds):
        last = ". The last one becomes the witness" if NodeKind.WITNESS in kinds else ""
        text = f"--on needs {len(kinds)} spare machines, one for each node; found {len(hosts)}"
        raise RequestWrong(text + last, hint="flightmode drill disaster --help")
    return {
        f"spare{number}": {"kind": kind.value, "host": host}
        for number, (kind, host) in enumerate(zip(kinds, hosts, strict=True), start=1)
    }


def _filter_safe_parameters(theirs: Mapping[str, Parameter]) -> dict[str, Parameter]:
    """Keep numbers and switches.  Other text may be a command or an address, unless it is known."""
    kept = {
        name.lower(): value
        for name, value in theirs.items()
        if not isinstance(value, str) or _AMOUNT.fullmatch(value) or is_safe_to_keep(name, value, None)
    }
    return {**kept, **SILENCED}
