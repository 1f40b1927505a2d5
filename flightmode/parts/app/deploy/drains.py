"""Keeps customers away from a machine while its application restarts.

Each drain is in the machines' record before it is made.  So the next deploy ends it, from any
computer, and never ends one that the user has made.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from typing import Final

from flightmode.errors import (
    ConfigError,
    DeployUnfinished,
    DrainRefused,
    FlightmodeError,
    InterfaceError,
    NodeUnreachable,
    NoEntry,
    StoreError,
    StoreUnknown,
)
from flightmode.model.app.deploy_record import DeployDrain
from flightmode.model.web.entry import REPORT_EVERY_S, MachineDrain
from flightmode.model.web.entry_overview import DRAIN_PATH, UNDRAIN_PATH, EntryOverview
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.state import Problem
from flightmode.parts.entry.drain.rules import progress, wishes
from flightmode.parts.entry.state.node_requests import fetch_overview, post_request, wait_for_rule
from flightmode.parts.entry.state.rules.overview import PendingCondition, classify_entries, has_fresh_records, is_app_up
from flightmode.shell_template import sh

_STORED_WITHIN_S: Final = 60.0
FOLLOW_S: Final = 8 * REPORT_EVERY_S
"""How long the entries may take to apply a drain, or to notice a healthy application."""
_NODE_FAILURES: Final = (InterfaceError, StoreError, ConfigError)
"""Failures to ask the nodes.  A ConfigError is about the operator's certificate."""


