"""The state of a host's application: a read-only script, and the parser of its output.  Pure."""

from typing import Final

from flightmode.model.app import app_paths
from flightmode.model.hosts.host_process_releases import CURRENT
from flightmode.model.hosts.optional_part_host_facts import AppFacts
from flightmode.parts.app.provision.unit_change_commands import BEFORE, INSTALLED

SCRIPT: Final = f"""[ ! -e {app_paths.DIRECTORY} ] || echo "app installed"
[ ! -e {app_paths.CURRENT} ] || echo "app released"
[ ! -e {BEFORE} ] || echo "app unfinished"
[ ! -e {CURRENT} ] || ls {CURRENT}/lib/python3*/site-packages/flightmode/config/app.py \
>/dev/null 2>&1 || echo "app predates"
[ ! -e {app_paths.STAGING.directory} ] || echo "app staging"
[ ! -e {CURRENT} ] || ls {CURRENT}/lib/python3*/site-packages/flightmode/config/staging_site.py \
>/dev/null 2>&1 || echo "app unstaged"
[ ! -e {CURRENT} ] || grep check_path {CURRENT}/lib/python3*/site-packages/flightmode/machine/live_app_settings.py \
>/dev/null 2>&1 || echo "app unfollowed"
for name in $({INSTALLED}); do
    echo "app unit $name $(systemctl is-active "$name" 2>/dev/null)"
    ! systemctl is-enabled --quiet "$name" 2>/dev/null || echo "app enabled $name"
done"""
"""Every host is asked, because flightmode.toml may no longer name its application or a worker."""


def parse_app_facts(answer: str) -> AppFacts:
    """Parse the output of `SCRIPT`.  Other lines are ignored."""
    words, units, enabled = set[str](), dict[str, str](), set[str]()
    for line in answer.splitlines():
        match line.split():
            case ["app", "unit", name, *state]:
                units[name] = " ".join(state)
            case ["app", "enabled", name]:
                enabled.add(name)
            case ["app", word]:
                words.add(word)
    return AppFacts(
        is_installed="installed" in words,
        has_release="released" in words,
        is_unfinished="unfinished" in words,
        flightmode_predates="predates" in words,
        has_staging_site="staging" in words,
        predates_staging_site="unstaged" in words,
        predates_live_settings="unfollowed" in words,
        units=units,
        enabled=frozenset(enabled),
    )
