"""Changes one machine at a time.  The cluster must be healthy before and after each."""

import asyncio
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

from flightmode.config.derived.derive_entry_site import entry_machines
from flightmode.config.derived.derived_values import list_database_nodes
from flightmode.errors import (
    HostRefused,
    HostUnreachable,
    RequestRefused,
    RequestUnfinished,
    RequestWrong,
    StepFailed,
)
from flightmode.health.finding_codes import ServerLibraryMissing
from flightmode.hooks import load_all_hooks
from flightmode.model.monitoring.status import Status
from flightmode.operations.checks.cluster_health import (
    fetch_status,
    list_health_problems,
    wait_for_entries,
    wait_until_agent_answers,
    wait_until_stable,
)
from flightmode.operations.checks.extensions_before_switchover import check_standby_extensions, primary_and_standbys
from flightmode.operations.checks.node_identity import check_no_node_moved
from flightmode.operations.checks.storage_change import check_new_storage
from flightmode.operations.clients.ssh import connect_to_hosts
from flightmode.operations.clients.submit_and_await_request import OperatorRequest, operator_client, submit_and_wait
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.operations.local.unfinished_node_replacements import require_nothing_pending
from flightmode.operations.rollout.hooks import Rollout, RolloutHooks, end_drains, finish_rollout
from flightmode.operations.rollout.machine_access_interface import Planner
from flightmode.operations.switchover import require_slots_on_standby
from flightmode.polling import Poll
from flightmode.provision.apply import prepare_release_for_plans, run_plans
from flightmode.provision.desired.desired_state import OPTIONAL_UNITS, DesiredHost
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.host_file_bundle import load_host_bundle
from flightmode.provision.plan import HostPlan
from flightmode.provision.release.wheels import FlightmodeRelease
from flightmode.provision.rollout import host_restart_order
from flightmode.provision.step import list_cautions
from flightmode.remote.port import RemoteHost
from flightmode.shell_template import sh

SWITCHOVER_WITHIN_S = 60.0
_POLL_S = 0.2
_ASK_WITHIN_S = 10.0
_LIBRARY_S = 35.0
"""Nodes and proxies notice a repaired server library within this time."""
BOOT_ID = "cat /proc/sys/kernel/random/boot_id"


