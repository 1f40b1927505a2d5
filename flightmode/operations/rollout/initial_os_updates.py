"""Installs Debian's updates on new nodes, before `provision` starts anything on them.

Until then a reboot costs nothing, and all of them can reboot at once.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final

from flightmode.model.hosts.host_process_releases import CURRENT
from flightmode.model.text.plural import format_count
from flightmode.operations.clients.ssh import connect_to_hosts
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Report
from flightmode.operations.rollout.rolling_update import BOOT_ID, wait_for_reboot
from flightmode.provision import apt_upgrade
from flightmode.provision.apply import run_plans
from flightmode.provision.apt_upgrade import OutdatedSoftware
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.release.wheels import NOTHING_NEW

IS_FRESH: Final = f"[ ! -L {CURRENT} ] && ! cat /proc/[0-9]*/comm 2>/dev/null | grep -qxE 'postgres|postmaster'"
"""Succeeds on a machine that never had Flightmode, and runs no PostgreSQL that we might adopt."""
_REBOOT_S: Final = 300.0

Agrees = Callable[[str], bool]
"""Gets a description of what is pending, and says whether to install it."""


async def update_fresh_nodes(
    cluster_dir: ClusterDir, hosts: Sequence[DesiredHost], agrees: Agrees, report: Report
) -> bool:
    """Offer the pending updates of the fresh nodes among `hosts`, and reboot those that need it.

    Returns whether there was anything to offer.  May be repeated.  Raises like `provision`.
    """
    hosts = list_fresh_candidates(hosts, {each.host for each in cluster_dir.config.provision.apps.values()})
    async with connect_to_hosts(cluster_dir, hosts) as remotes:
        answers = await asyncio.gather(*(remotes[each.name].run(IS_FRESH) for each in hosts))
        hosts = [host for host, answer in zip(hosts, answers, strict=True) if answer.status == 0]
        if hosts:
            report(f"looking for security updates on {', '.join(each.name for each in hosts)}")
        found = await asyncio.gather(*(apt_upgrade.inspect_outdated(remotes[h.name], h) for h in hosts))
    ages = {h.name: age for h, age in zip(hosts, found, strict=True) if age.security or age.reboot}
    if ages and agrees(describe_pending_updates(ages)):
        await _install_updates(cluster_dir, [each for each in hosts if each.name in ages], report)
    return bool(ages)


async def _install_updates(cluster_dir: ClusterDir, hosts: Sequence[DesiredHost], report: Report) -> None:
    """Install the packages, and then look again, because only then is a new kernel there."""
    boots: dict[str, str] = {}
    async with connect_to_hosts(cluster_dir, hosts) as remotes:
        for _ in range(2):
            left = [each for each in hosts if each.name not in boots]
            plans = await apt_upgrade.plan_os_upgrades(cluster_dir.config, left, remotes)
            for each in plans:
                if any(step.reboots for step in each.steps):
                    boots[each.name] = (await remotes[each.name].run(BOOT_ID)).out
            await run_plans(plans, remotes, NOTHING_NEW, report)
    for host in hosts:
        if host.name in boots:
            await wait_for_reboot(cluster_dir, host, boots[host.name], _REBOOT_S)


def list_fresh_candidates(hosts: Sequence[DesiredHost], of_apps: Collection[str]) -> list[DesiredHost]:
    """Return the hosts that are not at an application's address, without the units they lack."""
    return [replace(each, units=()) for each in hosts if each.host not in of_apps]


def describe_pending_updates(ages: Mapping[str, OutdatedSoftware]) -> str:
    """Describe what these machines lack, like "ams is missing 32 security updates"."""
    return "; ".join(
        f"{name} is missing {format_count(age.security, 'security update')}"
        if age.security
        else f"{name} needs a reboot"
        for name, age in ages.items()
    )
