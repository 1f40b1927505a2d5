"""The main path: observe, decide, act, write it down; again."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import replace
from functools import partial

import structlog

from flightmode.agent.act import Done, Executor
from flightmode.agent.aside import keep_up
from flightmode.agent.bell import Bell
from flightmode.agent.hands import Hands
from flightmode.agent.job import JobRunner
from flightmode.agent.journal import Journal
from flightmode.agent.lease import LeaseBook
from flightmode.agent.observe import Identity, Observer
from flightmode.agent.placing import keep_placed
from flightmode.agent.probing import Prober
from flightmode.decide import decide
from flightmode.decide.answer import SOON_S
from flightmode.decide.namesake import namesake
from flightmode.decide.publishing import says_more
from flightmode.decide.quorum import wants_probe
from flightmode.decide.remember import refresh
from flightmode.errors import FenceError, StoreError
from flightmode.fence.port import Exited, FenceEvent, TreeEmpty
from flightmode.model.action import Promote, Publish
from flightmode.model.decision import Decision
from flightmode.model.member import Member
from flightmode.model.memory import Memory
from flightmode.model.policy import Policy
from flightmode.model.view import JobKind, View
from flightmode.store import codec, keys
from flightmode.store.port import Change
from flightmode.store.tracker import Tracker

_log = structlog.get_logger("agent.loop")

# A listener that broke is set up again after so long; it only wakes the loop earlier.
_RELISTEN_S = 0.2
# A fence that was started anew sends no heartbeats until it is told to whom.
_TELL_FENCE_S = 1.0
# After an action that failed: soon, and never at once, for it may fail at once again.
_FAILED_S = 0.1
# After a decision that broke an invariant.
_BROKEN_S = 0.5
# An agent that ends renews in one look and has the fence hear of it in the next.
_LAST_LOOKS = 2


class Agent:
    """One node's loop."""

    def __init__(self, identity: Identity, policy: Policy, hands: Hands, journal: Journal) -> None:
        self._hands = hands
        self._journal = journal
        self._me = identity.node.name
        self._member_key = keys.member(hands.cluster, self._me)
        self.bell = Bell()
        self.jobs = JobRunner(hands.clock, self.bell)
        self.tracker = Tracker(hands.store, hands.cluster, hands.clock.now_s, policy.renew_every_s)
        self.leases = LeaseBook(self._me, policy, self.tracker, hands.clock)
        self.prober = Prober(hands.clock, self.bell)
        self.observer = Observer(
            identity, policy, hands, self.tracker, self.jobs, self.leases, self.prober
        )
        self.executor = Executor(self._me, hands, self.tracker, self.jobs, self.leases)
        self.memory = Memory()
        self.looked = asyncio.Event()
        """The first look is over, and what followed from it is done."""
        self.view: View | None = None
        self.decision: Decision | None = None
        self._last_looks = 0
        self._ended = asyncio.Event()

    async def run(self) -> None:
        """Until cancelled.  Postgres goes on without us: the fence holds it."""
        try:
            async with asyncio.TaskGroup() as tasks:
                for beside in self._beside():
                    tasks.create_task(keep_up(beside))
                while True:
                    decision = await self.step()
                    await self.bell.wait(decision.wake_s)
        finally:
            await self.jobs.cancel()

    def _beside(self) -> Iterator[Callable[[], Awaitable[None]]]:
        """What goes on beside the loop."""
        hands = self._hands
        yield self._listen_to_fence
        yield self._beat
        yield self._listen_to_store
        if hands.postgres is not None:
            yield partial(self.prober.run, hands.postgres, lambda: self.view)
        if hands.placing is not None:
            yield partial(keep_placed, hands.placing, hands.clock, lambda: self.view)
        if hands.surveyor is not None:
            yield partial(hands.surveyor.run, lambda: self.view)
        if hands.keeper is not None:
            yield partial(hands.keeper.run, lambda: self.view)

    async def end(self) -> None:
        """Before `run` is cancelled for another agent to begin: that one has the longest time for
        it, counted from now and not from a renewal of a while ago.
        """
        self.observer.ending = True
        self.bell.ring()
        await self._ended.wait()

    async def step(self) -> Decision:
        """One look, one decision, carried out."""
        view = await self.observer.view(self.memory)
        self.leases.alone = namesake(view) is None
        if view.store.state is not None:
            self.jobs.give_up(view.store.state.leader)
        if wants_probe(view):
            self.prober.soon()
        decision = _decided(view)
        outcomes = await self.executor.act(decision, view.counted_s)
        self._journal.write(view, decision, outcomes)
        self.memory = remembered(view, decision, outcomes)
        self.view, self.decision = view, decision
        self.looked.set()
        if view.ending:
            self._on_last_look()
        if any(done.error is not None for done in outcomes):
            return replace(decision, wake_s=min(max(decision.wake_s, SOON_S), _FAILED_S))
        return decision

    def _on_last_look(self) -> None:
        self._last_looks += 1
        if self._last_looks < _LAST_LOOKS:
            self.bell.ring()
        else:
            self._ended.set()

    async def _listen_to_store(self) -> None:
        """News in the store wake the loop; they are never evidence (S1).

        A witness takes up nothing, and is woken by the state alone: a renewal that it read late
        would seem to be a later sign of life of the leader.
        """
        cluster, witness = self._hands.cluster, self._hands.postgres is None
        prefix = keys.state(cluster) if witness else keys.prefix(cluster)
        while True:
            try:
                if self.tracker.revision:
                    async for changes in self._hands.store.watch(prefix, self.tracker.revision + 1):
                        if not changes or any(map(self._is_news, changes)):
                            self.bell.ring()
            except StoreError as failure:
                _log.info("watch ended", why=str(failure))
            await asyncio.sleep(_RELISTEN_S)

    def _is_news(self, change: Change) -> bool:
        """Not what this node said itself, and not that a node is still there: each says so every
        second, and who needs its positions looks often enough."""
        if change.key == self._member_key:
            return False
        before = self.tracker.member(change.key)
        if before is None or change.value is None:
            return True
        now = codec.load_known(Member, change.value)
        return now is None or says_more(before, now)

    async def _beat(self) -> None:
        """Heartbeats: ours, and those of the fence, which a new fence has to be told of."""
        pulse = self._hands.pulse
        if pulse is None:
            return
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(pulse.run(self.leases))
            fence = self._hands.fence
            if fence is not None:
                tasks.create_task(self.leases.extend(fence))
            while fence is not None:
                try:
                    await fence.send_heartbeats(pulse.targets)
                except FenceError as failure:
                    _log.debug("the fence sends no heartbeats", why=str(failure))
                await asyncio.sleep(_TELL_FENCE_S)

    async def _listen_to_fence(self) -> None:
        """An exit of the postmaster wakes the loop at once."""
        told = ""
        while self._hands.fence is not None:
            try:
                async for event in self._hands.fence.events():
                    told = ""
                    _log.info("event from the fence", news=str(event))
                    if not self._stop_will_tell(event):
                        self.bell.ring()
            except FenceError as failure:
                # Once: five lines a second would push all others out of sight.
                if str(failure) != told:
                    told = str(failure)
                    _log.info("the fence does not answer", why=told)
            await asyncio.sleep(_RELISTEN_S)

    def _stop_will_tell(self, event: FenceEvent) -> bool:
        """A stop of ours waits for just that, and rings when it is over: a look before its end
        could only wait for it, and would make the look that matters late."""
        job = self.jobs.running
        stops = job is not None and job.kind == JobKind.STOP
        return stops and isinstance(event, Exited | TreeEmpty)


