"""Upgrades Flightmode or Debian's packages, one machine at a time."""

import asyncio
from collections.abc import Mapping
from dataclasses import replace

from flightmode.operations.checks.node_identity import check_no_node_moved
from flightmode.operations.checks.verify_running_releases import read_running_releases, verify_release
from flightmode.operations.checks.wait_for_proxy_reports import wait_for_proxies
from flightmode.operations.checks.witness_wal_port import warn_of_unreachable_store
from flightmode.operations.clients.ssh import connect_to_hosts
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Report
from flightmode.operations.local.unfinished_node_replacements import require_nothing_pending
from flightmode.operations.rollout.revoke_departed_apps import refuse_blank_apps
from flightmode.operations.rollout.rolling_update import RollingUpdate, find_primary
from flightmode.provision import apt_upgrade
from flightmode.provision.apply import plan_all_hosts
from flightmode.provision.desired.desired_state import WAL_SENDER, DesiredHost
from flightmode.provision.facts.probe_process_releases import HostProcesses
from flightmode.provision.plan import HostPlan
from flightmode.provision.release.wheels import NOTHING_NEW, build_release
from flightmode.provision.step import AppWork
from flightmode.remote.port import RemoteHost
from flightmode.shell_template import sh

_ROUNDS = 4
"""Rounds per machine: the packages, then restarts or a reboot,
and both again if something is left."""


async def prepare_release_upgrade(
    cluster_dir: ClusterDir, *, wait_s: float, report: Report
) -> tuple[RollingUpdate, str]:
    """Prepare the upgrade to the version that runs here, and return it with that version's name.

    Raises RequestWrong if the cluster is not healthy.
    """
    require_nothing_pending(cluster_dir)
    await find_primary(cluster_dir)
    report("building the Flightmode packages")
    release = await asyncio.to_thread(build_release)

    async def planner(hosts: list[DesiredHost], remotes: Mapping[str, RemoteHost]) -> list[HostPlan]:
        await refuse_blank_apps(cluster_dir, remotes)
        plans = await plan_all_hosts(
            cluster_dir.config, hosts, remotes, release, fence_too=True, is_preview=cluster_dir.is_draft
        )
        return [replace(each, app=AppWork.NOTHING) for each in plans]

    return RollingUpdate(cluster_dir, planner, release, wait_s=wait_s, report=report), release.name


async def read_all_releases(cluster_dir: ClusterDir, rolling: RollingUpdate) -> dict[str, HostProcesses]:
    """Ask each machine which releases it runs.  Changes nothing."""
    hosts = [rolling.desired_host(name) for name in cluster_dir.machines]
    await check_no_node_moved(cluster_dir)
    async with connect_to_hosts(cluster_dir, hosts) as remotes:
        found = await asyncio.gather(*(read_running_releases(remotes[each.name], each) for each in hosts))
    return {host.name: each for host, each in zip(hosts, found, strict=True)}


async def upgrade_and_verify(
    cluster_dir: ClusterDir, rolling: RollingUpdate, release: str, *, wait_s: float, report: Report
) -> int:
    """Upgrade all machines, and verify each process's release.  Returns the number of steps.

    Raises what `RollingUpdate.update_all` and `verify_release` document.
    """
    steps = await rolling.update_all(primary_last=True)
    await verify_release(cluster_dir, [rolling.desired_host(name) for name in cluster_dir.machines], release, report)
    await wait_for_proxies(cluster_dir, cluster_dir.machines, wait_s, report)
    senders = [each for each in map(rolling.desired_host, cluster_dir.config.nodes) if WAL_SENDER in each.units]
    async with connect_to_hosts(cluster_dir, senders) as remotes:
        await warn_of_unreachable_store(cluster_dir.config, remotes, report)
    return steps


def prepare_os_upgrade(
    cluster_dir: ClusterDir, *, wait_s: float, report: Report
) -> tuple[RollingUpdate, Mapping[str, apt_upgrade.OutdatedSoftware]]:
    """Prepare the upgrade of Debian's packages.  Raises RequestWrong.

    The mapping fills while the upgrade runs: what the last look at each machine has found.
    """
    last: dict[str, apt_upgrade.OutdatedSoftware] = {}

    async def planner(hosts: list[DesiredHost], remotes: Mapping[str, RemoteHost]) -> list[HostPlan]:
        ages = await asyncio.gather(*(apt_upgrade.inspect_outdated(remotes[h.name], h) for h in hosts))
        found = list(zip(hosts, ages, strict=True))
        last.update({host.name: age for host, age in found})
        return [apt_upgrade.plan_os_upgrade(cluster_dir.config, host, age) for host, age in found]

    again = sh(t"flightmode upgrade --system --config {cluster_dir.path}")
    rolling = RollingUpdate(
        cluster_dir, planner, NOTHING_NEW, wait_s=wait_s, report=report, rounds=_ROUNDS, drains_as=again
    )
    return rolling, last
