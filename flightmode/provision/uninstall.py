"""Removes Flightmode from a host.

Anything that may be a copy of data is kept, including directories that were set aside earlier
(I10).  Only files that are known by name to be ours are deleted.  A staging copy is deleted too:
nobody would expire it any more.
"""

from shlex import quote

from flightmode.machine.updates import STALE
from flightmode.model import app_paths, cache, entry_settings, nginx
from flightmode.model.drill_fault import ENTRY_RUNNER, NODE_RUNNER
from flightmode.model.node_users import PROXY_USER
from flightmode.model.staging_copy import STAGING_USER
from flightmode.parts.app.provision import firewall, worker_monitoring
from flightmode.parts.app.provision.commands import STOP_ALL
from flightmode.parts.app.provision.staging_site_plan import REMOVE_SITE
from flightmode.parts.app.provision.units import SLICE
from flightmode.parts.cache.provision.plan import RULES_GONE
from flightmode.parts.drills.provision import fault_units
from flightmode.parts.entry.provision import nginx_unit
from flightmode.parts.entry.provision import units as entry_units
from flightmode.parts.jobs.provision import units as job_units
from flightmode.parts.staging.provision.units import STAGING, TABLE
from flightmode.provision import nat, ufw_and_firewalld
from flightmode.provision.adopt_cutover import OF_OLD
from flightmode.provision.automatic_updates import APT, NEEDRESTART
from flightmode.provision.desired_state import (
    AGENT,
    AGENT_S,
    ETC,
    ETCD_DROP_INS,
    FENCE,
    KERNEL,
    LOGROTATE,
    LOGROTATE_TIMES,
    PROXY,
    PROXY_SOCKET,
    STAND_IN,
    STATE,
    UNITS,
    DesiredHost,
    HostRole,
)
from flightmode.provision.host_facts import RELEASES
from flightmode.provision.plan import HostPlan, ProvisionStep
from flightmode.provision.proxy_files_units import FILES_SERVICE
from flightmode.provision.proxy_socket_dir import AT_BOOT
from flightmode.provision.symlink_safe_commands import render_in_data_parent, render_probe_functions
from flightmode.provision.systemd_units import FIREWALL_OFF, PROXY_HOME, PROXY_RUN_DIR

KEPT = "what is kept"
"""The title of the step that prints the path of everything that stays."""
_ENTRY_GONE = f"""set -e
unit={UNITS}/{entry_units.CONTROLLER}
floating=$(sed -n 's/.*ip address replace \\(.*\\) dev lo$/\\1/p' "$unit" 2>/dev/null) || floating=
[ -z "$floating" ] || [ -z "$(ip address show dev lo to "$floating")" ] ||
    ip address del "$floating" dev lo
! nft list table {entry_units.TABLE} >/dev/null 2>&1 || nft delete table {entry_units.TABLE}
{ufw_and_firewalld.remove_ufw_rules_command(ufw_and_firewalld.OF_ENTRY)}
rm -rf {entry_units.RULES} {entry_units.STATE_DIR} {entry_units.RUN_DIR}
rm -rf {nginx_unit.CONFIG} {nginx.BODIES_DIR}
! getent passwd {entry_settings.USER} >/dev/null || userdel {entry_settings.USER}
"""


_CACHE_KEPT = f"[ ! -d {cache.STATE_DIR} ] || echo {cache.STATE_DIR}\n"
_STOP_APP = ProvisionStep("stop the application", STOP_ALL + worker_monitoring.REMOVAL + firewall.REMOVAL, lasts=True)
_APP_KEPT = f"[ ! -d {app_paths.HOME} ] || rmdir {app_paths.HOME} 2>/dev/null || echo {app_paths.HOME}\n"
"""What the application wrote may be data.  Its user stays too, because it owns these files."""


