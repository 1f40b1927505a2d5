"""Changes one machine at a time.  The cluster must be healthy before and after each."""

import asyncio
import shlex
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

from flightmode.config.derive import login_at
from flightmode.config.site import entry_machines
from flightmode.errors import (
    HostRefused,
    HostUnreachable,
    RequestRefused,
    RequestUnfinished,
    RequestWrong,
    StepFailed,
    typed,
)
from flightmode.operations.checks.extensions import extensions_work, with_standbys
from flightmode.operations.checks.health import (
    lacks,
    quiet,
    status_of,
    wait_for_entries,
    wait_until_agent_answers,
)
from flightmode.operations.checks.node_identity import nobody_has_moved
from flightmode.operations.clients.requests import Asking, by_operator, carry
from flightmode.operations.clients.ssh import remotes_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.pending_changes import nothing_is_unfinished
from flightmode.operations.local.progress import Report
from flightmode.parts.app.operations.rollout_steps import AppUpdate
from flightmode.parts.entry.operations.drained import bring_back, drained
from flightmode.parts.entry.operations.remove_entries import Removed, remove_entries
from flightmode.provision.apply import carry_out, prepare_for_plans
from flightmode.provision.bundle import bundle_of
from flightmode.provision.desired import Wanted
from flightmode.provision.parts import wanted
from flightmode.provision.plan import Plan
from flightmode.provision.release.wheels import Release
from flightmode.provision.rollout import host_order
from flightmode.remote.port import Remote
from flightmode.remote.ssh import REFUSED_AGAIN_S

SWITCHOVER_WITHIN_S = 60.0
_POLL_S = 0.2
_ASK_WITHIN_S = 10.0
BOOT_ID = "cat /proc/sys/kernel/random/boot_id"

Planner = Callable[[list[Wanted], Mapping[str, Remote]], Awaitable[list[Plan]]]
"""A function that plans the steps for these machines."""


