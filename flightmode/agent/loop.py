"""The main loop: observe, decide, act, write the journal, repeat."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import replace
from functools import partial

import structlog

from flightmode.agent.action_executor import WITNESS_ACTIONS, ActionExecutor, ActionOutcome
from flightmode.agent.adapter_interfaces import AgentAdapters
from flightmode.agent.etcd_leader_placement_task import keep_etcd_leader_placed
from flightmode.agent.job_runner import JobRunner
from flightmode.agent.journal import Journal
from flightmode.agent.major_upgrade_steps import MajorSteps
from flightmode.agent.observe import NodeIdentity, NodeObserver
from flightmode.agent.peer_lease_promises import LeaseBook
from flightmode.agent.primary_probe import PrimaryProber
from flightmode.agent.wakeup import Wakeup
from flightmode.decide.builders import SOON_S
from flightmode.decide.duplicate_node_name import find_duplicate_machine
from flightmode.decide.election import is_completion_unwanted
from flightmode.decide.member_record import differs_materially
from flightmode.decide.next_decision import decide
from flightmode.decide.sync_set import needs_disk_probe
from flightmode.decide.update_memory import refresh_memory
from flightmode.errors import FenceError, RuleBroken, StoreError
from flightmode.fence.port import FenceEvent, PostmasterExited, ProcessTreeEmpty
from flightmode.model.cluster.action import Promote, Publish
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.decision_memory import DecisionMemory
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.cluster.policy import Policy
from flightmode.model.cluster.view import JobKind, View
from flightmode.process.background_tasks import restart_on_failure
from flightmode.store import codec, keys
from flightmode.store.port import StoreChange
from flightmode.store.read_freshness_tracker import StoreViewTracker

_log = structlog.get_logger("agent.loop")

# Delay before a broken listener reconnects. A listener only wakes the loop early.
_RELISTEN_S = 0.2
# A restarted fence sends no heartbeats until the agent gives it the targets again.
_TELL_FENCE_S = 1.0
# Retry a failed action soon, but never at once: it may fail again immediately.
_FAILED_S = 0.1
# Delay after a decision that broke an invariant.
_BROKEN_S = 0.5
# An exiting agent renews in one iteration and passes the new deadline to the fence in the next.
_LAST_LOOKS = 2


class Agent:
    """One node's loop."""

    def __init__(self, identity: NodeIdentity, policy: Policy, adapters: AgentAdapters, journal: Journal) -> None:
        self._adapters = adapters
        self._journal = journal
        self._me = identity.node.name
        self._member_key = keys.member(adapters.cluster, self._me)
        self.wakeup = Wakeup()
        self.jobs = JobRunner(adapters.clock, self.wakeup)
        self.tracker = StoreViewTracker(adapters.store, adapters.cluster, adapters.clock.now_s, policy.renew_every_s)
        self.leases = LeaseBook(self._me, policy, self.tracker, adapters.clock)
        self.prober = PrimaryProber(adapters.clock, self.wakeup)
        self.steps = MajorSteps(adapters.major, adapters.clock, self.wakeup)
        self.observer = NodeObserver(
            identity, policy, adapters, self.tracker, self.jobs, self.leases, self.prober, self.steps
        )
        self.executor = ActionExecutor(self._me, adapters, self.tracker, self.jobs, self.leases, self.steps)
        self.memory = DecisionMemory(is_wal_unproven=adapters.local_wal is not None)
        self.looked = asyncio.Event()
        """Set once the first iteration, including its actions, has finished."""
        self.view: View | None = None
        self.decision: Decision | None = None
        self._last_looks = 0
        self._ended = asyncio.Event()

    async def run(self) -> None:
        """Run until cancelled. PostgreSQL outlives the agent: it is a child of the fence."""
        try:
            async with asyncio.TaskGroup() as tasks:
                for beside in self._background_tasks():
                    tasks.create_task(restart_on_failure(beside))
                while True:
                    decision = await self.step()
                    await self.wakeup.wait(decision.wake_s)
        finally:
            await self.jobs.cancel()
            await self.steps.jobs.cancel()

    def _background_tasks(self) -> Iterator[Callable[[], Awaitable[None]]]:
        """The background tasks that run beside the loop."""
        adapters = self._adapters
        yield self._listen_to_fence
        yield self._send_heartbeats
        yield self._listen_to_store
        if adapters.postgres is not None:
            yield partial(self.prober.run, adapters.postgres, lambda: self.view)
        if adapters.logins is not None:
            yield partial(adapters.logins.run, lambda: self.view)
        if adapters.placing is not None:
            yield partial(keep_etcd_leader_placed, adapters.placing, adapters.clock, lambda: self.view)
        if adapters.surveyor is not None:
            yield partial(adapters.surveyor.run, lambda: self.view)
        if adapters.keeper is not None:
            yield partial(adapters.keeper.run, lambda: self.view)
        if adapters.wal_orders is not None:
            yield adapters.wal_orders.run

    async def renew_before_exit(self) -> None:
        """Renew one last time. Call this before cancelling `run` to make way for another agent.

        The next agent then has the longest possible time to start: the permission counts from now,
        not from an earlier renewal.
        """
        self.observer.ending = True
        self.wakeup.set()
        await self._ended.wait()

    async def step(self) -> Decision:
        """One iteration: observe, decide, act."""
        view = await self.observer.build_view(self.memory)
        self.leases.alone = find_duplicate_machine(view) is None
        if view.store.state is not None:
            self.jobs.cancel_if_source_stale(view.store.state.leader)
        if is_completion_unwanted(view):
            self.jobs.cancel_nowait("the request for the failover has ended")
        if needs_disk_probe(view):
            self.prober.request_probe_now()
        if self._adapters.wal_orders is not None:
            self._adapters.wal_orders.follow_view(view)
        decision = _decide_safely(view)
        outcomes = await self.executor.run_actions(decision, view.deadline_base_s)
        self._journal.write(view, decision, outcomes)
        self.memory = next_memory(view, decision, outcomes)
        self.view, self.decision = view, decision
        self.looked.set()
        if view.ending:
            self._count_final_iteration()
        if any(done.error is not None for done in outcomes):
            return replace(decision, wake_s=min(max(decision.wake_s, SOON_S), _FAILED_S))
        return decision

    def _count_final_iteration(self) -> None:
        self._last_looks += 1
        if self._last_looks < _LAST_LOOKS:
            self.wakeup.set()
        else:
            self._ended.set()

    async def _listen_to_store(self) -> None:
        """Changes in etcd wake the loop, but no decision relies on a watch event (S1).

        A witness handles no requests, so it watches only the state key. It needs that watch: a
        renewal that it read late would look like a later sign of life of the leader.
        """
        cluster, witness = self._adapters.cluster, self._adapters.postgres is None
        prefix = keys.state(cluster) if witness else keys.cluster_prefix(cluster)
        while True:
            try:
                if self.tracker.revision:
                    async for changes in self._adapters.store.watch(prefix, self.tracker.revision + 1):
                        if not changes or any(map(self._should_wake, changes)):
                            self.wakeup.set()
            except StoreError as failure:
                _log.info("watch ended", why=str(failure))
            await asyncio.sleep(_RELISTEN_S)

    def _should_wake(self, change: StoreChange) -> bool:
        """Whether a change should wake the loop.

        This node's own record does not, nor does another node's routine update. Every node
        publishes once a second, and a node that needs the WAL positions polls often enough.
        """
        if change.key == self._member_key:
            return False
        before = self.tracker.cached_member(change.key)
        if before is None or change.value is None:
            return True
        now = codec.load_if_readable(MemberRecord, change.value)
        return not self._is_stopping() and (now is None or differs_materially(before, now))

    async def _send_heartbeats(self) -> None:
        """Send the agent's heartbeats, and repeat the targets to the fence in case it restarted."""
        heartbeats = self._adapters.heartbeats
        if heartbeats is None:
            return
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(heartbeats.run(self.leases))
            fence = self._adapters.fence
            if fence is not None:
                tasks.create_task(self.leases.extend_fence_on_promises(fence))
            while fence is not None:
                try:
                    await fence.send_heartbeats(heartbeats.targets)
                except FenceError as failure:
                    _log.debug("the fence sends no heartbeats", why=str(failure))
                await asyncio.sleep(_TELL_FENCE_S)

    async def _listen_to_fence(self) -> None:
        """An exit of the postmaster wakes the loop at once."""
        told = ""
        while self._adapters.fence is not None:
            try:
                async for event in self._adapters.fence.events():
                    told = ""
                    _log.info("event from the fence", news=str(event))
                    if not self._is_awaited_by_stop_job(event):
                        self.wakeup.set()
            except FenceError as failure:
                # Log it only once: five lines a second would drown out everything else.
                if str(failure) != told:
                    told = str(failure)
                    _log.info("the fence does not answer", why=told)
            await asyncio.sleep(_RELISTEN_S)

    def _is_awaited_by_stop_job(self, event: FenceEvent) -> bool:
        """Whether a running stop job waits for this event."""
        return self._is_stopping() and isinstance(event, PostmasterExited | ProcessTreeEmpty)

    def _is_stopping(self) -> bool:
        """Whether a stop job runs, which will wake the loop when it ends.

        An iteration before then could only wait for the job, and would delay the iteration that
        matters.
        """
        job = self.jobs.running
        return job is not None and job.kind == JobKind.STOP