def plan_uninstall(wanted: DesiredHost, *, had_app: bool = False) -> HostPlan:
    """Plan to stop Flightmode, delete its files, and keep PostgreSQL's data under another name.

    The packages stay installed and masked.  To use Debian's own service, unmask it.
    `had_app`: the host has releases of an application that flightmode.toml no longer names.
    """
    has_app = had_app or bool(wanted.app_files)
    data_dir, user = wanted.data_dir, wanted.postgres_user
    units = _order_units_for_stop(wanted.units)
    if wanted.role is not HostRole.APP:
        # Stop it before the agent, or it would continue in the agent's place.
        units = (STAND_IN, *units)
    files = [f"{UNITS}/{name}" for name in sorted(units)]
    ours = [*files, ETCD_DROP_INS, KERNEL, LOGROTATE, LOGROTATE_TIMES, ETC, f"{STATE}-etcd"]
    ours += [f"{STATE}/backup", RELEASES, "/run/flightmode", "/usr/local/bin/flightmode"]
    # A later agent on this machine could not open these if it runs as another user.
    ours += [AGENT_S, f"{STATE}/steward"]
    ours += [PROXY_RUN_DIR] if wanted.proxy_user == PROXY_USER else []
    ours += [APT, NEEDRESTART, STALE]
    ours += [f"{UNITS}/{name}.d" for name in (FENCE, AGENT)]
    ours += [f"{cache.STATE_DIR}/{cache.SENTINEL_CONF}"] if cache.SENTINEL in units else []
    for runner in (NODE_RUNNER, ENTRY_RUNNER):
        ours += fault_units.runner_paths_to_delete(runner) if f"{runner}.socket" in units else ()
    ours += [app_paths.ROOT] if has_app else []
    ours += [file.path for file in wanted.files if file.path in (AT_BOOT, FILES_SERVICE)]
    kept = clean_up_leftovers_command(data_dir) + (_APP_KEPT if has_app else "")
    jobs = ProvisionStep("stop the jobs", job_units.removal_command(ends_runs=True))
    steps = [
        *([jobs] if job_units.RUNNER in units else []),
        *([REMOVE_SITE] if has_app else []),
        *(plan_app_removal(wanted).steps if has_app else ()),
        ProvisionStep("stop everything", stop_units_command(units)),
        *_plan_firewall_removal(wanted),
        *([ProvisionStep("remove the cache's firewall rules", RULES_GONE)] if wanted.cache_ports else []),
        *([ProvisionStep("remove the web entry", _ENTRY_GONE)] if wanted.has_entry else []),
        *([ProvisionStep("remove the staging copy", remove_staging_command(data_dir, user))] if data_dir else []),
        *([ProvisionStep("move the data aside", move_data_aside_command(data_dir, user))] if data_dir else []),
        ProvisionStep(
            "remove Flightmode's programs and settings",
            f"rm -rf {' '.join(map(quote, ours))} {OF_OLD} && systemctl daemon-reload",
        ),
        ProvisionStep(KEPT, kept + (_CACHE_KEPT if cache.SERVER in units else ""), tells=True),
    ]
    return HostPlan(wanted.name, (), tuple(steps))


def plan_entry_removal(wanted: DesiredHost) -> HostPlan:
    """Plan to remove only the web entry, with its keys, and the proxy that came to a node with it.

    HAProxy finishes the requests under way.  The package stays installed.
    """
    units = (f"{ENTRY_RUNNER}.socket", entry_units.CONTROLLER, entry_units.HAPROXY, nginx.UNIT)
    of_a_node = () if wanted.has_proxy else (PROXY_SOCKET, PROXY)
    files = " ".join(f"{UNITS}/{name}" for name in (*units, *of_a_node))
    # The directory goes last: it tells a repeated run that something is left.
    rest = f"rm -f {files}\nrm -rf {' '.join(fault_units.runner_paths_to_delete(ENTRY_RUNNER))}\n"
    rest += f"rm -rf {PROXY_HOME}\n" if of_a_node else ""
    rest += f"systemctl daemon-reload\nrm -rf {entry_settings.DIRECTORY}\n"
    stop = "stop the web entry" + (" and the proxy" if of_a_node else "")
    steps = (
        ProvisionStep(stop, stop_units_command((*units, *of_a_node))),
        ProvisionStep("remove the web entry", _ENTRY_GONE + rest),
    )
    return HostPlan(wanted.name, (), steps)


def plan_app_removal(wanted: DesiredHost) -> HostPlan:
    """Plan to remove the application's units and secrets, and the proxy that came with it.

    The releases and the application's own files stay.  The link to the current release and the
    record go, or a machine that returns months later would start with outdated code.
    """
    proxy = () if wanted.has_proxy else (PROXY_SOCKET, PROXY)
    files = " ".join((app_paths.CURRENT, app_paths.RECORD, *(f"{UNITS}/{name}" for name in (SLICE, *proxy))))
    own = f"{PROXY_HOME} " if proxy else ""
    # The directory goes last: it tells a repeated run that something is left.
    rest = f"rm -f {files} && systemctl daemon-reload && rm -rf {own}{app_paths.DIRECTORY}"
    stop = [ProvisionStep("stop the proxy", stop_units_command(proxy))] if proxy else []
    return HostPlan(wanted.name, (), (_STOP_APP, *stop, ProvisionStep("remove the application", rest)))


