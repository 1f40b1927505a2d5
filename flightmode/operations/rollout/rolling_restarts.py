"""Runs the restarts of `provision` one host at a time, while the cluster serves."""

import time
from collections.abc import Awaitable, Callable, Sequence

from flightmode.model.hosts.provision_progress import ProvisionProgress
from flightmode.operations.checks.cluster_health import (
    is_etcd_healthy,
    poll_for_primary,
    wait_until_agent_answers,
    wait_until_stable,
)
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.provision.apply import Say
from flightmode.provision.plan import HostPlan
from flightmode.provision.rollout.host_restart_order import (
    list_new_problems,
    order_nodes,
    restarts_etcd,
    run_host_by_host,
    split_after_packages,
    split_off_etcd_restart,
    split_off_proxy_takeover,
)

_FOUND_WITHIN_S = 15.0
"""How long to wait for a primary.  A running failover has finished by then."""
_ETCD_WITHIN_S = 60.0
"""How long an etcd restart waits for the other members before it goes ahead anyway.  The nodes'
promises bridge an outage of etcd, and the restart may be the cure."""


async def install_on_standbys_first(
    cluster_dir: ClusterDir, plans: Sequence[HostPlan], does: Callable[[Sequence[HostPlan]], Awaitable[None]]
) -> list[HostPlan]:
    """Give serving nodes their new extensions, the primary last, and return the remaining steps.

    Otherwise a client could use an extension that the standby lacks after a failover.
    """
    apart = [split_after_packages(each) for each in plans]
    due = {first.name: first for first, _ in apart if first.steps}
    if not due:
        return list(plans)
    found = await poll_for_primary(cluster_dir, _FOUND_WITHIN_S)
    for name in order_nodes(cluster_dir.config, None if found is None else found.writes):
        if name in due:
            await does([due[name]])
    return [rest for _, rest in apart]


async def restart_hosts_in_turn(
    cluster_dir: ClusterDir,
    plans: Sequence[HostPlan],
    does: Callable[[Sequence[HostPlan]], Awaitable[None]],
    say: Say,
    *,
    wait_s: float,
) -> None:
    """Run the restarts host by host.  Raises RequestUnfinished, and what `carry_out` raises."""
    if not any(each.steps for each in plans):
        return
    found = await poll_for_primary(cluster_dir, _FOUND_WITHIN_S)
    primary = None if found is None else found.writes
    nodes = [each.name for each in plans if each.name in cluster_dir.config.nodes]
    if found is None or not found.store_reachable:
        # etcd is down, as after expired certificates.  Restart all members together, because one
        # alone would wait for the others.
        apart = [split_off_etcd_restart(each) for each in plans]
        await does([etcd for etcd, _ in apart])
        plans = [others for _, others in apart]

    async def ordered() -> list[str]:
        now = await poll_for_primary(cluster_dir, 0.0)
        return order_nodes(cluster_dir.config, (None if now is None else now.writes) or primary)

    async def turn(plan: HostPlan) -> None:
        # A member that has just started for the first time may still be joining.
        if restarts_etcd(plan):
            await is_etcd_healthy(cluster_dir, nodes, _ETCD_WITHIN_S)
        if plan.name not in cluster_dir.config.nodes:
            # A proxy only hands its clients to a successor that knows the primary.
            await poll_for_primary(cluster_dir, wait_s)
        await does([plan])

    async def back(name: str) -> None:
        if name not in cluster_dir.config.nodes:
            return
        began_s = time.monotonic()
        await wait_until_agent_answers(cluster_dir, name, wait_s)
        if primary is not None:
            await wait_until_stable(cluster_dir, wait_s, lambda now: list_new_problems(found, now))
        (of,) = (each.of for each in plans if each.name == name)
        told = "the node answers, and the cluster is as healthy as before"
        took_s = time.monotonic() - began_s
        say(ProvisionProgress(name, of, of, told, ended=True, took_s=took_s))

    # The nodes' own proxies come last: there may be no primary until all nodes have restarted.
    split = [split_off_proxy_takeover(each) for each in plans if each.name in nodes]
    apps = [each for each in plans if each.name not in nodes]
    await run_host_by_host([*(first for first, _ in split), *apps], ordered, turn, back)
    for proxy in (last for _, last in split if last.steps):
        await poll_for_primary(cluster_dir, wait_s)
        await does([proxy])
