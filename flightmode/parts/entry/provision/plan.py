"""The web entry's own steps of `provision`: its masks, its check and its removal.  Pure."""

from collections.abc import Collection

from flightmode.config import Config
from flightmode.model.drills.drill_fault import ENTRY_RUNNER
from flightmode.model.web import nginx_paths, scheduler
from flightmode.model.web.entry_controller_settings import CONTROLLER, DIRECTORY, HAPROXY, RULES, STATE_DIR, USER
from flightmode.parts.entry.haproxy.provision import nginx_unit
from flightmode.parts.entry.haproxy.provision.units import CONTROL, DEBIAN_HAPROXY, RUN_DIR, TABLE
from flightmode.program_files import render_program
from flightmode.provision.desired.desired_state import PROXY, PROXY_SOCKET, UNITS, DesiredHost
from flightmode.provision.desired.systemd_units import PROXY_HOME
from flightmode.provision.facts.host_facts import HostFacts
from flightmode.provision.facts.probe_process_releases import PIDS_OF
from flightmode.provision.network import ufw_and_firewalld
from flightmode.provision.step import HostPlan, ProvisionStep
from flightmode.provision.uninstall import runner_paths_to_delete, stop_units_command

# `--check` waits for 30 s, and only then says what is wrong.
SERVICE_CHECK = f"""said=$(cd / && timeout 40 runuser -u {USER} -- {CONTROL} --check 2>&1) ||
    echo "its HAProxy does not have the entry's settings:" $(echo "$said" | tail -n 3)
nft list table {TABLE} >/dev/null 2>&1 || echo "the rules for the entry's peer port are not loaded"
""".rstrip()
_ENTRY_GONE = (
    render_program(
        __file__,
        "remove_entry.sh",
        define_pids_of=PIDS_OF,
        scheduler=scheduler.UNIT,
        units_dir=UNITS,
        controller=CONTROLLER,
        table=TABLE,
        remove_ufw_rules=ufw_and_firewalld.remove_ufw_rules_command(ufw_and_firewalld.OF_ENTRY),
        rules=RULES,
        state_dir=STATE_DIR,
        run_dir=RUN_DIR,
        nginx_config=nginx_unit.CONFIG,
        bodies_dir=nginx_paths.BODIES_DIR,
        user=USER,
    )
    + "\n"
)


def list_units_to_mask(_config: Config, wanted: DesiredHost, facts: HostFacts) -> list[str]:
    """Return Debian's units of the packages that we bring.  An HAProxy that is there already is the user's."""
    if not wanted.has_entry:
        return []
    haproxy = [] if "haproxy" in facts.packages or facts.entry.debian_unit else [DEBIAN_HAPROXY]
    return haproxy if nginx_paths.PACKAGE in facts.packages else [*haproxy, nginx_paths.DEBIAN_UNIT]


def plan_entry_removal(wanted: DesiredHost) -> HostPlan:
    """Plan to remove only the web entry, with its keys, and the proxy that came to a node with it.

    HAProxy finishes the requests under way.  The package stays installed.
    """
    units = (f"{ENTRY_RUNNER}.socket", CONTROLLER, HAPROXY, scheduler.UNIT, nginx_paths.UNIT)
    of_a_node = () if wanted.has_proxy else (PROXY_SOCKET, PROXY)
    files = " ".join(f"{UNITS}/{name}" for name in (*units, *of_a_node))
    # The directory goes last: it tells a repeated run that something is left.
    rest = f"rm -f {files}\nrm -rf {' '.join(runner_paths_to_delete(ENTRY_RUNNER))}\n"
    rest += f"rm -rf {PROXY_HOME}\n" if of_a_node else ""
    rest += f"systemctl daemon-reload\nrm -rf {DIRECTORY}\n"
    stop = "stop the web entry" + (" and the proxy" if of_a_node else "")
    steps = (
        ProvisionStep(stop, stop_units_command((*units, *of_a_node))),
        ProvisionStep("remove the web entry", _ENTRY_GONE + rest),
    )
    return HostPlan(wanted.name, (), steps)


def plan_dropped_removal(wanted: DesiredHost, existing_paths: Collection[str]) -> tuple[ProvisionStep, ...]:
    """In an uninstall, remove an entry that flightmode.toml no longer names."""
    return plan_entry_removal(wanted).steps if DIRECTORY in existing_paths and not wanted.has_entry else ()


def plan_stopped_removal(wanted: DesiredHost, _found: Collection[str]) -> list[ProvisionStep]:
    """In an uninstall, remove the entry after everything has stopped."""
    return [ProvisionStep("remove the web entry", _ENTRY_GONE)] if wanted.has_entry else []
