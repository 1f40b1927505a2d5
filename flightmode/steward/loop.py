"""The steward's loop: reads the store, claims duties, and runs those that are due."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

import structlog

from flightmode.errors import DutyLost, FlightmodeError, StoreError
from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.model.cluster.member import MemberRecord
from flightmode.steward.duty import Duty, DutyContext, DutyPlacement
from flightmode.steward.duty_claims import DutyClaim, DutyClaims
from flightmode.store import codec, keys
from flightmode.store.port import Compare, Put, Store
from flightmode.store.shared_read import SharedRead
from flightmode.store.stored_reports import StoredReports

_log = structlog.get_logger("steward")

TICK_S: Final = 5.0
_URGENT_TICK_S: Final = 1.0
_TRIES: Final = 3


@dataclass(frozen=True, slots=True)
class StewardClocks:
    """The wall clock, which may jump, and a monotonic clock for deadlines."""

    now_s: Callable[[], float]
    wall_s: Callable[[], float]


@dataclass(slots=True)
class _DutyRun:
    """The current or last run of a duty."""

    task: asyncio.Task[None]
    began_s: float
    alone: bool
    """Whether it runs the duty's `alone`, which needs no claim."""


class Steward:
    """Runs the duties of one node."""

    def __init__(self, me: str, cluster: str, store: Store, duties: Sequence[Duty], clocks: StewardClocks) -> None:
        self._me = me
        self._cluster = cluster
        self._store = store
        self._duties = duties
        self._clocks = clocks
        self._claims = DutyClaims(store, cluster, me, clocks.now_s)
        self._work: dict[str, _DutyRun] = {}
        self._records = SharedRead(lambda: store.read(keys.steward_prefix(cluster)))
        self.rounds = 0

    async def run(self) -> None:
        """Run until cancelled, then cancel all running duties."""
        try:
            while True:
                await self.run_round()
                self.rounds += 1
                urgent = any(duty.urgent(self._clocks.wall_s()) for duty in self._duties)
                await asyncio.sleep(_URGENT_TICK_S if urgent else TICK_S)
        finally:
            for duty in self._duties:
                await self._cancel_duty(duty)

    async def run_round(self) -> None:
        """Run one round.

        Without the store only `alone` runs, and a duty ends when its claim expires.
        """
        try:
            context = await self._read_cluster_state()
            held = await self._store.read(keys.steward_prefix(self._cluster))
        except StoreError as silence:
            _log.warning("the store does not answer", why=str(silence))
            for duty in self._duties:
                await self._run_duty_without_etcd(duty)
            return
        for duty in self._duties if context is not None else ():
            assert context is not None
            reports = _EtcdReports(self._cluster, self._records.read, self._store, duty, self._me)
            mine = duty.where is DutyPlacement.EVERYWHERE or (
                _can_run_here(duty.where, leads=context.leads)
                and duty.fit()
                and await self._claims.acquire_or_renew(duty, held, _leader_term_for_duty(duty, context))
            )
            if mine:
                found = DutyContext(self._me, context.wall_s, context.state, context.members, reports)
                self._start_duty_if_due(duty, partial(duty.work, found))
            elif duty.where is DutyPlacement.LEADER and context.leads and duty.alone is not None:
                # The store answers, but does not accept the leader's claim.
                await self._run_duty_without_etcd(duty)
            else:
                await self._cancel_duty(duty)

    async def _run_duty_without_etcd(self, duty: Duty) -> None:
        """End the duty's work if its claim has expired, and run its `alone`."""
        work = self._work.get(duty.name)
        claimed = duty.where is not DutyPlacement.EVERYWHERE and work is not None and not work.alone
        if claimed and not self._claims.still_holds(duty):
            await self._cancel_duty(duty)
        if duty.alone is not None:
            self._start_duty_if_due(duty, duty.alone, alone=True)

    async def _read_cluster_state(self) -> _ClusterSnapshot | None:
        """Read the cluster's state.  Returns None if there is no cluster yet."""
        taken = await self._store.read(keys.cluster_prefix(self._cluster))
        entry = taken.entries.get(keys.state(self._cluster))
        if entry is None:
            return None
        members = (
            codec.load_if_readable(MemberRecord, each.value)
            for key, each in taken.entries.items()
            if keys.parse_member_node(self._cluster, key) is not None
        )
        state = codec.load(ClusterState, entry.value)
        known = tuple(each for each in members if each is not None)
        return _ClusterSnapshot(self._clocks.wall_s(), state, known, state.leader == self._me)

    def _start_duty_if_due(self, duty: Duty, work: Callable[[], Awaitable[None]], *, alone: bool = False) -> None:
        """Start the duty, unless it is running or started less than `every_s` ago."""
        now_s, last = self._clocks.now_s(), self._work.get(duty.name)
        every_s = 0.0 if duty.urgent(self._clocks.wall_s()) else duty.every_s
        if last is not None and (not last.task.done() or now_s - last.began_s < every_s):
            return
        task = asyncio.create_task(_run_duty_logging_errors(duty, work), name=duty.name)
        self._work[duty.name] = _DutyRun(task, now_s, alone)

    async def _cancel_duty(self, duty: Duty) -> None:
        work = self._work.pop(duty.name, None)
        if work is not None and not work.task.done():
            _log.info("another node has the duty", duty=duty.name)
            work.task.cancel()
            await asyncio.wait({work.task})


@dataclass(frozen=True, slots=True)
class _ClusterSnapshot:
    """The cluster's state and members, as read from the store."""

    wall_s: float
    state: ClusterState
    members: tuple[MemberRecord, ...]
    leads: bool


def _can_run_here(where: DutyPlacement, *, leads: bool) -> bool:
    return where is DutyPlacement.ANYWHERE or (where is DutyPlacement.LEADER) is leads


def _leader_term_for_duty(duty: Duty, context: _ClusterSnapshot) -> int:
    return context.state.term if duty.where is DutyPlacement.LEADER else 0


async def _run_duty_logging_errors(duty: Duty, work: Callable[[], Awaitable[None]]) -> None:
    """Run one round of a duty.  An error is logged, and ends only this round."""
    try:
        await work()
    except FlightmodeError as failure:
        _log.warning("a duty failed", duty=duty.name, code=failure.code, why=failure.message)
    except Exception:
        _log.exception("internal error in a duty", duty=duty.name)


@dataclass(slots=True)
class _EtcdReports(StoredReports):
    """A duty's access to etcd for one round."""

    store: Store
    duty: Duty
    me: str

    async def publish(self, value: object) -> None:
        """Write the report if this node holds the duty.

        Retries, since a renewal may change the key.
        """
        key, report = keys.duty_holder(self.cluster, self.duty.name), codec.dump(value)
        put = Put(keys.duty_report(self.cluster, self.duty.name), report)
        for _ in range(_TRIES):
            entry = (await self.store.read(key)).entries.get(key)
            holding = None if entry is None else codec.load_if_readable(DutyClaim, entry.value)
            if entry is None or holding is None or holding.owner != self.me:
                break
            if (await self.store.commit((Compare(key, entry.mod_revision),), (put,))).succeeded:
                return
        raise DutyLost(f"another node has taken over the duty {self.duty.name}")
