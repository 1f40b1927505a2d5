"""Upgrades Flightmode or Debian's packages, one machine at a time."""

import asyncio
from collections.abc import Mapping
from dataclasses import replace

from flightmode.errors import typed
from flightmode.model.processes import AGENT, PROXY
from flightmode.operations.checks.node_identity import nobody_has_moved
from flightmode.operations.checks.proxies_heard import wait_for_proxies
from flightmode.operations.clients.ssh import remotes_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.pending_changes import nothing_is_unfinished
from flightmode.operations.local.progress import Report
from flightmode.operations.rollout.close_etcd import close_etcd
from flightmode.operations.rollout.order_keys import OrderKeyChange
from flightmode.operations.rollout.rolling import Rolling, primary_of
from flightmode.parts.app.operations.release_check import running_on, verify_release
from flightmode.provision import apt_upgrade
from flightmode.provision.apply import carry_out, plan_all
from flightmode.provision.desired import Wanted
from flightmode.provision.plan import Plan, proxy_takeover
from flightmode.provision.processes import Running
from flightmode.provision.release.wheels import NOTHING_NEW, build
from flightmode.provision.step import AppWork
from flightmode.remote.port import Remote

_ROUNDS = 4
"""Rounds per machine: the packages, then restarts or a reboot,
and both again if something is left."""


async def of_flightmode(here: ClusterDir, *, wait_s: float, report: Report) -> tuple[Rolling, str]:
    """Prepare the upgrade to the version that runs here, and return it with that version's name.

    Raises RequestWrong if the cluster is not healthy.
    """
    nothing_is_unfinished(here)
    await primary_of(here)
    report("building the Flightmode packages")
    release = await asyncio.to_thread(build)

    async def planner(hosts: list[Wanted], remotes: Mapping[str, Remote]) -> list[Plan]:
        plans = await plan_all(here.config, hosts, remotes, release, fence_too=True)
        return [replace(each, app=AppWork.NOTHING) for each in plans]

    return Rolling(here, planner, release, wait_s=wait_s, report=report), release.name


async def stranded_proxies(here: ClusterDir, rolling: Rolling) -> list[Plan]:
    """Plans that replace the proxies which an earlier upgrade left behind.  Changes nothing.

    They come before everything else.  Such a proxy asks etcd for the primary, and the earlier
    upgrade may have closed etcd to it: its clients would not follow the switchover.
    """
    hosts = [rolling.wanted(name) for name in here.machines]
    await nobody_has_moved(here)
    async with remotes_of(here, hosts) as remotes:
        found = await asyncio.gather(*(running_on(remotes[each.name], each) for each in hosts))
    return stranded({host.name: each for host, each in zip(hosts, found, strict=True)})


def stranded(running: Mapping[str, Running]) -> list[Plan]:
    """A takeover for each proxy that is behind both its own host and all agents.

    While an agent still runs the proxy's release, the proxy waits for its turn after the nodes.
    """
    processes = (process for host in running.values() for process in host.processes)
    agents = {process.release for process in processes if process.name == AGENT}
    return [
        Plan(name, (), (proxy_takeover(),))
        for name, host in running.items()
        if any(p.name == PROXY and p.release not in agents for p in host.behind(host.installed))
    ]


async def carry_out_upgrade(
    here: ClusterDir, rolling: Rolling, release: str, *, wait_s: float, report: Report
) -> int:
    """Upgrade all machines, and verify each process's release.  Returns the number of steps.

    Raises what `Rolling.all` and `verify_release` document.
    """
    first = await stranded_proxies(here, rolling)
    for plan in first:
        async with remotes_of(here, [rolling.wanted(plan.name)]) as remotes:
            await carry_out([plan], remotes, NOTHING_NEW, report)
    steps = len(first) + await rolling.all(primary_last=True)
    steps += await close_etcd(here, wait_s=wait_s, report=report)
    await verify_release(here, [rolling.wanted(name) for name in here.machines], release, report)
    steps += await OrderKeyChange(here, report).refuse_unsigned()
    await wait_for_proxies(here, here.machines, wait_s, report)
    return steps


def of_debian(
    here: ClusterDir, *, wait_s: float, report: Report
) -> tuple[Rolling, Mapping[str, apt_upgrade.Age]]:
    """Prepare the upgrade of Debian's packages.  Raises RequestWrong.

    The mapping fills while the upgrade runs: what the last look at each machine has found.
    """
    last: dict[str, apt_upgrade.Age] = {}

    async def planner(hosts: list[Wanted], remotes: Mapping[str, Remote]) -> list[Plan]:
        ages = await asyncio.gather(*(apt_upgrade.look(remotes[h.name], h) for h in hosts))
        found = list(zip(hosts, ages, strict=True))
        last.update({host.name: age for host, age in found})
        return [apt_upgrade.plan(here.config, host, age) for host, age in found]

    again = f"flightmode upgrade --system --config {typed(here.path)}"
    rolling = Rolling(
        here, planner, NOTHING_NEW, wait_s=wait_s, report=report, rounds=_ROUNDS, drains_as=again
    )
    return rolling, last