def _decided(view: View) -> Decision:
    """What `decide` says; nothing, when it can't say, or breaks a rule of its own (a bug of ours).

    A leader that does nothing is fenced at its deadline, and a standby takes over: the safe end.
    """
    try:
        return decide(view)
    except Exception as broken:
        # An agent that dies of it tells nobody, and is started to die of it again.
        _log.exception("could not make a decision: doing nothing")
        problem = f"FM698: a decision broke an invariant: {broken!r}"
        return Decision("bug: nothing", problem, (), view.memory, _BROKEN_S, problem)


def remembered(view: View, decision: Decision, outcomes: tuple[Done, ...]) -> Memory:
    """What was decided is remembered only as far as it was done; what was seen is in any case.

    An act that failed may have been done all the same.  For most that does not matter: the next
    look sees it, or asks for it once more.  But a promotion can come long after nobody waits for
    it, and a standby that was taken out of the sync set would seem never to have been in it.
    """
    failed = [done.action for done in outcomes if done.error is not None]
    if not failed:
        return decision.memory
    seen = replace(refresh(view).memory, removed=decision.memory.removed)
    if all(isinstance(action, Publish) for action in failed):
        return replace(decision.memory, published=seen.published)
    if any(isinstance(done.action, Promote) and not done.undone for done in outcomes):
        since_s = decision.memory.promoting_since_s
        return replace(seen, promote_asked=True, promoting_since_s=since_s)
    return seen
