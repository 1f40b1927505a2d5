"""Every metric that a node exposes, in one table.  docs/reference/metrics.md is made from it.

Values come from the agent's last observation at the time of the scrape.  Nothing is counted in
between, so a scrape costs only the formatting.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from flightmode.api.state.agent_state_interface import AgentStateReader
from flightmode.api.state.health_findings import STALL_S, advance_view, collect_health_facts
from flightmode.decide.client_routing import compute_route, is_writable_primary, unhealthy_reason
from flightmode.decide.wal_order import summarize_witness_wal
from flightmode.errors.base import read_code
from flightmode.health.collect_findings import collect_findings
from flightmode.health.customer_impact import judge_customer_impact
from flightmode.health.facts import CustomerEvidence
from flightmode.health.finding import Finding
from flightmode.model.cluster.cluster_state import CommitMode
from flightmode.model.cluster.member import NodeKind
from flightmode.model.cluster.view import View
from flightmode.model.postgres.postgres_state import PostgresRunState

Sample = tuple[tuple[str, ...], float]
Values = Callable[[View], Iterable[Sample]]


@dataclass(frozen=True, slots=True)
class GaugeSpec:
    """One metric: its name, meaning, labels, and how it is read from a view."""

    name: str
    help: str
    values: Values
    labels: tuple[str, ...] = ()
    of_database: bool = False
    """Whether a witness omits it.
    A value for something that doesn't exist would be a permanent alarm."""
    is_verdict: bool = False
    """Whether it drops to 0 when the agent's last observation is too old."""


def _single_sample(value: float) -> tuple[Sample, ...]:
    return (((), float(value)),)


def _sample_term(view: View) -> Iterable[Sample]:
    return () if view.store.state is None else _single_sample(view.store.state.term)


def _sample_is_leader(view: View) -> Iterable[Sample]:
    state = view.store.state
    return _single_sample(state is not None and state.leader == view.me.name)


def _sample_sync_mode(view: View) -> Iterable[Sample]:
    state = view.store.state
    return () if state is None else _single_sample(state.mode is CommitMode.SYNC)


def _sample_is_paused(view: View) -> Iterable[Sample]:
    state = view.store.state
    return _single_sample(state is not None and state.pause is not None)


def _sample_postgres_state(view: View) -> Iterable[Sample]:
    return (((run.value,), float(view.server.run is run)) for run in PostgresRunState)


def _sample_replica_lag(view: View) -> Iterable[Sample]:
    for row in view.server.replicas:
        if row.name != view.policy.wal_witness:
            yield (row.name,), float(max(int(view.server.position) - int(row.flushed), 0))


def _sample_witness_lag(view: View) -> Iterable[Sample]:
    progress = summarize_witness_wal(view)
    if progress is not None and progress.lag_bytes is not None:
        yield (progress.witness,), float(progress.lag_bytes)


def _sample_lost_slots(view: View) -> Iterable[Sample]:
    for slot in view.server.slots:
        yield (slot.name,), float(slot.wal_status == "lost")


def _sample_permission_left(view: View) -> Iterable[Sample]:
    fence = view.fence
    if not fence.reachable or fence.lifted or fence.deadline_s is None:
        return ()
    return _single_sample(fence.deadline_s - view.now_s)


def _sample_member_silence(view: View) -> Iterable[Sample]:
    """Yield each member's silence, including those that were gone before this agent started.

    Skips removed nodes, whose records stay in etcd.
    """
    began_s = view.store.first_read_s
    for seen in view.store.members:
        since_s = max(seen.changed_s, -1.0 if began_s is None else began_s)
        if since_s >= 0 and view.policy.find_node(seen.member.name) is not None:
            yield (seen.member.name,), max(view.now_s - since_s, 0.0)


def _sample_disk_free(view: View) -> Iterable[Sample]:
    if view.me.kind is not NodeKind.WITNESS:
        return _single_sample(view.server.disk_free)
    known = view.survey.readiness_if_fresh(view.now_s)
    return () if known is None else _single_sample(known.room)


def _sample_cert_expiry(view: View) -> Iterable[Sample]:
    ends_s = {"node": view.certificate_ends_s, "authority": view.authority_ends_s}
    for name, wall_s in ends_s.items():
        if wall_s is not None:
            yield (name,), wall_s