class DeployTraffic:
    """The drains of one run.  Without a cluster there is no entry, and nothing to drain."""

    def __init__(self, cluster: ClusterClient | None, machines: DeployMachines) -> None:
        self.cluster = cluster
        self._machines = machines
        self._report = machines.report

    async def refuse_without_nodes(self) -> None:
        """Raise NodeUnreachable if no drain can be made now.

        Otherwise a deploy would find that out only after its migration.
        """
        if node_failure := await self._find_node_failure():
            raise NodeUnreachable(
                "no machine can be drained. Repair the nodes first, or go "
                "back one release with `flightmode rollback`, which works without them.\n"
                f"Cause: {node_failure.message}",
                hint=node_failure.hint_text,
                changed_nothing=True,
            ) from node_failure

    async def _find_node_failure(self) -> FlightmodeError | None:
        """Return why the nodes can't record a drain, or None if they can."""
        try:
            overview = await self._read_entry_overview()
        except _NODE_FAILURES as failure:
            return failure
        if overview is None or has_fresh_records(overview):
            return None
        return StoreUnknown("etcd, which stores the drains, does not answer", hint="flightmode status")

    async def list_user_drains(self) -> frozenset[str]:
        """Return the machines whose drains must stay."""
        overview = await self._read_entry_overview()
        drains = overview.wishes.drains if overview else ()
        return frozenset(drain.machine for drain in drains if not self._is_own_drain(drain))

    async def list_other_serving(self, names: Sequence[str]) -> list[str]:
        """Return the other machines to which the entries send customers."""
        overview = await self._read_entry_overview()
        return sorted({*overview.site.machine_by_address.values()} - {*names}) if overview else []

    async def refuse_needless_downtime(self) -> None:
        """Raise DeployUnfinished if the user's drains would stop the run at its last machine."""
        overview = await self._read_entry_overview()
        idle = await self.list_user_drains()
        names = self._machines.present_names
        serving = [name for name in names if name not in idle]
        if overview and len(names) > 1 and len(serving) == 1 and _has_customers(overview, serving[0], is_up=False):
            drained = " and ".join(name for name in names if name in idle)
            raise _build_still_needed_error(serving[0], f"you have drained {drained}")

    async def drain_machine(self, machine: str, *, is_up: bool, at_any_cost: bool = False) -> None:
        """Drain the machine, and wait for its requests.  Says so if customers will see a gap.

        Raises DeployUnfinished if the gap can be avoided, unless `at_any_cost`.
        """
        overview = await self._read_entry_overview(machine)
        cluster = self.cluster
        if overview is None or cluster is None:
            if is_up:
                self._warn_of_downtime(machine, "without a web entry, nothing can be drained")
            return
        revision = overview.wishes_revision
        if progress.find_drain(overview, machine) is None:
            accepts_gap = at_any_cost or len(self._machines.present) == 1

            def list_waits_for_others(latest: EntryOverview) -> Sequence[PendingCondition]:
                is_stuck = _has_customers(latest, machine, is_up=is_up) and not _can_drain(latest, machine)
                return [PendingCondition("others", "", "no other machine serves customers")] if is_stuck else []

            within_s = 0 if accepts_gap else FOLLOW_S
            waited = await wait_for_rule(cluster, overview, list_waits_for_others, within_s, self._report)
            if waited.left and not accepts_gap:
                raise _build_still_needed_error(machine, "no other machine is known to serve them")
            if waited.left:
                self._warn_of_downtime(machine, "no other machine serves customers")
            if not _can_drain(waited.seen, machine):
                return
            self._report(f"{machine}: draining")
            revision = await self._request_drain(cluster, waited.seen, machine)
        pending = await self._wait_until_drained(cluster, overview, machine, revision)
        is_sent_to = any(condition.topic != "requests" for condition in pending)
        if is_sent_to and _has_customers(overview, machine, is_up=is_up) and not at_any_cost:
            listed = "".join(f"\n  {condition.text}" for condition in pending)
            raise DeployUnfinished(f"{machine} may still get requests, so it was not restarted:{listed}")
        for condition in pending:
            self._report(Caution(f"Continuing, although {condition.text}."))

    async def _wait_until_drained(
        self, cluster: ClusterClient, overview: EntryOverview, machine: str, revision: int
    ) -> Sequence[PendingCondition]:
        """Wait until the entries follow, and then for `app.stop_s`: a WebSocket may never end."""

        def list_waits(latest: EntryOverview) -> Sequence[PendingCondition]:
            return progress.list_drain_waits(latest, MachineDrain(machine, app_only=True), revision)

        def list_entry_waits(latest: EntryOverview) -> Sequence[PendingCondition]:
            return [condition for condition in list_waits(latest) if condition.topic != "requests"]

        waited = await wait_for_rule(cluster, overview, list_entry_waits, FOLLOW_S, self._report)
        if waited.left:
            return waited.left
        within_s = self._machines.config.app.stop_s
        return (await wait_for_rule(cluster, overview, list_waits, within_s, self._report)).left

    async def undrain_machine(self, machine: str, *, is_up: bool) -> Problem | None:
        """End our drain.  If the application `is_up`, wait until the entries send to it.

        Returns why they find it unhealthy, if they do.  Raises DeployUnfinished.
        """
        overview = await self._read_entry_overview(machine)
        cluster = self.cluster
        if overview is None or cluster is None:
            await self._record_drain(machine, None)
            return None
        request = progress.find_drain(overview, machine)
        revision = overview.wishes_revision
        is_drained_by_user = request is not None and not self._is_own_drain(request)
        if machine in self._machines.record.drained and not is_drained_by_user:
            revision = (await post_request(cluster, UNDRAIN_PATH, {"machine": machine}))["revision"]
            self._report(f"{machine}: undrained")
        await self._record_drain(machine, None)
        if is_drained_by_user:
            self._report(Caution(f"{machine} stays drained, as you had it."))
        if is_drained_by_user or not is_up:
            return None
        if not classify_entries(overview).living:
            self._report(Caution(f"No entry reports, so customers may not reach {machine} yet."))
            return None

        def list_waits(latest: EntryOverview) -> Sequence[PendingCondition]:
            # DNS follows by itself.  An entry that is down does not concern the application.
            waits = progress.list_undrain_waits(latest, machine, revision)
            return [condition for condition in waits if condition.topic not in ("dns", "floating", "entry")]

        waited = await wait_for_rule(cluster, overview, list_waits, FOLLOW_S, self._report)
        if any(condition.topic != "application" for condition in waited.left):
            raise DeployUnfinished(f"{machine} was not seen to get requests again:{waited.pending_text}")
        complaints = "\n".join(condition.text for condition in waited.left)
        if complaints and is_app_up(machine, classify_entries(waited.seen).living):
            # Its own entry reaches it.  So the link between the machines is at fault.
            self._report(Caution(f"The release works, but {complaints}. See `flightmode entry`."))
            return None
        return Problem(complaints) if complaints else None

    async def drain_skipped_machine(self, machine: str) -> None:
        """Drain a machine that was left out, without waiting for it."""
        overview = await self._read_entry_overview(machine)
        cluster = self.cluster
        if overview and cluster and _can_drain(overview, machine):
            request = progress.find_drain(overview, machine)
            if request is None:
                await self._request_drain(cluster, overview, machine)
            if request is None or self._is_own_drain(request):
                await post_request(cluster, DRAIN_PATH, {"machine": machine, "app_only": True, "is_behind": True})
            self._report(Caution(f"{machine} is drained, so no customer gets its old release."))
        else:
            self._warn_not_drained(machine)

    def _warn_not_drained(self, machine: str) -> None:
        text = f"{machine} can't be drained. When it is back, customers may get its old release."
        self._report(Caution(text))

    async def _request_drain(self, cluster: ClusterClient, overview: EntryOverview, machine: str) -> int:
        await self._record_drain(machine, DeployDrain(machine, overview.wall_s))
        try:
            accepted = await post_request(cluster, DRAIN_PATH, {"machine": machine, "app_only": True})
        except DrainRefused as refusal:
            await self._record_drain(machine, None)
            raise _build_still_needed_error(machine, "the other machines have just stopped serving") from refusal
        return int(accepted["revision"])

    async def _record_drain(self, machine: str, drain: DeployDrain | None) -> None:
        record = self._machines.record
        others = tuple(other for other in record.drains if other.machine != machine)
        drains = (*others, drain) if drain else others
        if drains != record.drains:
            await self._machines.save_record(replace(record, drains=drains))

    def _is_own_drain(self, request: MachineDrain) -> bool:
        return request.app_only and any(
            drain.machine == request.machine and abs(request.wall_s - drain.wall_s) < _STORED_WITHIN_S
            for drain in self._machines.record.drains
        )

    async def _read_entry_overview(self, machine: str = "") -> EntryOverview | None:
        """Return what the entries report.  None if there is no entry, or none yet for this machine."""
        if self.cluster is None:
            return None
        try:
            overview = await fetch_overview(self.cluster, hurries=True)
        except NoEntry:
            return None
        return overview if not machine or machine in overview.site.machine_by_address.values() else None

    def _warn_of_downtime(self, machine: str, why: str) -> None:
        self._report(Caution(f"{machine}: there is a gap while the application restarts: {why}."))


