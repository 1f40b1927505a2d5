"""Carries out a decision: one match over all action types.

The executor checks an action's precondition again, because the term may have changed since the view
was taken. If an action fails, the remaining actions are skipped, and the next iteration decides
again.
"""

from collections.abc import Coroutine
from dataclasses import dataclass
from functools import partial
from typing import assert_never

import structlog

from flightmode.agent.adapter_interfaces import AgentAdapters
from flightmode.agent.complete_standby import CompletionJob
from flightmode.agent.job_runner import JobRunner
from flightmode.agent.list_copies import list_copies, read_wal_end
from flightmode.agent.major_upgrade_steps import MajorSteps
from flightmode.agent.peer_lease_promises import LeaseBook
from flightmode.agent.stop_postgres_gracefully import stop_postgres
from flightmode.agent.wakeup import Wakeup
from flightmode.decide.only_copy import judge_old_data
from flightmode.errors import AgentError, FenceError, FlightmodeError, InternalBug
from flightmode.fence.port import Fence, FenceStartRequest
from flightmode.model.cluster import action as verbs
from flightmode.model.cluster.action import Action
from flightmode.model.cluster.cluster_state import CommitMode, RequestOutcome, StandbyCompletion
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.view import JobKind, LastRenewal
from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.model.traffic.proxy_stop_confirmations import StopAnnouncement
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.postgres.port import LocalWal, Postgres
from flightmode.store import codec, keys
from flightmode.store.port import Compare, Delete, Put
from flightmode.store.read_freshness_tracker import StoreViewTracker

_log = structlog.get_logger("agent.act")

# How many changes of leader the history keeps.
_HISTORY = 200

WITNESS_ACTIONS = (verbs.WaitForWitness, verbs.StopWaitingForWitness)
"""No other action depends on these. Their failure must not hold up a renewal or a kill."""


class ActionNotApplied(AgentError):
    """The action had no effect and never will. After any other failure, that is unknown."""


class StaleDecision(ActionNotApplied):
    """The term changed between the decision and the action."""

    code = "FM621"
    retry = True


class SwapLost(ActionNotApplied):
    """Another node changed the state first. Nothing was written."""

    code = "FM622"
    retry = True


class PromotionUnfenced(ActionNotApplied):
    """The fence did not accept the new term, so PostgreSQL was not promoted."""

    code = "FM624"
    retry = True
    hint = "systemctl status flightmode-fence"


@dataclass(frozen=True, slots=True)
class ActionOutcome:
    """The outcome of one action. `error` is None if it was carried out (for a job: started)."""

    action: Action
    error: str | None
    undone: bool = False
    """The action failed and will certainly have no effect. Any other failed action still may."""


