"""Keeps customers away from a machine while its application restarts.

Each drain is in the machines' record before it is made.  So the next deploy ends it, from any
computer, and never ends one that the user has made.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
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
    RequestWrong,
    StoreError,
    StoreUnknown,
)
from flightmode.model.entry import REPORT_EVERY_S, Drain
from flightmode.model.entry_overview import DRAIN_PATH, UNDRAIN_PATH, EntryOverview
from flightmode.operations.clients.api import Cluster
from flightmode.operations.clients.requests import by_operator
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress import Caution
from flightmode.parts.app.operations.machines import Machines
from flightmode.parts.app.operations.rule import OwnDrain
from flightmode.parts.entry.operations.nodes import overview, wait_for, wish_for
from flightmode.parts.entry.rules import drain as rules
from flightmode.parts.entry.rules import wishes
from flightmode.parts.entry.rules.drain import Wait
from flightmode.parts.entry.rules.overview import entries_of, knows_records

_STORED_WITHIN_S: Final = 60.0
FOLLOW_S: Final = 8 * REPORT_EVERY_S
"""How long the entries may take to follow a wish, or to notice a healthy application."""
OF_THE_NODES: Final = (InterfaceError, StoreError, ConfigError)
"""Failures to ask the nodes.  A ConfigError is about the operator's certificate."""


class Traffic:
    """The drains of one run.  Without a cluster there is no entry, and nothing to drain."""

    def __init__(self, cluster: Cluster | None, machines: Machines) -> None:
        self._cluster, self._machines, self._report = cluster, machines, machines.report

    async def refuse_without_nodes(self) -> None:
        """Raise NodeUnreachable if no drain can be made now.

        Otherwise a deploy would find that out only after its migration.
        """
        if silence := await self._silence():
            raise NodeUnreachable(
                "no machine can be drained, so nothing was changed. Repair the nodes first, or go "
                "back one release with `flightmode rollback`, which works without them.\n"
                f"Cause: {silence.message}",
                hint=silence.hint_text,
            ) from silence

    async def _silence(self) -> FlightmodeError | None:
        """Return why the nodes can't record a drain, or None if they can."""
        try:
            seen = await self._overview()
        except OF_THE_NODES as failure:
            return failure
        if seen is None or knows_records(seen):
            return None
        return StoreUnknown(
            "etcd, which stores the drains, does not answer", hint="flightmode status"
        )

    async def drained_by_user(self) -> frozenset[str]:
        """Return the machines whose drains must stay."""
        seen = await self._overview()
        drains = seen.wishes.drains if seen else ()
        return frozenset(each.machine for each in drains if not self._owns(each))

    async def machines_besides(self, names: Sequence[str]) -> list[str]:
        """Return the other machines to which the entries send customers."""
        seen = await self._overview()
        return sorted({*seen.site.addresses.values()} - {*names}) if seen else []

    async def refuse_needless_gap(self) -> None:
        """Raise DeployUnfinished if the user's drains would stop the run at its last machine."""
        seen, idle = await self._overview(), await self.drained_by_user()
        names = [each.name for each in self._machines.present]
        left = [name for name in names if name not in idle]
        if seen and len(left) == 1 < len(names) and _has_customers(seen, left[0], is_up=False):
            drained = " and ".join(name for name in names if name in idle)
            raise _is_needed(left[0], f"you have drained {drained}")

    async def take_out(self, machine: str, *, is_up: bool, at_any_cost: bool = False) -> None:
        """Drain the machine, and wait for its requests.  Says so if customers will see a gap.

        Raises DeployUnfinished if the gap can be avoided, unless `at_any_cost`.
        """
        seen, cluster = await self._overview(machine), self._cluster
        if seen is None or cluster is None:
            if is_up:
                self._gap(machine, "without a web entry, nothing can be drained")
            return
        revision = seen.wishes_revision
        if rules.drain_of(seen, machine) is None:
            may_pause = at_any_cost or len(self._machines.present) == 1

            def rule(now: EntryOverview) -> Sequence[Wait]:
                is_stuck = _has_customers(now, machine, is_up=is_up) and not _can_drain(
                    now, machine
                )
                return [Wait("others", "", "no other machine serves customers")] if is_stuck else []

            waited = await wait_for(cluster, seen, rule, 0 if may_pause else FOLLOW_S, self._report)
            if waited.left and not may_pause:
                raise _is_needed(machine, "no other machine is known to serve them")
            if waited.left:
                self._gap(machine, "no other machine serves customers")
            if not _can_drain(waited.seen, machine):
                return
            self._report(f"{machine}: draining")
            revision = await self._drain(cluster, waited.seen, machine)
        left = await self._until_quiet(cluster, seen, machine, revision)
        is_sent_to = any(each.topic != "requests" for each in left)
        if is_sent_to and _has_customers(seen, machine, is_up=is_up) and not at_any_cost:
            listed = "".join(f"\n  {each.text}" for each in left)
            raise DeployUnfinished(
                f"{machine} may still get requests, so it was not restarted:{listed}"
            )
        for each in left:
            self._report(Caution(f"Continuing, although {each.text}."))

    async def _until_quiet(
        self, cluster: Cluster, seen: EntryOverview, machine: str, revision: int
    ) -> Sequence[Wait]:
        """Wait until the entries follow, and then for `app.stop_s`: a WebSocket may never end."""

        def quiet(now: EntryOverview) -> Sequence[Wait]:
            return rules.until_quiet(now, Drain(machine, app_only=True), revision)

        def followed(now: EntryOverview) -> Sequence[Wait]:
            return [each for each in quiet(now) if each.topic != "requests"]

        waited = await wait_for(cluster, seen, followed, FOLLOW_S, self._report)
        if waited.left:
            return waited.left
        within_s = self._machines.config.app.stop_s
        return (await wait_for(cluster, seen, quiet, within_s, self._report)).left

    async def put_back(self, machine: str, *, is_up: bool) -> str:
        """End our drain.  If the application `is_up`, wait until the entries send to it.

        Returns why they find it unhealthy, if they do.  Raises DeployUnfinished.
        """
        seen, cluster = await self._overview(machine), self._cluster
        if seen is None or cluster is None:
            await self._note(machine, None)
            return ""
        wish, revision = rules.drain_of(seen, machine), seen.wishes_revision
        is_users = wish is not None and not self._owns(wish)
        if machine in self._machines.record.drained and not is_users:
            revision = (await wish_for(cluster, UNDRAIN_PATH, {"machine": machine}))["revision"]
            self._report(f"{machine}: undrained")
        await self._note(machine, None)
        if is_users:
            self._report(Caution(f"{machine} stays drained, as you had it."))
        if is_users or not is_up:
            return ""
        if not entries_of(seen).living:
            self._report(Caution(f"No entry reports, so customers may not reach {machine} yet."))
            return ""

        def rule(now: EntryOverview) -> Sequence[Wait]:
            # DNS follows by itself.  An entry that is down does not concern the application.
            waits = rules.until_back(now, machine, revision)
            return [each for each in waits if each.topic not in ("dns", "floating", "entry")]

        waited = await wait_for(cluster, seen, rule, FOLLOW_S, self._report)
        if any(each.topic != "application" for each in waited.left):
            raise DeployUnfinished(f"{machine} was not seen to get requests again:{waited.listed}")
        problem = "\n".join(each.text for each in waited.left)
        if problem and wishes.app_is_up(machine, entries_of(waited.seen).living):
            # Its own entry reaches it.  So the link between the machines is at fault.
            self._report(Caution(f"The release works, but {problem}. See `flightmode entry`."))
            return ""
        return problem

    async def hold(self, machine: str) -> None:
        """Drain a machine that was left out, without waiting for it."""
        seen, cluster = await self._overview(machine), self._cluster
        if seen and cluster and _can_drain(seen, machine):
            wish = rules.drain_of(seen, machine)
            if wish is None:
                await self._drain(cluster, seen, machine)
            if wish is None or self._owns(wish):
                # Older nodes refuse this field.  Their `status` shows the drain without its reason.
                with suppress(RequestWrong):
                    body = {"machine": machine, "app_only": True, "is_behind": True}
                    await wish_for(cluster, DRAIN_PATH, body)
            self._report(Caution(f"{machine} is drained, so no customer gets its old release."))
        else:
            self._not_held(machine)

    def _not_held(self, machine: str) -> None:
        text = f"{machine} can't be drained. When it is back, customers may get its old release."
        self._report(Caution(text))

    async def _drain(self, cluster: Cluster, seen: EntryOverview, machine: str) -> int:
        await self._note(machine, OwnDrain(machine, seen.wall_s))
        try:
            accepted = await wish_for(cluster, DRAIN_PATH, {"machine": machine, "app_only": True})
        except DrainRefused as refusal:
            await self._note(machine, None)
            raise _is_needed(machine, "the other machines have just stopped serving") from refusal
        return int(accepted["revision"])

    async def _note(self, machine: str, drain: OwnDrain | None) -> None:
        record = self._machines.record
        others = tuple(each for each in record.drains if each.machine != machine)
        if (drains := (*others, drain) if drain else others) != record.drains:
            await self._machines.save(replace(record, drains=drains))

    def _owns(self, wish: Drain) -> bool:
        return wish.app_only and any(
            each.machine == wish.machine and abs(wish.wall_s - each.wall_s) < _STORED_WITHIN_S
            for each in self._machines.record.drains
        )

    async def _overview(self, machine: str = "") -> EntryOverview | None:
        """Return None if there is no entry, or none yet for this machine."""
        if self._cluster is None:
            return None
        try:
            seen = await overview(self._cluster)
        except NoEntry:
            return None
        return seen if not machine or machine in seen.site.addresses.values() else None

    def _gap(self, machine: str, why: str) -> None:
        self._report(Caution(f"{machine}: there is a gap while the application restarts: {why}."))


