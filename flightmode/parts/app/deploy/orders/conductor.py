"""Carries out one order on a database node, through the machines' runners.

All of a conductor's state is in etcd and on the machines.  So it may die at any step, and the next one continues.
"""

import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

from flightmode.config.derived.derive_entry_site import candidate_app_machines
from flightmode.config.release_settings import apply_release_settings
from flightmode.errors import (
    ChunksMissing,
    DeployUnfinished,
    FlightmodeError,
    HostUnreachable,
    MachineLeftOut,
    NoEarlierRelease,
    ReleaseUnhealthy,
)
from flightmode.model.app.release_watch import ReleaseWatch, Symptom, TrialVerdict
from flightmode.model.app.releases import ALL_PROCESSES, WEB_SERVER, DeployResult, OrderKind, OrderRequest
from flightmode.model.web.entry_overview import EntryOverview
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution
from flightmode.parts.app.deploy.drains import open_traffic
from flightmode.parts.app.deploy.lagging_machines import catch_up
from flightmode.parts.app.deploy.orders.customer_judge import CustomerJudge
from flightmode.parts.app.deploy.orders.session import (
    ConductedMachines,
    OrderSession,
    choose_catch_up_settings,
    dump_serving_settings,
)
from flightmode.parts.app.deploy.release_change import ReleaseChange
from flightmode.parts.app.deploy.restart import restart_everywhere
from flightmode.parts.app.deploy.rules.next_step import is_schema_incompatible
from flightmode.parts.app.deploy.rules.orders import close_trial, has_unfinished_trial, watch_return
from flightmode.parts.app.deploy.rules.release_comparison import begin_watch, is_rollback_automatic, order_by_customers
from flightmode.parts.app.machines.deploy_machines import CATCH_UP_HOLDER, DeployMachines
from flightmode.parts.app.machines.links import MachineLink, open_links
from flightmode.parts.app.machines.trusted_digests import compute_digest
from flightmode.parts.app.machines.unit_scripts import list_app_units
from flightmode.parts.app.release.archive import read_image, read_plan
from flightmode.parts.entry.state.node_requests import fetch_overview

OpenRunner = Callable[[str, Mapping[str, Any]], Awaitable[MachineLink]]
"""Connects to a machine's runner, whose steps then have these settings."""


