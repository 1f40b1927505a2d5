"""Removes Flightmode from a host.

Anything that may be a copy of data is kept, including directories that were set aside earlier
(I10).  Only files that are known by name to be ours are deleted.  A staging copy is deleted too:
nobody would expire it any more.
"""

from collections.abc import Collection

from flightmode.machine.pending_update_queries import STALE
from flightmode.machine.update_turn import LEFT_BEHIND
from flightmode.model.app import app_paths, cache
from flightmode.model.app.releases import ARCHIVES_DIR
from flightmode.model.cluster.etcd_start import GUARD_DIR
from flightmode.model.drills.drill_fault import ENTRY_RUNNER, NODE_RUNNER
from flightmode.model.hosts.durable_shell import render_durable_move
from flightmode.model.hosts.host_process_releases import RELEASES
from flightmode.model.node_users import PROXY_USER
from flightmode.program_files import render_program
from flightmode.provision.adopt.adopt_cutover_script import OF_OLD
from flightmode.provision.commands.rename_together import RENAMES_FILES
from flightmode.provision.commands.symlink_safe_commands import render_in_data_parent, render_probe_functions
from flightmode.provision.desired.desired_state import (
    AGENT,
    AGENT_S,
    ETC,
    ETCD_DROP_INS,
    FENCE,
    KEPT_COMMANDS,
    KEPT_MEMORY,
    KERNEL,
    LOGROTATE,
    LOGROTATE_TIMES,
    STAND_IN,
    STATE,
    UNITS,
    WAL_UNITS,
    DesiredHost,
    HostRole,
)
from flightmode.provision.desired.proxy_files_units import FILES_SERVICE
from flightmode.provision.desired.systemd_units import FIREWALL_OFF, PROXY_RUN_DIR
from flightmode.provision.desired.update_days import UPDATE_CONDITION, UPDATE_TIMER
from flightmode.provision.hooks import UninstallStage, load_host_hooks
from flightmode.provision.network import nat, ufw_and_firewalld
from flightmode.provision.packages.block_automatic_restarts import APT, NEEDRESTART
from flightmode.provision.packages.proxy_library_steps import render_library_removal
from flightmode.provision.plan import HostPlan, ProvisionStep
from flightmode.provision.steps.proxy_socket_dir import AT_BOOT
from flightmode.shell_template import sh

DELETION = "remove Flightmode's programs and settings"
KEPT = "what is kept"
"""The title of the step that prints the path of everything that stays."""
_CACHE_KEPT = f"[ ! -d {cache.STATE_DIR} ] || echo {cache.STATE_DIR}\n"
_APP_KEPT = f"[ ! -d {app_paths.HOME} ] || rmdir {app_paths.HOME} 2>/dev/null || echo {app_paths.HOME}\n"
"""What the application wrote may be data.  Its user stays too, because it owns these files."""