GAUGES: Final = (
    GaugeSpec("flightmode_term", "The latest term that this node has seen.", _sample_term),
    GaugeSpec("flightmode_leader", "1 while the cluster state names this node as leader.", _sample_is_leader),
    GaugeSpec(
        "flightmode_primary",
        "1 while this node holds the term and accepts writes; same as /primary.",
        lambda view: _single_sample(is_writable_primary(view)),
        is_verdict=True,
    ),
    GaugeSpec(
        "flightmode_healthy",
        "1 while this node is healthy in its role; same as /health.",
        lambda view: _single_sample(unhealthy_reason(view) is None),
        is_verdict=True,
    ),
    GaugeSpec("flightmode_sync", "1 while every commit is also stored on a standby.", _sample_sync_mode),
    GaugeSpec("flightmode_paused", "1 while the cluster is paused.", _sample_is_paused),
    GaugeSpec(
        "flightmode_postgres_run",
        "1 for the current state of the local PostgreSQL.",
        _sample_postgres_state,
        ("state",),
        of_database=True,
    ),
    GaugeSpec(
        "flightmode_postgres_position_bytes",
        "The local WAL position.",
        lambda view: _single_sample(view.server.position),
        of_database=True,
    ),
    GaugeSpec(
        "flightmode_postgres_replayed_bytes",
        "The WAL position up to which the local standby has replayed.",
        lambda view: _single_sample(view.server.replayed),
        of_database=True,
    ),
    GaugeSpec(
        "flightmode_replica_lag_bytes",
        "On the primary: WAL that a standby has not flushed yet.",
        _sample_replica_lag,
        ("replica",),
    ),
    GaugeSpec(
        "flightmode_witness_lag_bytes",
        "On the primary: WAL that the witness has not flushed yet; absent while it is not connected.",
        _sample_witness_lag,
        ("witness",),
    ),
    GaugeSpec(
        "flightmode_slot_lost",
        "1 for a slot whose WAL is gone. Its standby is copied again or gets the WAL from backups.",
        _sample_lost_slots,
        ("slot",),
    ),
    GaugeSpec(
        "flightmode_postgres_pending_restart",
        "The number of settings that are waiting for a PostgreSQL restart.",
        lambda view: _single_sample(len(view.server.pending_restart)),
        of_database=True,
    ),
    GaugeSpec(
        "flightmode_disk_free_ratio",
        "The free fraction of the file system with the data directory (on a witness: etcd's data).",
        _sample_disk_free,
    ),
    GaugeSpec("flightmode_store_reachable", "1 while etcd answers.", lambda view: _single_sample(view.store.reachable)),
    GaugeSpec(
        "flightmode_fence_reachable",
        "1 while the fence answers.",
        lambda view: _single_sample(view.fence.reachable),
        of_database=True,
    ),
    GaugeSpec(
        "flightmode_fence_seconds_left",
        "Time until the primary's permission ends; absent while the fence has no deadline.",
        _sample_permission_left,
    ),
    GaugeSpec(
        "flightmode_member_silent_seconds",
        "Time since a member's report last changed, or since the agent started.",
        _sample_member_silence,
        ("member",),
    ),
    GaugeSpec(
        "flightmode_certificate_ends_timestamp_seconds",
        "When this node's certificate and its CA's certificate expire, in Unix time.",
        _sample_cert_expiry,
        ("certificate",),
    ),
)

LOOP_AGE: Final = "flightmode_loop_age_seconds"
LOOP_AGE_HELP: Final = "Age of the agent's last observation. More than a few seconds is a fault."
DROPPED: Final = "flightmode_journal_dropped"
DROPPED_HELP: Final = (
    "Decisions that could not be written to the journal since the agent started, because the disk was full or stalled."
)
PROBLEM: Final = "flightmode_problem"
PROBLEM_HELP: Final = "1 while a problem needs a person; the label is the error code."

GREEN: Final = "flightmode_green"
GREEN_HELP: Final = "1 while the agent runs, and `flightmode_lacking` names no problem."
HURT: Final = "flightmode_customers_hurt"
HURT_HELP: Final = "1 while customers get errors, have to wait, or can't save anything."
LACKING: Final = "flightmode_lacking"
LACKING_HELP: Final = "1 for each problem of the customers, the next failover, the backups, disks, dates or jobs."
LACKING_LABELS: Final = ("code", "level", "node")


def _build_finding_metrics(
    view: View, now_s: float, evidence: CustomerEvidence, reported: Iterable[Finding]
) -> Iterator[Metric]:
    current = advance_view(view, now_s)
    facts = collect_health_facts(current, compute_route(current), evidence)
    findings = collect_findings(facts)
    lacking = (*findings, *reported)
    is_green = not lacking and now_s - view.now_s <= STALL_S
    yield GaugeMetricFamily(GREEN, GREEN_HELP, float(is_green))
    yield GaugeMetricFamily(HURT, HURT_HELP, float(judge_customer_impact(facts, findings).hurts_customers))
    family = GaugeMetricFamily(LACKING, LACKING_HELP, labels=LACKING_LABELS)
    for labels in dict.fromkeys((e.code, str(e.level), e.node or "") for e in lacking):
        family.add_metric(labels, 1.0)
    yield family


def _sample_gauge(gauge: GaugeSpec, view: View, now_s: float) -> Iterable[Sample]:
    if gauge.of_database and view.me.kind is NodeKind.WITNESS:
        return ()
    if gauge.is_verdict and now_s - view.now_s > STALL_S:
        return _single_sample(0)
    return gauge.values(advance_view(view, now_s))


class _AgentCollector(Collector):
    def __init__(
        self,
        agent: AgentStateReader,
        evidence: CustomerEvidence,
        of_parts: Iterable[Metric],
        reported: Iterable[Finding],
    ) -> None:
        self._agent, self._evidence, self._of_parts, self._reported = agent, evidence, of_parts, reported

    def collect(self) -> Iterator[Metric]:
        view, decision = self._agent.view, self._agent.decision
        if view is None:
            return
        now_s = self._agent.now_s()
        yield GaugeMetricFamily(LOOP_AGE, LOOP_AGE_HELP, now_s - view.now_s)
        yield GaugeMetricFamily(DROPPED, DROPPED_HELP, float(self._agent.dropped))
        for gauge in GAUGES:
            family = GaugeMetricFamily(gauge.name, gauge.help, labels=gauge.labels)
            for labels, value in _sample_gauge(gauge, view, now_s):
                family.add_metric(labels, value)
            yield family
        yield from _build_finding_metrics(view, now_s, self._evidence, self._reported)
        yield from self._of_parts
        problem = GaugeMetricFamily(PROBLEM, PROBLEM_HELP, labels=("code",))
        if decision is not None and decision.problem is not None:
            problem.add_metric((read_code(decision.problem),), 1.0)
        yield problem


def render_metrics(
    agent: AgentStateReader, evidence: CustomerEvidence, of_parts: Iterable[Metric], reported: Iterable[Finding] = ()
) -> bytes:
    """Render Prometheus' text format 0.0.4, without the metrics of the process or of other libraries."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(_AgentCollector(agent, evidence, of_parts, reported))
    return generate_latest(registry)