@dataclass(slots=True)
class Conductor:
    """One attempt to carry out an order."""

    cluster_dir: ClusterDir
    session: OrderSession
    open_runner: OpenRunner
    archives: Path
    """Where this node keeps the uploads."""
    keys: Sequence[str]
    """The keys that sign and verify the machines' copies of the record."""

    @property
    def _request(self) -> OrderRequest:
        return self.session.order.request

    async def carry_out(self) -> DeployResult:
        """Carry out the order.  If a machine is lost on the way, try once more without it.

        Raises the same errors as a deploy or a rollback over SSH.
        """
        try:
            if self.session.order.starts > 1:
                return await self._attempt_again()
            return await self._attempt(is_repeated=False)
        except DeployUnfinished as failure:
            if not isinstance(failure.__cause__, HostUnreachable):
                raise
            self.session.report(Caution(failure.__cause__.message))
            return await self._attempt_again()

    async def _attempt_again(self) -> DeployResult:
        try:
            return await self._attempt(is_repeated=True)
        except FlightmodeError as failure:
            # An earlier attempt may have changed the machines.
            failure.changed_nothing = False
            raise

    async def _attempt(self, *, is_repeated: bool) -> DeployResult:
        """Connect to the runners, lock the machines, and make the change."""
        request = self._request
        provisioned = dump_serving_settings(self.cluster_dir.config)
        settings = request.settings
        if request.kind is OrderKind.CATCH_UP:
            settings = choose_catch_up_settings(self.session.record, provisioned)
        cluster_dir = replace(self.cluster_dir, config=apply_release_settings(self.cluster_dir.config, settings))
        names = candidate_app_machines(cluster_dir.config)
        # A machine may be left out because it answers, but never finishes a step.
        included = [name for name in names if name not in request.without]
        optional = included if is_repeated or not self._needs_all_machines() else ()
        async with open_links(included, lambda name: self.open_runner(name, settings), optional) as links:
            if not links:
                raise MachineLeftOut("no runner of the application's machines answers", hint="flightmode status")
            machines = ConductedMachines(cluster_dir.config, links, self.keys, self.session, provisioned)
            if request.kind is OrderKind.CATCH_UP:
                return await self._catch_up(cluster_dir, machines)
            machines.left_out = tuple(name for name in names if name not in links)
            async with self._lock(cluster_dir, machines) as change:
                return await self._change(change)

    def _needs_all_machines(self) -> bool:
        """Whether a machine that does not answer makes the order fail.

        Somebody must then repeat the command with `--without`.  A deploy can wait for that, and the owner can do it
        for a rollback.  The other orders are repairs, which must not wait for a person.
        """
        request = self._request
        return request.kind is OrderKind.DEPLOY or (request.kind is OrderKind.ROLLBACK and bool(request.owner_files))

    @asynccontextmanager
    async def _lock(self, cluster_dir: ClusterDir, machines: ConductedMachines) -> AsyncIterator[ReleaseChange]:
        async with machines.hold_lock(self._describe_holder()), open_traffic(cluster_dir, machines) as traffic:
            await traffic.refuse_without_nodes()
            yield ReleaseChange(cluster_dir, machines, traffic, lambda: self._request.owner_files)

    def _describe_holder(self) -> str:
        return f"the cluster, for {self.session.order.by[:100]},"

    async def _change(self, change: ReleaseChange) -> DeployResult:
        match self._request.kind:
            case OrderKind.DEPLOY:
                return await self._deploy(change)
            case OrderKind.ROLLBACK:
                return await self._roll_back(change)
            case OrderKind.TRIAL:
                return await self._run_trial(change)
            case _:
                return await self._restart(change)

    # --------------------------------------------------------------------- deploy

    async def _deploy(self, change: ReleaseChange) -> DeployResult:
        machines = change.machines
        assert isinstance(machines, ConductedMachines)
        if self.session.seen:
            await self._finish_rolling_back(change)
        await self._give_up_if_rolled_back(machines)
        await self._give_up_if_machines_are_lost(machines)
        archive = self._read_archive()
        release = await change.choose_free_name(self._request.release, self._request.digest)
        if release != self._request.release:
            await self.session.name_release(release)
        request = self._request
        judge = None
        previous = machines.record.good
        if (cluster := change.traffic.cluster) and previous not in ("", request.release):
            overview = await _read_overview_and_sort_machines(cluster, machines)
            machines.watch = begin_watch(request.release, previous, overview, overview.wall_s)
            if is_rollback_automatic(machines.config, is_flying=request.during_flight):
                judge = partial(self._find_harm, machines.watch, CustomerJudge(cluster, self.session.report, overview))
        if archive is not None and (image := read_image(archive)):
            machines.layers = tuple(layer.key for layer in image.layers)
        try:
            return await change.deploy(
                request.release,
                request.digest,
                archive,
                may_stop_at_findings=request.stops_at_findings,
                read_chunk=self._read_upload,
                judge=judge,
                pauses=request.pauses,
            )
        except ChunksMissing:
            # The next deploy must upload all layers.
            await self.session.update(lambda record: replace(record, layers={}))
            await machines.save_record(replace(machines.record, target=""))
            raise

    def _read_upload(self, digest: str) -> bytes:
        return (self.archives / digest).read_bytes()

    async def _find_harm(
        self, watch: ReleaseWatch, judge: CustomerJudge, changed: Sequence[str], others: Sequence[str]
    ) -> str:
        self.session.seen = await judge.find_harm(changed, others)
        if self.session.seen:
            await self.session.update(lambda record: watch_return(record, watch, time.time()))
        return self.session.seen

    async def _finish_rolling_back(self, change: ReleaseChange) -> NoReturn:
        """Roll back a release that was found harmful before a machine was lost.  Raises ReleaseUnhealthy.

        The earlier verdict is used, because no machine may be left to compare with.
        """
        good = change.machines.record.good
        with suppress(MachineLeftOut):
            await change.roll_back(good)
        text = f"{self._request.release} fails for customers: {self.session.seen}"
        raise ReleaseUnhealthy(f"{text}\nThe machines that answer have {good} again. No migration was undone.")

    async def _give_up_if_rolled_back(self, machines: DeployMachines) -> None:
        """Raise DeployUnfinished if this deploy has begun, and was rolled back since.

        A rollback over SSH does that, and so may an earlier conductor that died before it wrote the outcome.
        """
        order = self.session.record.order
        release = self._request.release
        record = machines.record
        if order is not None and order.has_begun and (record.target or record.good) != release:
            await machines.publish_record()
            raise DeployUnfinished(
                f"the deploy of {release} was interrupted, and has been taken back, so it was not continued. "
                "The migration may have run.",
                hint="flightmode status",
            )

    async def _give_up_if_machines_are_lost(self, machines: DeployMachines) -> None:
        """Raise DeployUnfinished if a machine was lost before the others began to switch.

        That machine may still be migrating.  But after an incompatible migration, only the new release can serve.
        So one that may have committed is repeated on another machine.  `migration/fence.py` keeps them apart.
        """
        lost = [name for name in machines.left_out if name not in self._request.without]
        record = machines.record
        release = self._request.release
        has_begun_switching = any(
            machine.current == release or machine.name in record.drained for machine in machines.present
        )
        must_finish = record.may_be_incompatible or is_schema_incompatible(record, machines.present)
        if not lost or has_begun_switching or must_finish:
            return
        if record.target == release:
            await machines.save_record(replace(record, target=""))
        options = " ".join(f"--without {name}" for name in lost)
        raise DeployUnfinished(
            f"{' and '.join(lost)} stopped answering, so the deploy was given up. The other machines keep "
            f"{record.good or 'no release'}, but the migration may have run.\n"
            f"Repeat the command when all machines are back, or with `{options}`.",
            hint="flightmode status",
        )

    def _read_archive(self) -> bytes | None:
        """Return the upload.  Without it, a machine that has built the release can supply it."""
        digest = self._request.digest
        try:
            archive = self._read_upload(digest)
        except FileNotFoundError:
            return None
        if compute_digest(archive) != digest:
            raise DeployUnfinished(f"the upload on {self.session.order.node} is damaged. Repeat the command.")
        # A plan that can't be used must fail before the record says that a change has begun.
        read_plan(archive)
        read_image(archive)
        return archive

    # --------------------------------------------------------------------- rollback and trial

    async def _roll_back(self, change: ReleaseChange) -> DeployResult:
        request = self._request
        wanted = change.machines.record.good
        named = request.release or (wanted if request.gives_up else "")
        release = change.choose_rollback_release(named, is_chosen=request.is_chosen)
        # Store the name, so that a later conductor doesn't go back a second release.
        await self.session.name_release(release)
        return await change.roll_back(release)

    async def _run_trial(self, change: ReleaseChange) -> DeployResult:
        """Give one machine the previous release.  The others follow only if its customers do better.

        That release's workers run only when all machines have it.  So a trial for tasks is judged after the last one.
        """
        watch = self.session.record.watch
        cluster = change.traffic.cluster
        if watch is None or cluster is None or change.machines.record.good not in (watch.release, watch.previous):
            raise NoEarlierRelease("another release runs by now, so none was rolled back", hint="flightmode status")
        if watch.verdict is not None:
            self._apply_earlier_verdict(watch, watch.verdict, change.machines)
        before = await _read_overview_and_sort_machines(cluster, change.machines, watch)
        judge = CustomerJudge(cluster, self.session.report, before)

        async def find_objection(changed: Sequence[str], others: Sequence[str]) -> str:
            verdict = watch.verdict or await judge.judge_trial(changed, others, watch)
            if verdict is None:
                return ""
            self.session.seen = verdict.seen
            await self.session.update(lambda record: replace(record, watch=replace(watch, verdict=verdict)))
            return "" if verdict.is_better else verdict.seen

        release = change.choose_rollback_release(watch.previous)
        is_for_tasks = watch.suspicion is not None and watch.suspicion.symptom is Symptom.FAILED_TASKS
        return await change.roll_back(release, find_objection, judges_all=is_for_tasks)

    def _apply_earlier_verdict(self, watch: ReleaseWatch, verdict: TrialVerdict, machines: DeployMachines) -> None:
        """Raise ReleaseUnhealthy if an interrupted trial has rejected the previous release, and has already left it."""
        self.session.seen = verdict.seen
        if not verdict.is_better and all(machine.current != watch.previous for machine in machines.present):
            raise ReleaseUnhealthy(f"{watch.previous} does no better for customers: {verdict.seen}")

    # --------------------------------------------------------------------- restart and catch-up

    async def _restart(self, change: ReleaseChange) -> DeployResult:
        machines = change.machines
        machines.refuse_disputed_record()
        process = self._request.process
        unit = machines.instance.web_unit if process == WEB_SERVER else machines.instance.unit_name(process)
        units = list_app_units(machines.config) if process == ALL_PROCESSES else [unit]
        for name in machines.left_out:
            self.session.report(Caution(f"{name} does not answer, so nothing is restarted there."))
        restarted = await restart_everywhere(machines, change.traffic, units)
        return DeployResult(restarted, machines.record.good, restarted=restarted)

    async def _catch_up(self, cluster_dir: ClusterDir, machines: ConductedMachines) -> DeployResult:
        await self._close_unfinished_trial(machines)
        has_all = machines.links.keys() == set(candidate_app_machines(cluster_dir.config))
        if not has_all:
            await machines.read_state()
            _refuse_switching_the_last_machine(machines)
        changed = await catch_up(cluster_dir, machines, CATCH_UP_HOLDER)
        # This is how the cluster learns of a rollback over SSH, and of the releases from before an upgrade.
        # Its first record needs all machines, because any of them may have the newest copy.
        if has_all or self.session.record.deploys is not None:
            await machines.publish_record()
        names = tuple(machines.present_names)
        return DeployResult(names, machines.record.good, restarted=tuple(changed))

    async def _close_unfinished_trial(self, machines: DeployMachines) -> None:
        """End the change that a failed trial has left open, so that the machines can catch up without a person."""
        record = self.session.record
        if record.deploys is None or not has_unfinished_trial(record, record.deploys):
            return
        async with machines.hold_lock(CATCH_UP_HOLDER):
            machines.refuse_disputed_record()
            # A rollback over SSH may have ended it meanwhile.
            if has_unfinished_trial(record, machines.record):
                await machines.save_record(close_trial(record, machines.record))


def _refuse_switching_the_last_machine(machines: DeployMachines) -> None:
    """Raise DeployUnfinished if machines are serving, but none of them has the wanted release.

    It is called while a machine doesn't answer.  If the release failed on the others, none would be left to serve.
    """
    record = machines.record
    serving = [machine for machine in machines.present if machine.current and machine.name not in record.drained]
    if serving and all(machine.current != record.good for machine in machines.present):
        text = f"{serving[0].name} keeps its release, because no other machine can serve while it is switched"
        raise DeployUnfinished(text, hint="flightmode status")


async def _read_overview_and_sort_machines(
    cluster: ClusterClient, machines: DeployMachines, watch: ReleaseWatch | None = None
) -> EntryOverview:
    """Return the entries' overview.  Sort the machines so that the first one has customers, as a canary must."""
    overview = await fetch_overview(cluster, hurries=True)
    sorted_names = order_by_customers(list(machines.seen), overview, watch)
    machines.seen = {name: machines.seen[name] for name in sorted_names}
    return overview
