"""Keeps the peer lease: the promises that this node has given and received (S6).

It answers outside the loop, because an iteration takes a second while etcd is silent, and the
fence's deadline keeps approaching. A promise and a claim never overlap. A node promises nothing
while it is about to claim or its claim is in doubt, and it sends no claim while it has promised.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

import structlog

from flightmode.agent.clock import Clock
from flightmode.agent.freeze_detector import FreezeDetector
from flightmode.decide.lease import may_give_promise, nodes_to_ask_for_promise, promise_deadline_s, promise_duration_s
from flightmode.errors import FenceError, FenceRefused
from flightmode.fence.port import Fence
from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.model.cluster.lease import PeerLease
from flightmode.model.cluster.policy import Policy
from flightmode.store.read_freshness_tracker import StoreViewTracker

_log = structlog.get_logger("agent.lease")

LONG_AGO_S = -1e9
_NEVER = (-1.0, 0.0)
# The fence gets a new deadline only if it is at least this much later than its current one.
_WORTH_S = 0.3


class LeaseBook:
    """Tracks the promises that this agent process has given and received.

    Implements `flightmode.heartbeat.port.PeerLeases`.
    """

    def __init__(self, me: str, policy: Policy, tracker: StoreViewTracker, clock: Clock) -> None:
        self._me = me
        self._policy = policy
        self._tracker = tracker
        self._clock = clock
        self.steady = FreezeDetector(clock)
        self._claiming = False
        self.alone = True
        """Whether no other machine has this node's name.

        If one does, this node promises nothing, because that machine could break the promise.
        """
        self._news = asyncio.Event()
        self.telling = asyncio.Lock()
        """Held while a deadline is sent to the fence, so that deadlines arrive in order."""
        self.granted_until_s = LONG_AGO_S
        """This node has promised not to claim before this time, on its own clock."""
        self.leased: PeerLease | None = None
        """The newest promise that this node has received."""

    # ------------------------------------------------------------------ promising

    def give_promise(self, node: str, term: int) -> float | None:
        """Promise `node` not to claim, and return for how many seconds.  Returns None to refuse.

        The promise binds this node from now on.
        """
        if self._claiming or not self.alone or not may_give_promise(self._tracker.view, self._me, node, term):
            return None
        for_s = promise_duration_s(self._tracker.state, self._policy)
        until_s = self._clock.now_s() + for_s
        if until_s - self.granted_until_s > 2 * for_s:
            _log.info("promising not to take over while etcd is silent", leader=node, term=term)
        self.granted_until_s = max(self.granted_until_s, until_s)
        return for_s

    @property
    def held_promise(self) -> PeerLease | None:
        """Return the promise that this node holds, unless the machine froze after requesting it."""
        return self.promise_requested_since(self.steady.check_clock_jump())

    def promise_requested_since(self, since_s: float) -> PeerLease | None:
        """Return the promise that this node holds, if it asked for it at or after `since_s`."""
        return None if self.leased is None or self.leased.sent_s < since_s else self.leased

    @property
    def has_promised(self) -> bool:
        """Whether a promise that this node gave is still in force."""
        return self._clock.now_s() < self.granted_until_s

    @contextmanager
    def block_promises(self) -> Iterator[None]:
        """Refuse to give promises while this node's claim is in flight.

        If its outcome is unknown afterwards, the tracker's `in_doubt` blocks promises (S1).
        """
        self._claiming = True
        try:
            yield
        finally:
            self._claiming = False

    # ------------------------------------------------------------------ being promised

    def promises_needed(self) -> tuple[int, tuple[str, ...]] | None:
        """Return the term and the standbys to ask for a promise, or None if none is needed."""
        state = self._tracker.state
        whom = nodes_to_ask_for_promise(state, self._me)
        return (state.term, whom) if state is not None and whom else None

    def accept_promise(self, leased: PeerLease) -> None:
        """Store a received promise if it is the newest one, and wake `extend`."""
        known = self.leased
        newer = known is None or (known.term, known.sent_s) < (leased.term, leased.sent_s)
        if newer:
            self.leased = leased
            self._news.set()

    def _is_solo_confirmed(self, term: int) -> bool:
        """Whether etcd has confirmed mode solo in this term, even if no view shows it yet.

        In mode solo the fence has no deadline (I6).
        """
        renewed = self._tracker.renewed
        return renewed is not None and renewed.term == term and renewed.solo

    async def extend_fence_on_promises(self, fence: Fence) -> None:
        """Extend the fence's deadline whenever a promise arrives, until cancelled."""
        while True:
            await self._news.wait()
            self._news.clear()
            await self._try_extend_fence(fence)

    async def set_fence_deadline(self, fence: Fence, term: int, until_s: float, counted_s: float) -> None:
        """Set the fence's deadline; see `Fence.extend`.  The caller holds `telling`.

        If the fence refuses because the machine froze, earlier renewals and promises become void
        here too.  Otherwise the leader would offer them until they expire, instead of renewing.
        """
        try:
            await fence.extend_deadline(term, until_s, counted_s)
        except FenceRefused as refusal:
            if refusal.reason == "stood_still":
                self.steady.record_freeze()
            raise

    async def _try_extend_fence(self, fence: Fence) -> None:
        """Call `_extend_fence` under the lock.  A failure is only logged: the next iteration retries."""
        async with self.telling:
            try:
                await self._extend_fence(fence)
            except FenceError as failure:
                _log.info("could not give the fence its new deadline", why=str(failure))

    async def extend_fence_on_renewal(self, fence: Fence) -> None:
        """Extend the fence's deadline as soon as etcd has confirmed a renewal.

        If etcd answers slowly, the next iteration may be too late.
        """
        await self._try_extend_fence(fence)

    async def _extend_fence(self, fence: Fence) -> None:
        """Extend the fence's deadline as far as the last renewal or the newest promise allows.

        It never shortens the deadline, because a later one comes from a pause (I7).  Only the loop
        can decide whether that pause has ended: the state that was last read may be out of date.
        """
        state = self._tracker.state
        if state is None or state.leader != self._me or self._is_solo_confirmed(state.term):
            return
        until_s, counted_s = max(self._deadline_from_renewal(state), self._deadline_from_promise(state))
        if until_s < 0:
            return
        seen = await fence.status()
        if seen.term == state.term and (seen.lifted or seen.expired):
            # Only the loop grants a permission after an expiry, because it sees what has stopped.
            return
        known_s = seen.deadline_s if seen.term == state.term else None
        if known_s is None or until_s - known_s >= _WORTH_S:
            await self.set_fence_deadline(fence, state.term, until_s, counted_s)

    def _deadline_from_renewal(self, state: ClusterState) -> tuple[float, float]:
        """Return the deadline that the last renewal allows and when it was sent, or `_NEVER`."""
        renewed, policy = self._tracker.renewed, self._policy
        if renewed is None or renewed.term != state.term or state.mode is not CommitMode.SYNC:
            return _NEVER
        if renewed.sent_s < self.steady.check_clock_jump():
            return _NEVER
        return renewed.sent_s + policy.ttl_s * (1 - policy.margin), renewed.sent_s

    def _deadline_from_promise(self, state: ClusterState) -> tuple[float, float]:
        leased = self.held_promise
        until_s = promise_deadline_s(state, leased, self._policy)
        return _NEVER if until_s is None or leased is None else (until_s, leased.sent_s)
