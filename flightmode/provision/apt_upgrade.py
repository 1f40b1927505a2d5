"""Finds a host's outdated Debian packages and stale processes, and plans the upgrade.

A package's new files only take effect when the programs that use the old ones restart.  A new
kernel needs a reboot.
"""

import asyncio
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from flightmode.config import Config
from flightmode.errors import StepFailed
from flightmode.machine.pending_update_queries import NEWER_KERNEL, REPLACED_FILE, UPGRADE, count_security_updates
from flightmode.program_files import render_program
from flightmode.provision.commands.apt_install import UPDATE, locked_apt_command
from flightmode.provision.desired.desired_state import AGENT, FENCE, PROXY, DesiredHost, HostRole
from flightmode.provision.facts.probe_process_releases import PIDS_OF
from flightmode.provision.hooks import load_host_hooks
from flightmode.provision.packages.proxy_library_steps import rebuild_step, render_with_builder
from flightmode.provision.plan import (
    HostPlan,
    ProvisionStep,
    agent_restart_step,
    fence_restart_step,
    proxy_takeover_step,
)
from flightmode.remote.port import RemoteHost

LOOK_WITHIN_S = 600.0
_TAIL = 1200
_UPGRADE = " ".join(UPGRADE)
_HELD_BACK = re.compile(r"^The following .*(?:kept back|due to phasing):\n((?: .*\n)+)", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class OutdatedSoftware:
    """What is outdated on a host."""

    packages: tuple[str, ...]
    """The packages for which Debian has newer versions."""
    stale: frozenset[str]
    """Our units with a process that still uses replaced files."""
    reboot: bool
    """Whether a package has asked for a reboot, or a newer kernel is installed."""
    security: int = 0
    """How many of the packages come from a security archive."""
    held_back: tuple[str, ...] = ()
    """The packages with a newer version that apt does not install, as after `apt-mark hold`."""
    unread: tuple[str, ...] = ()
    """The sources whose lists apt could not fetch or verify.  It exits with 0 all the same."""
    library: bool = False
    """Whether the proxy's library is missing, or was built for another minor version."""


def render_stale_units_script(units: Sequence[str]) -> str:
    """A shell script that names each unit which runs replaced files.  It exits if it can't tell."""
    return render_program(
        __file__,
        "list_stale_units.sh",
        define_pids_of=PIDS_OF,
        replaced_file=REPLACED_FILE,
        units=list(units),
    )


def render_outdated_script(wanted: DesiredHost) -> str:
    """Return a shell command that updates the package lists, and prints what is outdated.

    apt's `Err:` lines don't tell a failure: it also prints them for a try that the next one mends.
    """
    return f"""
export LC_ALL=C
said=$({locked_apt_command(UPDATE)} 2>&1 >/dev/null) || {{ echo "$said" >&2; exit 1; }}
echo "$said" | sed -n 's,/dists/.*,,; s/^W: Failed to fetch /unread /p'
apt-get -s {_UPGRADE} || exit 1
{render_stale_units_script(wanted.units)}
{render_with_builder("check", wanted, "echo library")}[ ! -e /run/reboot-required ] || echo reboot
{NEWER_KERNEL}
echo end
"""


def parse_outdated(answer: str) -> OutdatedSoftware | None:
    """Parse the script's output.  Returns None if it was truncated."""
    lines = [line.split() for line in answer.splitlines() if line.strip()]
    if not lines or lines[-1] != ["end"]:
        return None
    return OutdatedSoftware(
        packages=tuple(sorted(rest[0] for kind, *rest in lines if kind == "Inst")),
        stale=frozenset(rest[0] for kind, *rest in lines if kind == "stale"),
        reboot=["reboot"] in lines,
        security=count_security_updates(answer),
        held_back=tuple(sorted(" ".join(_HELD_BACK.findall(answer)).split())),
        unread=tuple(dict.fromkeys(rest[0] for kind, *rest in lines if kind == "unread")),
        library=["library"] in lines,
    )


def plan_os_upgrade(config: Config, wanted: DesiredHost, age: OutdatedSoftware) -> HostPlan:
    """Plan the next steps.  Packages come first, since only then is it known what is stale.  Pure.

    An application's machine is never rebooted, because other people's programs run there.
    """
    if age.packages:
        title = f"upgrade {', '.join(age.packages)}"
        steps = [ProvisionStep(title, locked_apt_command(_UPGRADE))]
    elif age.reboot and wanted.role is not HostRole.APP:
        # Reboot after the command has answered, so that the connection closes cleanly.
        # By default, systemd may delay a timer by up to a minute.
        later = "systemd-run --quiet --on-active=1 --timer-property=AccuracySec=1s systemctl reboot"
        # A part may need those of lower levels until it has stopped.
        steps = [step for part in reversed(load_host_hooks(config)) for step in part.plan_before_reboot(wanted)]
        steps.append(ProvisionStep("reboot", later, reboots=True))
    else:
        steps = [_unit_restart_step(config, wanted, name) for name in wanted.units if name in age.stale]
    if age.library and not age.packages:
        # apt's hook has failed to rebuild it.
        steps.insert(0, rebuild_step(config, config.cluster.postgres_major))
    return HostPlan(wanted.name, (), tuple(steps))


def _unit_restart_step(config: Config, wanted: DesiredHost, name: str) -> ProvisionStep:
    if name == FENCE:
        return fence_restart_step(config, wanted)
    if name == PROXY:
        return proxy_takeover_step()
    if name == AGENT:
        return agent_restart_step()
    commands = (part.restart_commands[name] for part in load_host_hooks(config) if name in part.restart_commands)
    return ProvisionStep(f"restart {name}", next(commands, f"systemctl restart {name}"), restarts=name)


async def plan_os_upgrades(
    config: Config, hosts: Sequence[DesiredHost], remotes: Mapping[str, RemoteHost]
) -> list[HostPlan]:
    """Plan the next steps for each host.  Raises StepFailed, HostUnreachable."""
    ages = await asyncio.gather(*(inspect_outdated(remotes[each.name], each) for each in hosts))
    return [plan_os_upgrade(config, each, age) for each, age in zip(hosts, ages, strict=True)]


async def inspect_outdated(remote: RemoteHost, wanted: DesiredHost) -> OutdatedSoftware:
    """Find out what is outdated on the host.  Raises StepFailed, HostUnreachable."""
    answer = await remote.run(render_outdated_script(wanted), within_s=LOOK_WITHIN_S)
    age = parse_outdated(answer.out)
    if age is None:
        said = answer.err.strip()[-_TAIL:]
        raise StepFailed(f"{wanted.name}: could not find out what is outdated: {said}")
    return age
