"""Keeps the cache's writes when a node is about to restart, or to leave the cluster."""

from contextlib import AsyncExitStack

from flightmode.config.derived.derived_values import cache_of
from flightmode.errors import HostKeyChanged, HostRefused, HostUnreachable, StepFailed
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.operations.nodes.reinstall import load_desired_host
from flightmode.operations.rollout.machine_access_interface import ClusterAccess
from flightmode.parts.cache.provision.plan import STEP_DOWN
from flightmode.provision.apply import run_plans
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.provision.step import HostPlan


async def step_down_node(cluster_dir: ClusterDir, name: str, access: ClusterAccess, report: Report) -> None:
    """Hand over while the other nodes' firewalls still admit this one.  Raises StepFailed.

    A machine without SSH must remain replaceable, so it only gets a caution.
    """
    cache = cache_of(cluster_dir.config)
    if cache is None or name not in (each.name for each in cache.servers):
        return
    hosts = [load_desired_host(cluster_dir, name)]
    async with AsyncExitStack() as stack:
        try:
            remotes = await stack.enter_async_context(access.connect_to_hosts(cluster_dir, hosts))
            # A cloud image accepts root's key, and refuses only the first command.
            await remotes[name].run("true")
        except HostUnreachable, HostRefused, HostKeyChanged:
            report(Caution(f"SSH does not reach {name}. If the cache's primary still runs there, it may lose writes."))
            return
        try:
            await run_plans([HostPlan(name, (), (STEP_DOWN,))], remotes, NOTHING_NEW, report)
        except (StepFailed, HostUnreachable, HostRefused) as failure:
            text = f"{failure.message}. If {name} is broken, power it off first. The cache may then lose writes"
            raise StepFailed(text, hint="flightmode explain FM781") from None
