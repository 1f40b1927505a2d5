"""Finds a host's outdated Debian packages and stale processes, and plans the upgrade.

A package's new files serve nobody until the programs that have the old ones open start again; the
kernel's, until the host does.
"""

import asyncio
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from flightmode.config import Config
from flightmode.errors import StepFailed
from flightmode.provision.apt_install import UPDATE, locked_apt
from flightmode.provision.desired import AGENT, FENCE, PROXY, Role, Wanted
from flightmode.provision.plan import (
    Plan,
    Step,
    agent_restart,
    fence_restart,
    proxy_takeover,
)
from flightmode.provision.processes import PIDS_OF
from flightmode.remote.port import Remote

LOOK_WITHIN_S = 600.0
_TAIL = 1200
_UPGRADE = "upgrade --with-new-pkgs -y -q"
"""Never `dist-upgrade`: it may remove packages, and it might be one that we run."""


@dataclass(frozen=True, slots=True)
class Age:
    """What is old on a host."""

    packages: tuple[str, ...]
    """For which Debian has newer ones."""
    stale: frozenset[str]
    """Units of ours with a process that runs files which are replaced."""
    reboot: bool
    """A package has asked for it, or a newer kernel is there than the one that runs."""


NEWER_KERNEL = r"""
running=$(uname -r)
# 6.1.0-28-cloud-amd64, 6.12.41+deb13-cloud-amd64: both of the flavour cloud-amd64.
flavour=$(echo "$running" | sed -E 's/^[^-]+-([0-9][^-]*-)?//')
newest=$(dpkg-query -W -f '${db:Status-Status} ${Depends}\n' "linux-image-$flavour" 2>/dev/null |
    sed -nE 's/^installed (.*[ ,])?linux-image-([^ ,]+).*/\2/p')
[ -z "$newest" ] || [ "$newest" = "$running" ] || echo reboot
"""
"""The kernel that Debian boots is the one on which the package of the running flavour depends.  In
/boot others may lie, of other flavours and of earlier days, with higher numbers."""


def stale_units(units: Sequence[str]) -> str:
    """A shell script that names each unit which runs replaced files.  It exits if it can't tell."""
    return f"""{PIDS_OF}
old=' /(usr|lib|lib64|bin|sbin)/.*\\(deleted\\)$'
unknown() {{ echo "it is unknown whether $unit runs replaced files: $1" >&2; exit 1; }}
for unit in {shlex.join(units)}; do
    pids_of "$unit" || unknown "its processes could not be listed"
    for pid in $pids; do
        grep -qE "$old" "/proc/$pid/maps" 2>/dev/null
        case $? in
            0) echo "stale $unit"; break ;;
            1) ;;
            *) [ ! -e "/proc/$pid" ] || unknown "/proc/$pid/maps can't be read" ;;
        esac
    done
done"""


def script(wanted: Wanted) -> str:
    """A shell command that fetches the lists of packages and says what is old."""
    return f"""
{locked_apt(UPDATE)} >/dev/null || exit 1
apt-get -s -q {_UPGRADE} | awk '$1 == "Inst" {{ print "package " $2 }}'
{stale_units(wanted.units)}
[ ! -e /run/reboot-required ] || echo reboot
systemd-detect-virt --container --quiet || {{
{NEWER_KERNEL}}}
echo end
"""


def read(answer: str) -> Age | None:
    """None: the answer was cut off."""
    lines = [line.split() for line in answer.splitlines() if line.strip()]
    if not lines or lines[-1] != ["end"]:
        return None
    return Age(
        packages=tuple(sorted(rest[0] for kind, *rest in lines if kind == "package")),
        stale=frozenset(rest[0] for kind, *rest in lines if kind == "stale"),
        reboot=["reboot"] in lines,
    )


def plan(config: Config, wanted: Wanted, age: Age) -> Plan:
    """The next steps: packages first; what those make old is known only afterwards.  Pure.

    An application's machine is never rebooted: what else runs there is not ours.
    """
    if age.packages:
        title = f"upgrade {', '.join(age.packages)}"
        steps = [Step(title, locked_apt(_UPGRADE))]
    elif age.reboot and wanted.role is not Role.APP:
        # Later than the answer, so that the link ends well.
        later = "systemd-run --quiet --on-active=1 systemctl reboot"
        steps = [Step("reboot", later, reboots=True)]
    else:
        steps = [_restart(config, wanted, name) for name in wanted.units if name in age.stale]
    return Plan(wanted.name, (), tuple(steps))


def _restart(config: Config, wanted: Wanted, name: str) -> Step:
    if name == FENCE:
        return fence_restart(config, wanted)
    if name == PROXY:
        return proxy_takeover()
    if name == AGENT:
        return agent_restart()
    return Step(f"restart {name}", f"systemctl restart {name}")


async def plan_all(
    config: Config, hosts: Sequence[Wanted], remotes: Mapping[str, Remote]
) -> list[Plan]:
    """What is next on each.  Raises StepFailed, HostUnreachable."""
    ages = await asyncio.gather(*(look(remotes[each.name], each) for each in hosts))
    return [plan(config, each, age) for each, age in zip(hosts, ages, strict=True)]


async def look(remote: Remote, wanted: Wanted) -> Age:
    """What is old there.  Raises StepFailed, HostUnreachable."""
    answer = await remote.run(script(wanted), within_s=LOOK_WITHIN_S)
    age = read(answer.out)
    if age is None:
        said = answer.err.strip()[-_TAIL:]
        raise StepFailed(f"{wanted.name}: could not find out what is outdated: {said}")
    return age