class ActionExecutor:
    """Carries out actions on etcd, the fence and PostgreSQL."""

    def __init__(
        self,
        me: str,
        adapters: AgentAdapters,
        tracker: StoreViewTracker,
        jobs: JobRunner,
        leases: LeaseBook,
        steps: MajorSteps | None = None,
    ) -> None:
        self._me = me
        self._adapters = adapters
        self._state_key = keys.state(adapters.cluster)
        self._member_key = keys.member(adapters.cluster, me)
        self._tracker = tracker
        self._jobs = jobs
        self._leases = leases
        self._steps = steps or MajorSteps(None, adapters.clock, Wakeup())

    async def run_actions(self, decision: Decision, counted_s: float) -> tuple[ActionOutcome, ...]:
        """Run the actions in order, and stop at the first failure, except one of `WITNESS_ACTIONS`.

        `counted_s`: the time from which the decision's deadlines count (see `View.deadline_base_s`).
        """
        outcomes: list[ActionOutcome] = []
        for action in decision.actions:
            try:
                await self._run_action(action, counted_s)
            except FlightmodeError as failure:
                outcomes.append(ActionOutcome(action, str(failure), isinstance(failure, ActionNotApplied)))
                _log.info("action failed", action=type(action).__name__, why=str(failure))
            except Exception as failure:
                # A file write that hits a full disk must not stop a healthy primary's renewals.
                outcomes.append(ActionOutcome(action, InternalBug.with_code(f"{type(failure).__name__}: {failure}")))
                _log.exception("action failed unexpectedly", action=type(action).__name__)
            else:
                outcomes.append(ActionOutcome(action, None))
            if outcomes[-1].error is not None and not isinstance(action, WITNESS_ACTIONS):
                break
        return tuple(outcomes)

    async def _run_action(self, action: Action, counted_s: float) -> None:
        match action:
            case verbs.SwapState(purpose="claim"):
                await self._claim_leadership(action)
            case verbs.SwapState():
                await self._swap_state(action)
            case verbs.Publish():
                await self._publish_member(action)
            case verbs.Ask():
                request = action.request
                key = keys.request(self._adapters.cluster, request.kind, request.node)
                await self._adapters.store.commit((Compare(key, 0),), (Put(key, codec.dump(request)),))
            case verbs.FinishRequest():
                await self._finish_request(action)
            case verbs.ExtendRequest():
                await self._extend_request(action)
            case verbs.ExtendFence():
                async with self._leases.telling:
                    await self._leases.set_fence_deadline(self._fence, action.term, action.deadline_s, counted_s)
            case verbs.LiftFence():
                async with self._leases.telling:
                    await self._fence.lift_deadline(action.term)
            case verbs.FencePostgres():
                _log.warning("fencing PostgreSQL", why=action.why, term=action.term)
                await self._fence.revoke_permission()
            case verbs.KillRemnants():
                await self._fence.kill_postgres()
            case verbs.Promote():
                await self._promote(action)
            case verbs.Detach():
                self._require_term(action.term)
                await self._postgres.detach()
            case verbs.Follow():
                self._require_term(action.term)
                await self._postgres.follow(action.leader)
            case verbs.Admit():
                self._require_leadership(action.term)
                await self._postgres.admit_clients()
            case verbs.SetSyncNames(names=()):
                self._require_leadership(action.term)
                await self._postgres.set_sync_names(())
            case verbs.WaitForWitness():
                self._require_leadership(action.term)
                await self._postgres.wait_for_witness(action.witness)
            case verbs.StopWaitingForWitness():
                await self._postgres.stop_waiting_for_witness(action.witness)
            case _:
                self._start_job(action, counted_s)

    def _start_job(self, action: Action, counted_s: float) -> None:
        postgres = self._postgres
        match action:
            case verbs.Initdb():
                self._jobs.begin(JobKind.INITDB, 0, postgres.initdb())
            case verbs.StartPostgres():
                self._require_term(action.term)
                self._jobs.begin(JobKind.START, action.term, self._start_postgres(action, counted_s))
            case verbs.StopPostgres():
                self._jobs.begin(JobKind.STOP, action.term, self._stop_postgres(action))
            case verbs.UpgradeStep():
                self._require_term(action.term)
                self._steps.start_step(action)
            case verbs.SetSyncNames():
                self._require_leadership(action.term)
                self._jobs.begin(JobKind.SYNC_NAMES, action.term, postgres.set_sync_names(action.names))
            case verbs.Prepare():
                self._require_leadership(action.term)
                self._jobs.begin(JobKind.PREPARE, action.term, postgres.prepare_primary(action.slots))
            case verbs.ApplySettings():
                self._jobs.begin(JobKind.SETTINGS, action.term, postgres.apply_settings())
            case verbs.Checkpoint():
                self._jobs.begin(JobKind.CHECKPOINT, action.term, postgres.checkpoint())
            case verbs.Clone():
                self._require_term(action.term)
                self._jobs.begin(JobKind.CLONE, action.term, self._clone(action), source=action.leader)
            case verbs.Refill():
                self._require_term(action.term)
                self._jobs.begin(JobKind.REFILL, action.term, self._refill_wal(action.leader), source=action.leader)
            case verbs.CompleteStandby():
                self._require_term(action.term)
                self._jobs.begin(JobKind.COMPLETE, action.term, self._complete_standby(action), source=action.leader)
            case verbs.ListCopies():
                survey = list_copies(action, self._wal, self._adapters.completer, self._adapters.placing)
                self._jobs.begin(JobKind.COPIES, action.term, survey)
            case verbs.ReadWalEnd():
                self._jobs.begin(JobKind.WAL_END, action.term, read_wal_end(self._wal))
            case verbs.Rewind():
                self._require_term(action.term)
                self._jobs.begin(JobKind.REWIND, action.term, self._rewind(action.leader))
            case (
                verbs.SwapState()
                | verbs.Publish()
                | verbs.Ask()
                | verbs.FinishRequest()
                | verbs.ExtendRequest()
                | verbs.ExtendFence()
                | verbs.LiftFence()
                | verbs.FencePostgres()
                | verbs.KillRemnants()
                | verbs.Promote()
                | verbs.Detach()
                | verbs.Follow()
                | verbs.Admit()
                | verbs.WaitForWitness()
                | verbs.StopWaitingForWitness()
            ):
                raise AssertionError(f"{type(action).__name__} is not a job")
            case never:
                assert_never(never)

    # -------------------------------------------------------------- preconditions

    def _require_term(self, term: int) -> None:
        state = self._tracker.state
        if state is None or state.term != term:
            raise StaleDecision(f"the decision was made in term {term}, which has ended")

    def _require_leadership(self, term: int) -> None:
        self._require_term(term)
        state = self._tracker.state
        if state is None or state.leader != self._me:
            raise StaleDecision(f"{self._me} does not lead term {term}")

    @property
    def _postgres(self) -> Postgres:
        if self._adapters.postgres is None:
            raise AgentError("this node has no database")
        return self._adapters.postgres

    @property
    def _wal(self) -> LocalWal:
        if self._adapters.local_wal is None:
            raise AgentError("this node has no database, so it has no WAL")
        return self._adapters.local_wal

    @property
    def _fence(self) -> Fence:
        if self._adapters.fence is None:
            raise AgentError("this node has no database, so it has no fence")
        return self._adapters.fence

    def _member_wal_position(self, node: str) -> Lsn:
        member = self._tracker.cached_member(keys.member(self._adapters.cluster, node))
        return NOWHERE if member is None else member.position

    # -------------------------------------------------------------- the store

    async def _publish_member(self, action: verbs.Publish) -> None:
        member = action.member
        txn = await self._adapters.store.commit((), (Put(self._member_key, codec.dump_without_defaults(member)),))
        if member.parting:
            self._adapters.notice.mark_announced(StopAnnouncement(member.term, txn.revision))
        else:
            self._adapters.notice.mark_withdrawn()

    async def _claim_leadership(self, action: verbs.SwapState) -> None:
        """Claim leadership, unless this node has promised not to since the view was taken (S6)."""
        state = self._tracker.state
        offered = state is not None and state.handover is not None
        if self._leases.has_promised and not offered:
            raise StaleDecision("this node has promised the leader not to claim yet")
        with self._leases.block_promises():
            await self._swap_state(action)

    async def _swap_state(self, action: verbs.SwapState) -> None:
        """One compare-and-swap. The tracker gets the new state as soon as etcd confirms it."""
        state, cluster = action.state, self._adapters.cluster
        ops: list[Put | Delete] = [Put(self._state_key, codec.dump(state))]
        if action.history is not None:
            ops.append(Put(keys.term_history(cluster, state.term), codec.dump(action.history)))
            if state.term > _HISTORY:
                ops.append(Delete(keys.term_history(cluster, state.term - _HISTORY)))
        sent_s = self._adapters.clock.now_s()
        ours = state if state.leader == self._me else None
        compare = Compare(self._state_key, action.expected_revision)
        try:
            txn = await self._adapters.store.commit((compare,), tuple(ops))
        except Exception:
            # Once the swap was sent, it may have been applied, whatever the error is (S1).
            self._tracker.record_uncertain_write(action.expected_revision, ours)
            raise
        if not txn.succeeded:
            raise SwapLost(f"{action.purpose}: the state in etcd changed in the meantime")
        self._tracker.record_confirmed_write(state, txn.revision)
        if state.leader == self._me:
            self._tracker.renewed = LastRenewal(state.term, sent_s, state.mode is CommitMode.SOLO)
        if action.purpose == "renew" and self._adapters.fence is not None:
            await self._leases.extend_fence_on_renewal(self._adapters.fence)
        if action.purpose != "renew":
            _log.info("state changed", purpose=action.purpose, term=state.term, leader=state.leader)

    async def _finish_request(self, action: verbs.FinishRequest) -> None:
        """Remove exactly this request: a late write must not delete a newer one of its kind."""
        request, cluster = action.request, self._adapters.cluster
        wall_s = self._adapters.clock.wall_s()
        outcome = RequestOutcome(
            request.id,
            request.kind,
            request.node,
            action.ok,
            action.why,
            wall_s,
            action.completion,
            action.case,
            action.preview,
        )
        key = keys.request(cluster, request.kind, request.node)
        event = keys.request_outcome(cluster, request.kind, request.node)
        same = Compare(key, self._tracker.request_revision(key))
        ops = (Delete(key), Put(event, codec.dump(outcome)))
        txn = await self._adapters.store.commit((same,), ops)
        if not txn.succeeded:
            raise SwapLost(f"the {request.kind} request changed after it was read")
        _log.info("request ended", kind=request.kind, ok=action.ok, why=action.why)

    async def _extend_request(self, action: verbs.ExtendRequest) -> None:
        """Replace exactly this request: a late write must not bring back one that has ended."""
        request = action.request
        key = keys.request(self._adapters.cluster, request.kind, request.node)
        same = Compare(key, self._tracker.request_revision(key))
        if not (await self._adapters.store.commit((same,), (Put(key, codec.dump(request)),))).succeeded:
            raise SwapLost(f"the {request.kind} request changed after it was read")

    # -------------------------------------------------------------- Postgres

    def _stop_postgres(self, action: verbs.StopPostgres) -> Coroutine[None, None, None]:
        clock, told = self._adapters.clock, self._adapters.notice
        last = self._steps.record_logical_slots if action.notes_slots else None
        postgres, fence = self._postgres, self._fence
        dismiss = None if self._adapters.wal_orders is None else self._adapters.wal_orders.withdraw_order
        return stop_postgres(action, postgres, fence, clock, self._member_wal_position, told, last, dismiss)

    def _clone(self, action: verbs.Clone) -> Coroutine[None, None, None]:
        leader = action.leader
        state, source = self._tracker.state, self._tracker.cached_member(keys.member(self._adapters.cluster, leader))
        judge = None if state is None or source is None else partial(judge_old_data, self._me, state, source)
        return self._postgres.clone(leader, None if action.keeps_old else judge)

    def _rewind(self, leader: str) -> Coroutine[None, None, None]:
        source = self._tracker.cached_member(keys.member(self._adapters.cluster, leader))
        return self._postgres.rewind(leader, None if source is None else source.history)

    async def _refill_wal(self, leader: str) -> None:
        if self._adapters.refilling is None:
            raise AgentError("this node has no access to the backups")
        await self._adapters.refilling.fetch_missing_wal(leader)

    async def _complete_standby(self, action: verbs.CompleteStandby) -> StandbyCompletion:
        if self._adapters.completer is None:
            return StandbyCompletion(NOWHERE, witness_unused="this node has no access to the witness")
        start = verbs.StartPostgres(PostgresRole.STANDBY, action.term, None, None)
        return await CompletionJob(
            action,
            self._adapters.completer,
            stop=lambda: self._stop_postgres(verbs.StopPostgres(action.term, fast=False, patience_s=0.0)),
            start=lambda: self._start_postgres(start, self._adapters.clock.now_s()),
        ).run()

    async def _promote(self, action: verbs.Promote) -> None:
        self._require_leadership(action.term)
        try:
            await self._fence.set_role(PostgresRole.PRIMARY, action.term)
        except FenceError as failure:
            raise PromotionUnfenced(f"PostgreSQL is not promoted without its fence: {failure}") from None
        await self._postgres.promote(action.skipped)

    async def _start_postgres(self, action: verbs.StartPostgres, counted_s: float) -> None:
        self._require_term(action.term)
        command = await self._postgres.write_start_config(
            action.role, following=action.following, admit=action.role is PostgresRole.STANDBY
        )
        is_primary = action.role is PostgresRole.PRIMARY
        if is_primary and action.begins_timeline and not await self._wal.begin_timeline(action.skipped):
            _log.warning("the agent can't write in a tablespace, so a promotion begins the new timeline")
            await self._start_postgres(verbs.StartPostgres(PostgresRole.STANDBY, action.term, None, None), counted_s)
            return
        self._require_term(action.term)
        until_s = action.deadline_s
        if is_primary:
            self._require_leadership(action.term)
            if until_s is None:
                async with self._leases.telling:
                    await self._fence.lift_deadline(action.term)
        request = FenceStartRequest(command, action.role, action.term, until_s, counted_s)
        await self._fence.start_postgres(request)