class RollingUpdate:
    """A change of all machines that clients should not notice."""

    def __init__(
        self,
        cluster_dir: ClusterDir,
        planner: Planner,
        release: FlightmodeRelease,
        *,
        wait_s: float,
        report: Report,
        rounds: int = 1,
        goes_on: Sequence[Path] = (),
        lost: Collection[str] = (),
        drains_as: str = "",
        with_app: bool = False,
    ) -> None:
        """Raise RequestWrong if another operation was interrupted.

        A machine is planned up to `rounds` times, as long as that finds steps.  `goes_on` are the
        records of interrupted operations that this one finishes.  The nodes in `lost` are skipped.
        With `drains_as`, the user's command, each entry machine is drained for its turn.
        Only `with_app` does a running application get its changed settings.
        """
        require_nothing_pending(cluster_dir, goes_on)
        self._cluster_dir, self._planner, self._release = cluster_dir, planner, release
        self._wait_s, self._report, self._rounds = wait_s, report, rounds
        self._lost, self._again = lost, drains_as
        self.drains = entry_machines(cluster_dir.config) if drains_as else ()
        self._planned = dict[str, tuple[DesiredHost, HostPlan]]()
        self._warned = set[str]()
        self.rollout = Rollout(cluster_dir, (), wait_s, report, lost, with_app)
        """What the parts have done, and left, in `update_all`."""

    async def find_healthy_primary(self) -> str:
        """Return the primary.  Raises RequestWrong if the cluster is not healthy."""
        return await find_primary(self._cluster_dir, self._lost)

    async def update_all(self, *, primary_last: bool) -> int:
        """Update every machine, and return the number of steps.  May be repeated after any failure.

        `primary_last`: the steps disturb PostgreSQL, so switch over before the primary's turn.
        Raises RequestWrong, RequestRefused, RequestUnfinished, and what `run_plans` raises.
        """
        await check_no_node_moved(self._cluster_dir, self._lost)
        steps = 0
        order = self.order_machines(await self.find_healthy_primary())
        # Whatever it is for, this installs flightmode.toml, and so any edit of [backup].
        nodes = [name for name in order if name in list_database_nodes(self._cluster_dir.config)]
        await check_new_storage(self._cluster_dir, partial(self.plan_machines, nodes), self._report)
        if self._release.name:
            # For all machines at once: no build may begin, or fail, in the middle of an upgrade.
            hosts = [self.desired_host(name) for name in order]
            async with connect_to_hosts(self._cluster_dir, hosts) as remotes:
                plans = await self._plan_hosts(hosts, remotes)
                await prepare_release_for_plans(plans, remotes, self._release, self._report)
                first = [host_restart_order.split_off_preparation(each)[0] for each in plans]
                await run_plans(first, remotes, self._release, self._report)
                steps += sum(len(each.steps) for each in first)
        for name in order:
            steps += await self._drain_and_update(name, primary_last=primary_last)
        cluster_dir, wait_s = self._cluster_dir, self._wait_s
        # Check every entry, even without steps: an earlier run may have stopped at this check.
        entries = [self.desired_host(name) for name in order if name in entry_machines(cluster_dir.config)]
        await wait_for_entries(cluster_dir, entries, wait_s)
        self.rollout = replace(self.rollout, planned=[*self._planned.values()], caught_up=[], kept=[])
        return steps + await finish_rollout(self.rollout)

    async def _drain_and_update(self, name: str, *, primary_last: bool) -> int:
        """Move customers and writes away from one machine if necessary, and update it."""
        cluster_dir, again, report = self._cluster_dir, self._again, self._report
        # Ask each time, because a failover may have changed the primary.
        leads = name == await self.find_healthy_primary() and primary_last
        has_steps = (leads or name in self.drains) and (await self.plan_machines([name]))[0].steps
        async with AsyncExitStack() as stack:
            if has_steps and name in self.drains:
                for part in load_all_hooks(RolloutHooks):
                    await stack.enter_async_context(part.drain_machine(cluster_dir, name, again, report))
                leads = name == await self.find_healthy_primary() and primary_last
            if has_steps and leads:
                await self.switch_over(name)
            steps = await self._update_machine(name)
        if again:
            await end_drains(cluster_dir, name, again=again, wait_s=self._wait_s, report=report)
        return steps

    def order_machines(self, primary: str) -> list[str]:
        """Return the machines in order: witnesses, standbys, the primary, then the applications."""
        config = self._cluster_dir.config
        nodes = [name for name in host_restart_order.order_nodes(config, primary) if name not in self._lost]
        return [*nodes, *config.provision.apps]

    async def plan_machines(self, names: list[str]) -> list[HostPlan]:
        """Return the remaining steps for these machines.  Changes nothing."""
        await check_no_node_moved(self._cluster_dir, self._lost)
        hosts = [self.desired_host(name) for name in names]
        async with connect_to_hosts(self._cluster_dir, hosts) as remotes:
            return await self._plan_hosts(hosts, remotes)

    async def _plan_hosts(self, hosts: list[DesiredHost], remotes: Mapping[str, RemoteHost]) -> list[HostPlan]:
        """Plan them, and report each caution once, also that of a plan without steps."""
        plans = await self._planner(hosts, remotes)
        for words in list_cautions(plans):
            if words not in self._warned:
                self._warned.add(words)
                self._report(Caution(words))
        return plans

    async def _update_machine(self, name: str) -> int:
        """Update one machine, and wait until the cluster is healthy again."""
        host, steps, rebooted = self.desired_host(name), 0, False
        for _ in range(self._rounds):
            before = ""
            async with connect_to_hosts(self._cluster_dir, [host]) as remotes:
                (plan,) = await self._plan_hosts([host], remotes)
                self._planned[name] = (host, plan)
                if not plan.steps:
                    break
                if rebooted and _has_reboot_step(plan):
                    self.report_progress(f"{name} still needs a reboot after rebooting: check which kernel it boots")
                    break
                if _has_reboot_step(plan):
                    before = (await remotes[name].run(BOOT_ID)).out
                    await self._run_reboot_plan(plan, remotes)
                else:
                    await run_plans([plan], remotes, self._release, self._report)
            if _has_reboot_step(plan):
                await wait_for_reboot(self._cluster_dir, host, before, self._wait_s)
                rebooted = True
            steps += len(plan.steps)
        if steps:
            await self._wait_until_running(host)
            await self.wait_until_stable()
        return steps

    async def _run_reboot_plan(self, plan: HostPlan, remotes: Mapping[str, RemoteHost]) -> None:
        """While the machine waits for its workers' tasks, another one may fail, or this one may become the primary."""
        waiting, rebooting = host_restart_order.split_off_long_wait(plan)
        if waiting.steps:
            await run_plans([waiting], remotes, self._release, self._report)
            await self.wait_until_stable()
            if await self.find_healthy_primary() == plan.name:
                await self.switch_over(plan.name)
        await run_plans([rebooting], remotes, self._release, self._report)

    async def _wait_until_running(self, host: DesiredHost) -> None:
        """Wait until all of the host's units run and its agent answers.

        The next machine's etcd must not stop before this one serves.
        Raises StepFailed, RequestUnfinished.
        """
        services = tuple(name for name in host.units if name.endswith(".service") and name not in OPTIONAL_UNITS)
        units = " ".join(services)
        all_active = f"for unit in {units}; do systemctl is-active $unit; done"
        command = sh(t"timeout {self._wait_s:.0f} sh -c {_render_wait_for_units(services)}")
        async with connect_to_hosts(self._cluster_dir, [host]) as remotes:
            link = remotes[host.name]
            if (await link.run(command, within_s=self._wait_s + _ASK_WITHIN_S)).status != 0:
                said = (await link.run(all_active)).out
                text = f"{host.name}: some units are not running: {units}: {said.split()}"
                raise StepFailed(text, hint="flightmode logs")
        if host.name in self._cluster_dir.config.nodes:
            await wait_until_agent_answers(self._cluster_dir, host.name, self._wait_s)
        await wait_for_entries(self._cluster_dir, [host], self._wait_s)

    def desired_host(self, name: str) -> DesiredHost:
        """Return this machine's desired state."""
        config, toml = self._cluster_dir.config, self._cluster_dir.path.absolute()
        return build_desired_host(config, name, load_host_bundle(config, toml, name))

    async def wait_until_stable(self) -> None:
        """Wait until the cluster has been healthy for a while.  Raises RequestUnfinished."""
        await wait_until_stable(self._cluster_dir, self._wait_s, partial(list_health_problems, lost=self._lost))

    async def switch_over(self, primary: str) -> None:
        """Switch over to another node.  Raises RequestRefused, RequestUnfinished."""
        hosts = [self.desired_host(name) for name in primary_and_standbys(await self.fetch_status(), primary)]
        async with connect_to_hosts(self._cluster_dir, hosts) as remotes:
            await check_standby_extensions(self._cluster_dir.config, primary, remotes)
        await self._wait_for_standby_library(primary)
        async with operator_client(self._cluster_dir, self._cluster_dir.find_operator_cert(None, None)) as cluster:
            await require_slots_on_standby(cluster)

            def led_by_another(status: Status) -> bool:
                return status.writes not in (None, primary)

            request = OperatorRequest("/switchover", {}, SWITCHOVER_WITHIN_S, led_by_another)
            self.report_progress(f"switchover: {primary} is the primary, and is next to be updated")
            await submit_and_wait(cluster, request)
        if (await self.fetch_status()).writes == primary:
            raise RequestRefused(f"{primary} is the primary again", hint="flightmode why")
        await self.wait_until_stable()

    async def _wait_for_standby_library(self, primary: str) -> None:
        """Wait a while for a standby whose server library may just have been built.  The API judges the result."""
        async for _ in Poll(_LIBRARY_S, _POLL_S):
            findings = (await self.fetch_status()).findings
            if all(each.node in (None, primary) for each in findings if each.code == ServerLibraryMissing.code):
                return

    async def submit_node_request(self, path: str, name: str) -> None:
        """Send a request for one node, and wait until the cluster is healthy again."""
        async with operator_client(self._cluster_dir, self._cluster_dir.find_operator_cert(None, None)) as cluster:
            await submit_and_wait(cluster, OperatorRequest(path, {"node": name}, self._wait_s))
        await self.wait_until_stable()

    async def fetch_status(self) -> Status:
        """Return the status from the best informed node."""
        return await fetch_status(self._cluster_dir)

    def report_progress(self, words: str) -> None:
        """Report progress."""
        self._report(words)