@asynccontextmanager
async def open_traffic(cluster_dir: ClusterDir, machines: DeployMachines) -> AsyncIterator[DeployTraffic]:
    """Return the drains of one run."""
    async with connect_to_nodes(cluster_dir) as cluster:
        yield DeployTraffic(cluster, machines)


@asynccontextmanager
async def connect_to_nodes(cluster_dir: ClusterDir) -> AsyncIterator[ClusterClient | None]:
    """Connect to the nodes, if there is a web entry."""
    if not cluster_dir.config.entry.domains:
        yield None
        return
    async with operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None)) as cluster:
        yield cluster


async def hurry_entries(cluster: ClusterClient | None) -> None:
    """Make the entries poll the nodes more often, so that they apply the first drain at once."""
    if cluster is not None:
        # This run may be what repairs the nodes.  The drain reports a failure that lasts.
        with suppress(FlightmodeError):
            await fetch_overview(cluster, hurries=True)


def _can_drain(overview: EntryOverview, machine: str) -> bool:
    try:
        wishes.add_drain(overview.wishes, MachineDrain(machine, app_only=True), overview)
    except DrainRefused:
        return False
    return True


def _has_customers(overview: EntryOverview, machine: str, *, is_up: bool) -> bool:
    """Whether a restart could fail requests.  `is_up` counts if an entry may serve in silence."""
    entries = classify_entries(overview)
    known = is_app_up(machine, entries.living)
    serves = is_up and bool(entries.unknown) if known is None else known
    return serves and overview.wishes.maintenance is None


