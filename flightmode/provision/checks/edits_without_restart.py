"""Finds the edits of flightmode.toml for which no agent must restart.  Pure.

A service restarts if it is older than the file.  Such an edit therefore keeps the file's time.  A restart that an
interrupted run still owes stays due, and the commands of an older release come to the same result.
If the steward and the proxy read the edit, `APP_EDITED` gets the new time, and they restart by the same rule.
"""

import hashlib
import tomllib
from dataclasses import replace
from typing import Any, Final, get_args, get_origin

from flightmode.config import Config
from flightmode.provision.desired.desired_state import APP_EDITED, TOML, DesiredFile, DesiredHost
from flightmode.provision.facts.host_facts import HostFacts

UNREAD_APP_KEYS: Final = frozenset(
    {"project", "packages", "python_packages", "python_mirror", "frontend", "build", "migrate", "lock_timeout_s"}
    | {"secrets_file", "environment", "stop_s", "image"}
)
"""The keys of [app] that no service reads, in any release.  A new key restarts the services until it is listed here."""
FOLLOWED_APP_KEYS: Final = frozenset({"workers", "static", "start_s"})
"""The keys that services read while they run (`machine/live_app_settings.py`)."""
STAMPED_APP_KEYS: Final = frozenset({"run_once", "health_path", "check_path", "database"})
"""The keys that the steward and the proxy read at their start.  The agent follows them, or does not read them."""
STAMPED_ALERT_KEYS: Final = frozenset({"rollback"})
"""The keys of [alerts] that only the steward reads."""
UNREAD_STAGING_KEYS: Final = frozenset(
    {"secrets_file", "machine", "workers", "jobs", "port", "cache_port", "shared_variables"}
)
"""The keys of [app.staging] that no service reads in this file.  The entry has its own."""


def spare_services(wanted: DesiredHost, facts: HostFacts) -> DesiredHost:
    """Let flightmode.toml keep its time, if the agent would read nothing new in it."""
    files = (_keep_time(each, facts) if is_unread_edit(each, facts) else each for each in wanted.files)
    return replace(wanted, files=tuple(files))


def _keep_time(file: DesiredFile, facts: HostFacts) -> DesiredFile:
    is_read = not _reads_alike(facts.toml, file.content, UNREAD_APP_KEYS | FOLLOWED_APP_KEYS)
    return replace(file, equivalent_digest=hashlib.sha256(facts.toml).hexdigest(), stamp=APP_EDITED if is_read else "")


def is_unread_edit(file: DesiredFile, facts: HostFacts) -> bool:
    """Whether this is flightmode.toml, and the host's copy differs only in what needs no new agent."""
    if file.path != TOML or facts.lacks_file(replace(file, content=facts.toml)):
        return False
    ignored = UNREAD_APP_KEYS.union(STAMPED_ALERT_KEYS, FOLLOWED_APP_KEYS, STAMPED_APP_KEYS)
    return _reads_alike(facts.toml, file.content, ignored)


def _reads_alike(old: bytes, new: bytes, ignored: frozenset[str]) -> bool:
    before = _describe_service_settings(old, ignored)
    return before is not None and before == _describe_service_settings(new, ignored)


def _describe_service_settings(toml: bytes, ignored: frozenset[str]) -> str | None:
    """Return what the services read, or None for a damaged file.  It is a text, because some orders count."""
    try:
        tables = tomllib.loads(toml.decode())
        app = tables.get("app", {})
        has_web_server = bool(app.get("command")) or "image" in app
        # Without a web server, no service follows the file.
        app = _drop_keys(app, ignored if has_web_server else UNREAD_APP_KEYS)
        # They know that there is a web server, and the names of workers and static URLs.
        app["command"] = has_web_server
        app |= {key: list(app.get(key, ())) for key in ("workers", "static")}
        app["staging"] = _drop_keys(app.get("staging", {}), UNREAD_STAGING_KEYS)
        # Only the operator's commands read this table.
        tables.pop("uploads", None)
        tables["alerts"] = _drop_keys(tables.get("alerts", {}), ignored & STAMPED_ALERT_KEYS)
    except ValueError, AttributeError, TypeError:
        return None
    return repr(_sort_fixed_keys(tables | {"app": app}, Config))


def _drop_keys(table: dict[str, Any], keys: frozenset[str]) -> dict[str, Any]:
    return {key: value for key, value in table.items() if key not in keys}


def _sort_fixed_keys(value: object, kind: object) -> object:
    """Sort the keys that the schema names.  The user's own names keep their order: that of nodes counts."""
    if not isinstance(value, dict):
        return value
    if get_origin(kind) is dict:
        return {name: _sort_fixed_keys(each, get_args(kind)[1]) for name, each in value.items()}
    for option in (kind, *get_args(kind)):
        if (fields := getattr(option, "model_fields", {})) and value.keys() <= fields.keys():
            return {key: _sort_fixed_keys(value[key], fields[key].annotation) for key in sorted(value)}
    return value