async def wait_for_reboot(cluster_dir: ClusterDir, host: DesiredHost, before: str, wait_s: float) -> None:
    """Wait until the host answers after its reboot.  `before` is its previous `BOOT_ID`.

    Raises RequestUnfinished, HostKeyChanged.
    """
    until_s, last = time.monotonic() + wait_s, "the reboot has not started"
    while time.monotonic() < until_s:
        try:
            async with connect_to_hosts(cluster_dir, [host]) as remotes:
                answer = await remotes[host.name].run(BOOT_ID, within_s=_ASK_WITHIN_S)
            if answer.status == 0 and answer.out != before:
                return
        except (HostUnreachable, HostRefused) as away:
            # During shutdown and boot, only root may log in.
            last = away.message
        # `ssh_pool` spaces out the connections.
        await asyncio.sleep(_POLL_S)
    text = f"{host.name} is not back from its reboot after {wait_s:.0f} s: {last}"
    raise RequestUnfinished(text, hint=f"ssh {cluster_dir.ssh_arguments(host.host)}")


async def find_primary(cluster_dir: ClusterDir, lost: Collection[str] = ()) -> str:
    """Return the primary.

    Raises RequestWrong if the cluster is not healthy, or NodeUnreachable.
    """
    status = await fetch_status(cluster_dir)
    lacking = list_health_problems(status, lost)
    if lacking:
        text = f"the cluster is not healthy: {'; '.join(lacking)}"
        raise RequestWrong(text, hint=sh(t"flightmode status --config {cluster_dir.path}"))
    return str(status.writes)


def _has_reboot_step(plan: HostPlan) -> bool:
    return any(step.reboots for step in plan.steps)


def _render_wait_for_units(units: tuple[str, ...]) -> str:
    """Build a shell loop that waits for each unit.

    `is-active` with several succeeds if any one runs.
    """
    each = " && ".join(f"systemctl is-active --quiet {name}" for name in units)
    return f"until {each}; do sleep 0.2; done"
