"""Finds the edits of flightmode.toml for which no service of Flightmode must restart.  Pure.

A service restarts if it is older than the file.  Such an edit therefore keeps the file's time.  A restart that an
interrupted run still owes stays due, and the commands of an older release come to the same result.
"""

import hashlib
import tomllib
from dataclasses import replace
from typing import Final

from flightmode.provision.desired_state import TOML, DesiredFile, DesiredHost
from flightmode.provision.host_facts import HostFacts

UNREAD_APP_KEYS: Final = frozenset(
    {"project", "packages", "python_packages", "python_mirror", "frontend", "build", "migrate", "lock_timeout_s"}
    | {"secrets_file", "environment", "stop_s"}
)
"""The keys of [app] that no service reads, in any release.  A new key restarts the services until it is listed here."""
FOLLOWED_APP_KEYS: Final = frozenset({"workers", "static", "start_s"})
"""The keys that services read while they run (`machine/live_app_settings.py`), unless their release is older."""


def spare_services(wanted: DesiredHost, facts: HostFacts) -> DesiredHost:
    """Let flightmode.toml keep its time, if the services would read nothing new in it."""
    digest = hashlib.sha256(facts.toml).hexdigest()
    files = (replace(each, equivalent_digest=digest) if is_unread_edit(each, facts) else each for each in wanted.files)
    return replace(wanted, files=tuple(files))


def is_unread_edit(file: DesiredFile, facts: HostFacts) -> bool:
    """Whether this is flightmode.toml, and the host's copy differs only in what no service reads at its start."""
    if file.path != TOML or facts.lacks_file(replace(file, content=facts.toml)):
        return False
    ignored = UNREAD_APP_KEYS.union(() if facts.app.predates_live_settings else FOLLOWED_APP_KEYS)
    before = _describe_service_settings(facts.toml, ignored)
    return before is not None and before == _describe_service_settings(file.content, ignored)


def _describe_service_settings(toml: bytes, ignored: frozenset[str]) -> str | None:
    """Return what the services read, or None for a damaged file.  It is a text, because the order of tables counts."""
    try:
        tables = tomllib.loads(toml.decode())
        app = {key: value for key, value in tables.pop("app", {}).items() if key not in ignored}
        # They know that there is a web server, and the names of workers and static URLs.
        app["command"] = bool(app.get("command"))
        app |= {key: list(app.get(key, ())) for key in ("workers", "static")}
    except (ValueError, AttributeError, TypeError):
        return None
    return repr((tables, sorted(app.items())))