@asynccontextmanager
async def traffic_of(here: ClusterDir, machines: Machines) -> AsyncIterator[Traffic]:
    """Return the drains of one run."""
    async with nodes_of(here) as cluster:
        yield Traffic(cluster, machines)


@asynccontextmanager
async def nodes_of(here: ClusterDir) -> AsyncIterator[Cluster | None]:
    """Connect to the nodes, if there is a web entry."""
    if not here.config.entry.domains:
        yield None
        return
    async with by_operator(here, here.tls(None, None)) as cluster:
        yield cluster


def _can_drain(seen: EntryOverview, machine: str) -> bool:
    try:
        wishes.drain(seen.wishes, Drain(machine, app_only=True), seen)
    except DrainRefused:
        return False
    return True


def _has_customers(seen: EntryOverview, machine: str, *, is_up: bool) -> bool:
    """Whether a restart could fail requests.  `is_up` counts if an entry may serve in silence."""
    entries = entries_of(seen)
    known = wishes.app_is_up(machine, entries.living)
    serves = is_up and bool(entries.unknown) if known is None else known
    return serves and seen.wishes.maintenance is None


def _is_needed(machine: str, why: str) -> DeployUnfinished:
    return DeployUnfinished(
        f"{machine} was not restarted, because your customers need it: {why}.\n"
        "Undrain or repair another machine, and repeat the command. To accept a gap instead, run "
        "`flightmode maintenance on` first, and `flightmode maintenance off` afterwards.",
        hint="flightmode entry",
    )