def _order_units_for_stop(units: tuple[str, ...]) -> tuple[str, ...]:
    """Order the units for stopping.

    Sockets come first, because a connection restarts their service.
    """
    sockets = [name for name in units if name.endswith(".socket")]
    return (*sockets, *(name for name in reversed(units) if name not in sockets))


def _plan_firewall_removal(wanted: DesiredHost) -> list[ProvisionStep]:
    """Remove the firewall rules, once everything has stopped.

    Stopping their unit leaves them loaded.
    """
    if wanted.role is HostRole.APP:
        return []
    in_ufw = ufw_and_firewalld.remove_ufw_rules_command(ufw_and_firewalld.OURS)
    there = "nft list table inet flightmode_firewall >/dev/null 2>&1"
    return [
        ProvisionStep("remove the firewall rules", f"{in_ufw}\n! {there} || {FIREWALL_OFF}"),
        ProvisionStep("remove the address of a node behind NAT", nat.REMOVAL),
    ]


def remove_staging_command(data_dir: str, user: str) -> str:
    """Return a shell command that removes a staging copy, with its unit, rules and system user.

    A user that flightmode.toml has named is the operator's, and stays.
    """
    remove = 'rm -rf "$data.staging" "$data.staging.json" "$data.staging.lock"'
    return f"""set -e
systemctl stop {quote(STAGING.replace("@", "@*"))}
{render_in_data_parent(data_dir, user, remove)}
rm -f {UNITS}/{STAGING}
! nft list table {TABLE} >/dev/null 2>&1 || nft delete table {TABLE}
! getent passwd {STAGING_USER} >/dev/null || userdel {STAGING_USER}
"""


def stop_units_command(units: tuple[str, ...]) -> str:
    """Return a shell command that stops the units,
    and fails with the name of one that doesn't stop.

    A missing unit counts as stopped, because a host may be only half set up.
    """
    return f"""set -e
for unit in {" ".join(map(quote, units))}; do
    known=$(systemctl show --property=LoadState --value "$unit")
    if [ "$known" != not-found ]; then
        systemctl stop "$unit"
        [ "$known" = masked ] || systemctl disable --quiet "$unit"
    fi
    state=$(systemctl show --property=ActiveState --value "$unit")
    case "$state" in
        inactive) ;;
        failed) systemctl reset-failed "$unit" ;;
        *) echo "$unit does not stop: it is $state" >&2; exit 1 ;;
    esac
done
"""


def move_data_aside_command(data_dir: str, user: str) -> str:
    """Return a shell command that renames the data directory.  It fails if a process still uses it.

    It skips the directory of a Debian server that came back after a failed adoption.
    """
    data = quote(data_dir)
    rename = """kept=$data.of-$(date +%Y%m%dT%H%M%S)
mv -T "$data" "$kept" &&
    { [ ! -e "$data.unfinished" ] || mv -T "$data.unfinished" "$kept.unfinished"; }"""
    return f"""set -e
[ -e {data} ] || exit 0
real=$(realpath {data})
{render_probe_functions(user)}
for home in /etc/postgresql/*/*; do
    [ -e "$home/postgresql.conf" ] || continue
    ! read_file "$home/start.conf" 2>/dev/null | grep -qE '^[[:space:]]*disabled' || continue
    major=$(basename "$(dirname "$home")") name=$(basename "$home")
    its=$(run_for "$home" pg_conftool -s "$major" "$name" show data_directory 2>/dev/null) ||
        continue
    [ "$(realpath -m "$its")" != "$real" ] || exit 0
done
for process in /proc/[0-9]*; do
    if [ "$(readlink "$process/cwd" 2>/dev/null)" = "$real" ]; then
        echo "process ${{process#/proc/}} still uses $real" >&2
        exit 1
    fi
done
{render_in_data_parent(data_dir, user, rename)}
"""


def clean_up_leftovers_command(data_dir: str) -> str:
    """A shell command that deletes journal, log and record, and prints the rest.  Repeatable."""
    state, data = quote(STATE), quote(data_dir)
    return f"""set -e
rm -f {state}/journal.jsonl {state}/journal.jsonl.[0-9]*
rm -f {state}/postgres.log {state}/postgres.log.[0-9]*
[ ! -d {state}/record ] || find {state}/record -maxdepth 1 -name 'record.sqlite*' -delete
[ ! -d {state}/record ] || [ -L {state}/record ] || rmdir --ignore-fail-on-non-empty {state}/record
[ ! -d {state} ] || rmdir --ignore-fail-on-non-empty {state}
for path in {state}/* {state}-etcd.* {f"{data} {data}.*" if data_dir else ""}; do
    [ ! -e "$path" ] || echo "$path"
done | sort -u
"""
