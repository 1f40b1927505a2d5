"""Builds a View by observing etcd, the fence and PostgreSQL together."""

import asyncio
from dataclasses import dataclass

import structlog

from flightmode.agent.adapter_interfaces import AgentAdapters
from flightmode.agent.job_runner import JobRunner
from flightmode.agent.major_upgrade_steps import MajorSteps
from flightmode.agent.peer_lease_promises import LeaseBook
from flightmode.agent.primary_probe import PrimaryProber
from flightmode.errors import FenceError
from flightmode.model.cluster.decision_memory import DecisionMemory
from flightmode.model.cluster.etcd_space import NOT_MEASURED
from flightmode.model.cluster.failover_readiness_results import NOT_SURVEYED
from flightmode.model.cluster.heartbeat import ReceivedHeartbeats
from flightmode.model.cluster.latency_timing_rules import NEAR_S, longest_round_trip_s
from flightmode.model.cluster.member import ClusterNode
from flightmode.model.cluster.policy import Policy
from flightmode.model.cluster.view import StoreView, View
from flightmode.model.postgres.login_refusal import NO_LOGINS
from flightmode.model.postgres.postgres_state import FenceView, PostgresRunState, PostgresView
from flightmode.store.read_freshness_tracker import StoreViewTracker

_log = structlog.get_logger("agent.observe")

_OUTDATED_S = 0.04
_NO_FENCE = FenceView(reachable=False)
_NO_SERVER = PostgresView(PostgresRunState.ABSENT)
_NO_HEARTBEATS = ReceivedHeartbeats(deaf="there is no key for heartbeats")


@dataclass(frozen=True, slots=True)
class NodeIdentity:
    """This node's identity."""

    node: ClusterNode
    machine: str
    boot_id: str
    version: str
    certificate_ends_s: float | None = None
    """When this agent's certificate expires (Unix time). A new certificate needs a new agent."""
    authority_ends_s: float | None = None
    """When the CA certificate that signed it expires."""


class NodeObserver:
    """Builds views. It changes nothing, and does not raise if an observed component is broken."""

    def __init__(
        self,
        identity: NodeIdentity,
        policy: Policy,
        adapters: AgentAdapters,
        tracker: StoreViewTracker,
        jobs: JobRunner,
        leases: LeaseBook,
        prober: PrimaryProber,
        steps: MajorSteps,
    ) -> None:
        self._identity = identity
        self._adapters = adapters
        self._tracker = tracker
        self._jobs = jobs
        self._leases = leases
        self._prober = prober
        self._steps = steps
        self.policy = policy
        self.ending = False

    async def build_view(self, memory: DecisionMemory) -> View:
        """The current observations, together with `memory`."""
        # Read the job first: if it ends during the observations, they may still show it running.
        job, results = self._jobs.running, self._jobs.results
        major = self._steps.current_progress()
        clock, heartbeats = self._adapters.clock, self._adapters.heartbeats
        looked_s = clock.now_s()
        store, (fence, server), local_s = await self._read_etcd_and_node()
        if store.reachable and self._is_local_state_stale(local_s - looked_s, clock.now_s() - local_s):
            job, results, looked_s = self._jobs.running, self._jobs.results, clock.now_s()
            fence, server = await self._read_fence_and_postgres()
        major = await self._steps.observe_upgrade(major, None if store.state is None else store.state.upgrade)
        renewed, since_s = self._tracker.renewed, self._leases.steady.check_clock_jump()
        return View(
            now_s=clock.now_s(),
            wall_s=clock.wall_s(),
            looked_s=looked_s,
            me=self._identity.node,
            machine=self._identity.machine,
            boot_id=self._identity.boot_id,
            version=self._identity.version,
            certificate_ends_s=self._identity.certificate_ends_s,
            authority_ends_s=self._identity.authority_ends_s,
            policy=self.policy,
            store=store,
            server=server,
            fence=fence,
            renewed=None if renewed is None or renewed.sent_s < since_s else renewed,
            job=job,
            results=results,
            memory=memory,
            listening=_NO_HEARTBEATS if heartbeats is None else heartbeats.received_heartbeats(),
            probe=self._prober.seen,
            logins=NO_LOGINS if self._adapters.logins is None else self._adapters.logins.seen,
            leased=self._leases.promise_requested_since(since_s),
            granted_until_s=self._leases.granted_until_s,
            ending=self.ending,
            store_room=NOT_MEASURED if self._adapters.keeper is None else self._adapters.keeper.seen,
            survey=NOT_SURVEYED if self._adapters.surveyor is None else self._adapters.surveyor.seen,
            major=major,
            wal_report=None if self._adapters.wal_orders is None else self._adapters.wal_orders.report,
        )

    def _is_local_state_stale(self, took_s: float, age_s: float) -> bool:
        """Whether to look at this node again, because a distant etcd took far longer to answer.

        Otherwise each step of a takeover that ends meanwhile would cost one more iteration.
        """
        heartbeats = self._adapters.heartbeats
        if heartbeats is None or age_s < max(_OUTDATED_S, 2 * took_s):
            return False
        return longest_round_trip_s(heartbeats.received_heartbeats().round_trips) >= NEAR_S

    async def _read_etcd_and_node(self) -> tuple[StoreView, tuple[FenceView, PostgresView], float]:
        """Read etcd and this node at the same time, so that their timeouts don't add up.

        Also returns when the look at this node ended.
        """

        async def look() -> tuple[tuple[FenceView, PostgresView], float]:
            return await self._read_fence_and_postgres(), self._adapters.clock.now_s()

        local = asyncio.create_task(look())
        try:
            return await self._tracker.read(), *await local
        finally:
            local.cancel()

    async def _read_fence_and_postgres(self) -> tuple[FenceView, PostgresView]:
        fence, postgres = self._adapters.fence, self._adapters.postgres
        if fence is None or postgres is None:
            return _NO_FENCE, _NO_SERVER
        try:
            seen = await fence.status()
        except FenceError:
            seen = _NO_FENCE
        try:
            return seen, await postgres.observe(seen)
        except Exception:
            # Whatever went wrong with this check, the agent must keep talking to etcd.
            _log.exception("could not check PostgreSQL")
            return seen, PostgresView(PostgresRunState.SILENT)