def _decide_safely(view: View) -> Decision:
    """The result of `decide`, or no action if it raises or breaks an invariant (our bug).

    Doing nothing is safe: the leader is fenced at its deadline, and a standby takes over.
    """
    try:
        return decide(view)
    except Exception as broken:
        # A crashed agent would report nothing, and would crash again after its restart.
        _log.exception("could not make a decision: doing nothing")
        problem = RuleBroken.with_code(f"a decision broke an invariant: {broken!r}")
        return Decision("bug: nothing", problem, (), view.memory, _BROKEN_S, problem)


def next_memory(view: View, decision: Decision, outcomes: tuple[ActionOutcome, ...]) -> DecisionMemory:
    """Return the next memory: all observations, and the decision as far as it was carried out.

    A failed action may still have taken effect. Usually that does not matter: the next iteration
    sees the effect or repeats the action. There are two exceptions. A promotion can happen long
    after the agent stopped waiting for it. And a standby that was removed from the sync set would
    seem never to have been in it.
    """
    failed = [
        done.action for done in outcomes if done.error is not None and not isinstance(done.action, WITNESS_ACTIONS)
    ]
    if not failed:
        return decision.memory
    new = decision.memory
    seen = replace(refresh_memory(view).memory, removed=new.removed, removed_at=new.removed_at, named=new.named)
    if all(isinstance(action, Publish) for action in failed):
        return replace(decision.memory, published=seen.published)
    if any(isinstance(done.action, Promote) and not done.undone for done in outcomes):
        since_s = decision.memory.promoting_since_s
        return replace(seen, promote_asked=True, promoting_since_s=since_s)
    return seen