def plan_uninstall(wanted: DesiredHost, found: Collection[str] = ()) -> HostPlan:
    """Plan to stop Flightmode, delete its files, and keep PostgreSQL's data under another name.

    The packages stay installed and masked.  To use Debian's own service, unmask it.
    `found`: the parts' directories on the host.  They show a part that flightmode.toml no longer names.
    """
    has_app = app_paths.ROOT in found or bool(wanted.app_files)
    data_dir, user = wanted.data_dir, wanted.postgres_user
    units = _order_units_for_stop(wanted.units)
    if wanted.role is not HostRole.APP:
        # Stop it before the agent, or it would continue in the agent's place.
        units = (STAND_IN, *units)
        # flightmode.toml may have lost its witness since.
        units += tuple(each for each in WAL_UNITS if each not in units)
    files = [f"{UNITS}/{name}" for name in sorted(units)]
    ours = [*files, ETCD_DROP_INS, KEPT_MEMORY, KERNEL, LOGROTATE, LOGROTATE_TIMES, ETC, f"{STATE}-etcd"]
    ours += [GUARD_DIR, f"{STATE}/backup", RELEASES, "/run/flightmode", "/usr/local/bin/flightmode"]
    # A later agent on this machine could not open these if it runs as another user.
    ours += [AGENT_S, f"{STATE}/steward", f"{STATE}/{ARCHIVES_DIR}"]
    ours += [KEPT_COMMANDS]
    ours += [PROXY_RUN_DIR] if wanted.proxy_user == PROXY_USER else []
    ours += [APT, NEEDRESTART, UPDATE_CONDITION, UPDATE_TIMER, LEFT_BEHIND, STALE, *RENAMES_FILES]
    # 0.3.0 and ce759504 wrote a watchdog.conf there.
    ours += [f"{UNITS}/{name}.d" for name in (FENCE, AGENT)]
    ours += [f"{cache.STATE_DIR}/{cache.SENTINEL_CONF}"] if cache.SENTINEL in units else []
    for runner in (NODE_RUNNER, ENTRY_RUNNER):
        ours += runner_paths_to_delete(runner) if f"{runner}.socket" in units else ()
    ours += [app_paths.ROOT] if has_app else []
    ours += [file.path for file in wanted.files if file.path in (AT_BOOT, FILES_SERVICE)]
    kept = clean_up_leftovers_command(data_dir) + (_APP_KEPT if has_app else "")
    steps = [
        *_plan_parts(UninstallStage.FIRST, wanted, found),
        *_plan_parts(UninstallStage.BEFORE_STOP, wanted, found),
        ProvisionStep("stop everything", stop_units_command(units)),
        *_plan_firewall_removal(wanted),
        *_plan_parts(UninstallStage.AFTER_STOP, wanted, found),
        *([ProvisionStep("move the data aside", move_data_aside_command(data_dir, user))] if data_dir else []),
        ProvisionStep(
            DELETION,
            render_library_removal(wanted) + sh(t"rm -rf {ours} {OF_OLD:raw} && systemctl daemon-reload"),
        ),
        ProvisionStep(KEPT, kept + (_CACHE_KEPT if cache.SERVER in units else ""), tells=True),
    ]
    return HostPlan(wanted.name, (), tuple(steps))


def _plan_parts(stage: UninstallStage, wanted: DesiredHost, found: Collection[str]) -> list[ProvisionStep]:
    plans = (part.plan_uninstall.get(stage) for part in reversed(load_host_hooks()))
    return [step for plan in plans if plan for step in plan(wanted, found)]


def runner_paths_to_delete(runner: str) -> tuple[str, ...]:
    """The paths to delete with a runner's socket unit.  Stopping that ends a running fault."""
    return f"{UNITS}/{runner}@.service", f"/var/lib/{runner}"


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


def stop_units_command(units: tuple[str, ...]) -> str:
    """Return a shell command that stops the units,
    and fails with the name of one that doesn't stop.

    A missing unit counts as stopped, because a host may be only half set up.
    """
    return render_program(__file__, "stop_units.sh", units=list(units))


def move_data_aside_command(data_dir: str, user: str) -> str:
    """Return a shell command that renames the data directory.  It fails if a process still uses it.

    It skips the directory of a Debian server that came back after a failed adoption.
    """
    rename = f"""kept=$data.of-$(date +%Y%m%dT%H%M%S)
{render_durable_move('"$data"', '"$kept"')} &&
    {{ [ ! -e "$data.unfinished" ] || {render_durable_move('"$data.unfinished"', '"$kept.unfinished"')}; }}"""
    return render_program(
        __file__,
        "move_data_aside.sh",
        data=data_dir,
        define_probe_functions=render_probe_functions(user),
        rename_data=render_in_data_parent(data_dir, user, rename),
    )


def clean_up_leftovers_command(data_dir: str) -> str:
    """A shell command that deletes journal, log and record, and prints the rest.  Repeatable."""
    script = render_program(
        __file__,
        "clean_up_leftovers.sh",
        state=STATE,
        data_dirs=sh(t"{data_dir} {data_dir}.*") if data_dir else "",
        reserve=sh(t"{data_dir}.reserve") if data_dir else "",
    )
    return f"{script}\n"
