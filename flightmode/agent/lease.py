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
from flightmode.agent.freeze_detector import Steadiness
from flightmode.decide.lease import leased_until_s, promised_for_s, promises, whom_to_ask
from flightmode.errors import FenceError, FenceRefused
from flightmode.fence.port import Fence
from flightmode.model.cluster import ClusterState, Mode
from flightmode.model.lease import Leased
from flightmode.model.policy import Policy
from flightmode.store.tracker import Tracker

_log = structlog.get_logger("agent.lease")

LONG_AGO_S = -1e9
_NEVER = (-1.0, 0.0)
# A deadline that moved by less is not worth a datagram.
_WORTH_S = 0.3


class LeaseBook:
    """One node's, for one life of its agent; implements `flightmode.heartbeat.port.Leases`."""

    def __init__(self, me: str, policy: Policy, tracker: Tracker, clock: Clock) -> None:
        self._me = me
        self._policy = policy
        self._tracker = tracker
        self._clock = clock
        self.steady = Steadiness(clock)
        self._claiming = False
        self.alone = True
        """No other machine carries this node's name: a promise is not another one's to break."""
        self._news = asyncio.Event()
        self.telling = asyncio.Lock()
        """Held while the fence is told until when: what was decided later must arrive later."""
        self.granted_until_s = LONG_AGO_S
        """Until then, by our clock, this node has promised not to claim."""
        self.leased: Leased | None = None
        """The best promise that this node has in hand."""

    # ------------------------------------------------------------------ promising

    def asked(self, node: str, term: int) -> float | None:
        """For how long we promise `node` not to claim; None: we don't.  The promise stands."""
        if (
            self._claiming
            or not self.alone
            or not promises(self._tracker.view, self._me, node, term)
        ):
            return None
        for_s = promised_for_s(self._tracker.state, self._policy)
        until_s = self._clock.now_s() + for_s
        if until_s - self.granted_until_s > 2 * for_s:
            _log.info("promising not to take over while etcd is silent", leader=node, term=term)
        self.granted_until_s = max(self.granted_until_s, until_s)
        return for_s

    @property
    def in_hand(self) -> Leased | None:
        """Return the promise that this node holds,
        unless the machine stood still since it asked."""
        return self.sent_since(self.steady.look())

    def sent_since(self, since_s: float) -> Leased | None:
        """Return the promise that this node holds, if it asked for it at or after `since_s`."""
        return None if self.leased is None or self.leased.sent_s < since_s else self.leased

    @property
    def promised(self) -> bool:
        """A promise of ours stands now."""
        return self._clock.now_s() < self.granted_until_s

    @contextmanager
    def claiming(self) -> Iterator[None]:
        """While a claim of ours is under way; what is unknown after it is in doubt (S1)."""
        self._claiming = True
        try:
            yield
        finally:
            self._claiming = False

    # ------------------------------------------------------------------ being promised

    def wish(self) -> tuple[int, tuple[str, ...]] | None:
        """For which term we would like a promise, and whose; None: for none."""
        state = self._tracker.state
        whom = whom_to_ask(state, self._me)
        return (state.term, whom) if state is not None and whom else None

    def granted(self, leased: Leased) -> None:
        """A promise has arrived."""
        known = self.leased
        newer = known is None or (known.term, known.sent_s) < (leased.term, leased.sent_s)
        if newer:
            self.leased = leased
            self._news.set()

    def _alone(self, term: int) -> bool:
        """Mode solo was confirmed, also when no look has seen it yet: no deadline (I6)."""
        renewed = self._tracker.renewed
        return renewed is not None and renewed.term == term and renewed.solo

    async def extend(self, fence: Fence) -> None:
        """Tell the fence of promises as they come, until cancelled."""
        while True:
            await self._news.wait()
            self._news.clear()
            await self._telling(fence)

    async def allow(self, fence: Fence, term: int, until_s: float, counted_s: float) -> None:
        """Set the fence's deadline; see `Fence.extend`.  The caller holds `telling`.

        What it refuses because this machine stood still is of no more use here either: else a
        leader would offer it again until its time is up, instead of renewing.
        """
        try:
            await fence.extend(term, until_s, counted_s)
        except FenceRefused as refusal:
            if refusal.reason == "stood_still":
                self.steady.stood_still()
            raise

    async def _telling(self, fence: Fence) -> None:
        """A fence that does not take it is told at the next look."""
        async with self.telling:
            try:
                await self._tell(fence)
            except FenceError as failure:
                _log.info("could not give the fence its new deadline", why=str(failure))

    async def renewed(self, fence: Fence) -> None:
        """A renewal was confirmed: the fence hears of it at once.  At the next look, behind a store
        that answers slowly, it may be too late.
        """
        await self._telling(fence)

    async def _tell(self, fence: Fence) -> None:
        """Until when the last renewal, or the promise in hand, lets Postgres run.

        It shortens nothing: a deadline that lies beyond it is that of a pause (I7).  Whether that
        pause still lasts is for a look to say: the state as last read may have been changed since.
        """
        state = self._tracker.state
        if state is None or state.leader != self._me or self._alone(state.term):
            return
        until_s, counted_s = max(self._by_renewal(state), self._by_promise(state))
        if until_s < 0:
            return
        seen = await fence.status()
        if seen.term == state.term and (seen.lifted or seen.expired):
            # After an end the next permission comes with a look, which sees what has ended.
            return
        known_s = seen.deadline_s if seen.term == state.term else None
        if known_s is None or until_s - known_s >= _WORTH_S:
            await self.allow(fence, state.term, until_s, counted_s)

    def _by_renewal(self, state: ClusterState) -> tuple[float, float]:
        """Until when, and from when that counts."""
        renewed, policy = self._tracker.renewed, self._policy
        if renewed is None or renewed.term != state.term or state.mode is not Mode.SYNC:
            return _NEVER
        if renewed.sent_s < self.steady.look():
            return _NEVER
        return renewed.sent_s + policy.ttl_s * (1 - policy.margin), renewed.sent_s

    def _by_promise(self, state: ClusterState) -> tuple[float, float]:
        leased = self.in_hand
        until_s = leased_until_s(state, leased, self._policy)
        return _NEVER if until_s is None or leased is None else (until_s, leased.sent_s)
