"""The state of a host's application: a read-only script, and the parser of its output.  Pure."""

from typing import Final

from flightmode.model.app import app_paths
from flightmode.model.hosts.optional_part_host_facts import AppFacts
from flightmode.parts.app.deploy.provision.settings_scripts import BEFORE, INSTALLED

_LIST_VARIABLES: Final = r"""awk '
    !quoted && /^[A-Za-z_][A-Za-z0-9_]*="/ { print "app variable", substr($0, 1, index($0, "=") - 1) }
    { gsub(/\\./, ""); quoted = (quoted + gsub(/"/, "")) % 2 }'"""
"""Prints the variables' names.  It counts the quotes, so that no line of a multi-line value is taken for a name."""
_LIST_STATE: Final = f"""[ ! -e {app_paths.DIRECTORY} ] || echo "app installed"
[ ! -e {app_paths.CURRENT} ] || echo "app released"
[ ! -e {BEFORE} ] || echo "app unfinished"
[ ! -e {app_paths.STAGING.directory} ] || echo "app staging"
for name in $({INSTALLED}); do
    echo "app unit $name $(systemctl is-active "$name" 2>/dev/null)"
    ! systemctl is-enabled --quiet "$name" 2>/dev/null || echo "app enabled $name"
done"""
SCRIPT: Final = f"""[ ! -e {app_paths.ENVIRONMENT} ] || {_LIST_VARIABLES} {app_paths.ENVIRONMENT}
{_LIST_STATE}"""
"""It runs on every host, which may still have an application or a worker that flightmode.toml no longer names."""


def parse_app_facts(answer: str) -> AppFacts:
    """Parse the output of `SCRIPT`.  Other lines are ignored."""
    flags: set[str] = set()
    units: dict[str, str] = {}
    enabled: set[str] = set()
    variables: set[str] = set()
    for line in answer.splitlines():
        match line.split():
            case ["app", "unit", name, *state]:
                units[name] = " ".join(state)
            case ["app", "enabled", name]:
                enabled.add(name)
            case ["app", "variable", name]:
                variables.add(name)
            case ["app", flag]:
                flags.add(flag)
    return AppFacts(
        is_installed="installed" in flags,
        has_release="released" in flags,
        is_unfinished="unfinished" in flags,
        has_staging_site="staging" in flags,
        units=units,
        enabled=frozenset(enabled),
        variables=frozenset(variables),
    )