def _build_still_needed_error(machine: str, why: str) -> DeployUnfinished:
    return DeployUnfinished(
        f"{machine} was not restarted, because your customers need it: {why}.\n"
        "Undrain or repair another machine, and repeat the command. To accept a gap instead, run "
        "`flightmode maintenance on` first, and `flightmode maintenance off` afterwards.",
        hint="flightmode entry",
    )


class OptionalTraffic(DeployTraffic):
    """Drains until the nodes fail once.  From then on it skips that, and says so.

    So `flightmode rollback` works without the nodes or their etcd.  A drain only spares customers a
    gap, and a broken release that stays costs them more.
    """

    def __init__(self, cluster: ClusterClient | None, machines: DeployMachines) -> None:
        super().__init__(cluster, machines)
        self._is_skipped = False

    def stop_asking_nodes(self, failure: FlightmodeError) -> None:
        """Ask the nodes no more."""
        self._is_skipped = True
        text = "Skipping the drains, and the check that the entries send requests."
        self._report(Caution(f"{text} Cause: {failure.message}"))

    async def refuse_without_nodes(self) -> None:
        if node_failure := await self._find_node_failure():
            self.stop_asking_nodes(node_failure)

    async def list_user_drains(self) -> frozenset[str]:
        return await self._run_unless_skipped(super().list_user_drains, frozenset[str]())

    async def list_other_serving(self, names: Sequence[str]) -> list[str]:
        ask = super().list_other_serving
        return await self._run_unless_skipped(lambda: ask(names), list[str]())

    async def refuse_needless_downtime(self) -> None:
        await self._run_unless_skipped(super().refuse_needless_downtime, None)

    async def drain_machine(self, machine: str, *, is_up: bool, at_any_cost: bool = False) -> None:
        drain = super().drain_machine
        await self._run_unless_skipped(lambda: drain(machine, is_up=is_up, at_any_cost=at_any_cost), None)
        if self._is_skipped and is_up:
            self._warn_of_downtime(machine, "it could not be drained")

    async def undrain_machine(self, machine: str, *, is_up: bool) -> Problem | None:
        undrain = super().undrain_machine
        problem = await self._run_unless_skipped(lambda: undrain(machine, is_up=is_up), None)
        # The record keeps the drain, so the next deploy ends it too.
        if self._is_skipped and machine in self._machines.record.drained:
            text = f"{machine} may still be drained. When the nodes answer again, run"
            self._report(Caution(f"{text} `{sh(t'flightmode undrain {machine}')}`."))
        return problem

    async def drain_skipped_machine(self, machine: str) -> None:
        drain = super().drain_skipped_machine
        await self._run_unless_skipped(lambda: drain(machine), None)
        if self._is_skipped:
            self._warn_not_drained(machine)

    async def _run_unless_skipped[T](self, work: Callable[[], Awaitable[T]], otherwise: T) -> T:
        if self._is_skipped:
            return otherwise
        try:
            return await work()
        except _NODE_FAILURES as failure:
            self.stop_asking_nodes(failure)
        except DeployUnfinished:
            # A wait also runs out if the nodes fall silent during it.
            if (node_failure := await self._find_node_failure()) is None:
                raise
            self.stop_asking_nodes(node_failure)
        return otherwise


@asynccontextmanager
async def open_optional_traffic(cluster_dir: ClusterDir, machines: DeployMachines) -> AsyncIterator[DeployTraffic]:
    """Like `open_traffic`, but an unusable certificate stops nothing."""
    async with AsyncExitStack() as stack:
        try:
            traffic = OptionalTraffic(await stack.enter_async_context(connect_to_nodes(cluster_dir)), machines)
        except ConfigError as failure:
            traffic = OptionalTraffic(None, machines)
            traffic.stop_asking_nodes(failure)
        yield traffic