class Rolling:
    """A change of all machines that clients should not notice."""

    def __init__(
        self,
        here: ClusterDir,
        planner: Planner,
        release: Release,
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
        nothing_is_unfinished(here, goes_on)
        self._here, self._planner, self._release = here, planner, release
        self._wait_s, self._report, self._rounds = wait_s, report, rounds
        self._lost, self._again = lost, drains_as
        self.drains = entry_machines(here.config) if drains_as else ()
        self._leaving: dict[str, Wanted] = {}
        self._with_app, self._planned = with_app, dict[str, tuple[Wanted, Plan]]()
        self.removed = Removed()
        """What became of the web entries that flightmode.toml no longer names."""

    async def primary(self) -> str:
        """Return the primary.  Raises RequestWrong if the cluster is not healthy."""
        return await primary_of(self._here, self._lost)

    async def all(self, *, primary_last: bool) -> int:
        """Update every machine, and return the number of steps.  May be repeated after any failure.

        `primary_last`: the steps disturb PostgreSQL, so switch over before the primary's turn.
        Raises RequestWrong, RequestRefused, RequestUnfinished, and what `carry_out` raises.
        """
        await nobody_has_moved(self._here, self._lost)
        steps, order = 0, self.order(await self.primary())
        if self._release.name:
            # For all machines at once: no build may begin, or fail, in the middle of an upgrade.
            hosts = [self.wanted(name) for name in order]
            async with remotes_of(self._here, hosts) as remotes:
                plans = await self._planner(hosts, remotes)
                await prepare_for_plans(plans, remotes, self._release, self._report)
        for name in order:
            steps += await self._turn(name, primary_last=primary_last)
        here, wait_s, leaving = self._here, self._wait_s, [*self._leaving.values()]
        # Check every entry, even without steps: an earlier run may have stopped at this check.
        entries = [self.wanted(name) for name in order if name in entry_machines(here.config)]
        await wait_for_entries(here, entries, wait_s)
        self._leaving = {}
        planned = [*self._planned.values()] if self._with_app else []
        app = AppUpdate(here, planned, self._report, self._lost)
        steps += await app.bring()
        self.removed = await remove_entries(here, leaving, wait_s=wait_s, report=self._report)
        return steps + self.removed.steps + await app.remove(keep=self.removed.kept)

    async def _turn(self, name: str, *, primary_last: bool) -> int:
        """Move customers and writes away from one machine if necessary, and update it."""
        here, again, report = self._here, self._again, self._report
        # Ask each time, because a failover may have changed the primary.
        leads = name == await self.primary() and primary_last
        has_steps = (leads or name in self.drains) and (await self.plans([name]))[0].steps
        async with AsyncExitStack() as stack:
            if has_steps and name in self.drains:
                await stack.enter_async_context(drained(here, name, again=again, report=report))
                leads = name == await self.primary() and primary_last
            if has_steps and leads:
                await self.switch_over(name)
            steps = await self._bring(name)
        if again:
            await bring_back(here, name, again=again, wait_s=self._wait_s, report=report)
        return steps

    def order(self, primary: str) -> list[str]:
        """Return the machines in order: witnesses, standbys, the primary, then the applications."""
        config = self._here.config
        nodes = [name for name in host_order.order(config, primary) if name not in self._lost]
        return [*nodes, *config.provision.apps]

    async def plans(self, names: list[str]) -> list[Plan]:
        """Return the remaining steps for these machines.  Changes nothing."""
        await nobody_has_moved(self._here, self._lost)
        hosts = [self.wanted(name) for name in names]
        async with remotes_of(self._here, hosts) as remotes:
            return await self._planner(hosts, remotes)

    async def _bring(self, name: str) -> int:
        """Update one machine, and wait until the cluster is healthy again."""
        host, steps, rebooted = self.wanted(name), 0, False
        for _ in range(self._rounds):
            before = ""
            async with remotes_of(self._here, [host]) as remotes:
                (plan,) = await self._planner([host], remotes)
                self._planned[name] = (host, plan)
                if plan.loses_entry:
                    self._leaving[name] = host
                if not plan.steps:
                    break
                if rebooted and _reboots(plan):
                    self.tell(
                        f"{name} still needs a reboot after rebooting: check which kernel it boots"
                    )
                    break
                if _reboots(plan):
                    before = (await remotes[name].run(BOOT_ID)).out
                await carry_out([plan], remotes, self._release, self._report)
            if _reboots(plan):
                await wait_for_reboot(self._here, host, before, self._wait_s)
                rebooted = True
            steps += len(plan.steps)
        if steps:
            await self._runs(host)
            await self.quiet()
        return steps

    async def _runs(self, host: Wanted) -> None:
        """Wait until all of the host's units run and its agent answers.

        The next machine's etcd must not stop before this one serves.
        Raises StepFailed, RequestUnfinished.
        """
        services = tuple(name for name in host.units if name.endswith(".service"))
        units = " ".join(services)
        all_active = f"for unit in {units}; do systemctl is-active $unit; done"
        command = f"timeout {self._wait_s:.0f} sh -c {shlex.quote(_each_active(services))}"
        async with remotes_of(self._here, [host]) as remotes:
            link = remotes[host.name]
            if (await link.run(command, within_s=self._wait_s + _ASK_WITHIN_S)).status != 0:
                said = (await link.run(all_active)).out
                text = f"{host.name}: some units are not running: {units}: {said.split()}"
                raise StepFailed(text, hint="flightmode logs")
        if host.name in self._here.config.nodes:
            await wait_until_agent_answers(self._here, host.name, self._wait_s)
        await wait_for_entries(self._here, [host], self._wait_s)

    def wanted(self, name: str) -> Wanted:
        """Return this machine's desired state."""
        config, toml = self._here.config, self._here.path.absolute()
        return wanted(config, name, bundle_of(config, toml, name))

    async def quiet(self) -> None:
        """Wait until the cluster has been healthy for a while.  Raises RequestUnfinished."""
        await quiet(self._here, self._wait_s, partial(lacks, lost=self._lost))

    async def switch_over(self, primary: str) -> None:
        """Switch over to another node.  Raises RequestRefused, RequestUnfinished."""
        hosts = [self.wanted(name) for name in with_standbys(await self.status(), primary)]
        async with remotes_of(self._here, hosts) as remotes:
            await extensions_work(self._here.config, primary, remotes)
        async with by_operator(self._here, self._here.tls(None, None)) as cluster:

            def led_by_another(status: dict[str, Any]) -> bool:
                return status["writes"] not in (None, primary)

            wish = Asking("/switchover", {}, SWITCHOVER_WITHIN_S, led_by_another)
            self.tell(f"switchover: {primary} is the primary, and is next to be updated")
            await carry(cluster, wish)
        if (await self.status())["writes"] == primary:
            raise RequestRefused(f"{primary} is the primary again", hint="flightmode why")
        await self.quiet()

    async def ask(self, path: str, name: str) -> None:
        """Send a request for one node, and wait until the cluster is healthy again."""
        async with by_operator(self._here, self._here.tls(None, None)) as cluster:
            await carry(cluster, Asking(path, {"node": name}, self._wait_s))
        await self.quiet()

    async def status(self) -> dict[str, Any]:
        """Return the status from the best informed node."""
        return await status_of(self._here)

    def tell(self, words: str) -> None:
        """Report progress."""
        self._report(words)


async def wait_for_reboot(here: ClusterDir, host: Wanted, before: str, wait_s: float) -> None:
    """Wait until the host answers after its reboot.  `before` is its previous `BOOT_ID`.

    Raises RequestUnfinished, HostKeyChanged.
    """
    until_s, last = time.monotonic() + wait_s, "the reboot has not started"
    while time.monotonic() < until_s:
        pause_s = _POLL_S
        try:
            async with remotes_of(here, [host]) as remotes:
                answer = await remotes[host.name].run(BOOT_ID, within_s=_ASK_WITHIN_S)
            if answer.status == 0 and answer.out != before:
                return
        except HostUnreachable as away:
            last = away.message
        except HostRefused as away:
            # During shutdown and boot, only root may log in.
            last, pause_s = away.message, REFUSED_AGAIN_S
        await asyncio.sleep(pause_s)
    text = f"{host.name} is not back from its reboot after {wait_s:.0f} s: {last}"
    raise RequestUnfinished(text, hint=f"ssh {login_at(here.config, host.host)}")


async def primary_of(here: ClusterDir, lost: Collection[str] = ()) -> str:
    """Return the primary.

    Raises RequestWrong if the cluster is not healthy, or NodeUnreachable.
    """
    status = await status_of(here)
    lacking = lacks(status, lost)
    if lacking:
        text = f"the cluster is not healthy: {'; '.join(lacking)}"
        raise RequestWrong(text, hint=f"flightmode status --config {typed(here.path)}")
    return str(status["writes"])


def _reboots(plan: Plan) -> bool:
    return any(step.reboots for step in plan.steps)


def _each_active(units: tuple[str, ...]) -> str:
    """Build a shell loop that waits for each unit.

    `is-active` with several succeeds if any one runs.
    """
    each = " && ".join(f"systemctl is-active --quiet {name}" for name in units)
    return f"until {each}; do sleep 0.2; done"
