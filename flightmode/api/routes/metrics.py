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

from flightmode.api.state.agent import AgentFace
from flightmode.api.state.findings import STALL_S, at, facts_of
from flightmode.decide.route import holds_primary, route, unwell
from flightmode.model.cluster import Mode
from flightmode.model.member import NodeKind
from flightmode.model.server import Run
from flightmode.model.view import View
from flightmode.parts.entry.api.metrics import ENTRY_METRICS, entry_metrics
from flightmode.preflight.customers import verdict
from flightmode.preflight.evidence import NO_EVIDENCE, Evidence
from flightmode.preflight.needs import lacking

Sample = tuple[tuple[str, ...], float]
Values = Callable[[View], Iterable[Sample]]


@dataclass(frozen=True, slots=True)
class Gauge:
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


def _one(value: float) -> tuple[Sample, ...]:
    return (((), float(value)),)


def _term(view: View) -> Iterable[Sample]:
    return () if view.store.state is None else _one(view.store.state.term)


def _leader(view: View) -> Iterable[Sample]:
    state = view.store.state
    return _one(state is not None and state.leader == view.me.name)


def _sync(view: View) -> Iterable[Sample]:
    state = view.store.state
    return () if state is None else _one(state.mode is Mode.SYNC)


def _paused(view: View) -> Iterable[Sample]:
    state = view.store.state
    return _one(state is not None and state.pause is not None)


def _run(view: View) -> Iterable[Sample]:
    return (((run.value,), float(view.server.run is run)) for run in Run)


def _replicas(view: View) -> Iterable[Sample]:
    for row in view.server.replicas:
        yield (row.name,), float(max(int(view.server.position) - int(row.flushed), 0))


def _slots(view: View) -> Iterable[Sample]:
    for slot in view.server.slots:
        yield (slot.name,), float(slot.wal_status == "lost")


def _fence_left(view: View) -> Iterable[Sample]:
    fence = view.fence
    if not fence.reachable or fence.lifted or fence.deadline_s is None:
        return ()
    return _one(fence.deadline_s - view.now_s)


def _silence(view: View) -> Iterable[Sample]:
    """Yield each member's silence, including those that were gone before this agent started.

    Skips removed nodes, whose records stay in etcd.
    """
    began_s = view.store.first_read_s
    for seen in view.store.members:
        since_s = max(seen.changed_s, -1.0 if began_s is None else began_s)
        if since_s >= 0 and view.policy.node(seen.member.name) is not None:
            yield (seen.member.name,), max(view.now_s - since_s, 0.0)


def _disk_free(view: View) -> Iterable[Sample]:
    if view.me.kind is not NodeKind.WITNESS:
        return _one(view.server.disk_free)
    known = view.survey.readiness_at(view.now_s)
    return () if known is None else _one(known.room)


def _certificates(view: View) -> Iterable[Sample]:
    ends_s = {"node": view.certificate_ends_s, "authority": view.authority_ends_s}
    for name, wall_s in ends_s.items():
        if wall_s is not None:
            yield (name,), wall_s


GAUGES: Final = (
    Gauge("flightmode_term", "The latest term that this node has seen.", _term),
    Gauge("flightmode_leader", "1 while the cluster state names this node as leader.", _leader),
    Gauge(
        "flightmode_primary",
        "1 while this node holds the term and accepts writes; same as /primary.",
        lambda view: _one(holds_primary(view)),
        is_verdict=True,
    ),
    Gauge(
        "flightmode_healthy",
        "1 while this node is healthy in its role; same as /health.",
        lambda view: _one(unwell(view) is None),
        is_verdict=True,
    ),
    Gauge("flightmode_sync", "1 while every commit is also stored on a second node.", _sync),
    Gauge("flightmode_paused", "1 while the cluster is paused.", _paused),
    Gauge(
        "flightmode_postgres_run",
        "1 for the current state of the local PostgreSQL.",
        _run,
        ("state",),
        of_database=True,
    ),
    Gauge(
        "flightmode_postgres_position_bytes",
        "The local WAL position.",
        lambda view: _one(view.server.position),
        of_database=True,
    ),
    Gauge(
        "flightmode_postgres_replayed_bytes",
        "The WAL position up to which the local standby has replayed.",
        lambda view: _one(view.server.replayed),
        of_database=True,
    ),
    Gauge(
        "flightmode_replica_lag_bytes",
        "On the primary: WAL that a standby has not flushed yet.",
        _replicas,
        ("replica",),
    ),
    Gauge(
        "flightmode_slot_lost",
        "1 for a slot whose WAL is gone. Its standby is copied again or gets the WAL from backups.",
        _slots,
        ("slot",),
    ),
    Gauge(
        "flightmode_postgres_pending_restart",
        "The number of settings that are waiting for a PostgreSQL restart.",
        lambda view: _one(len(view.server.pending_restart)),
        of_database=True,
    ),
    Gauge(
        "flightmode_disk_free_ratio",
        "The free fraction of the file system with the data directory (on a witness: etcd's data).",
        _disk_free,
    ),
    Gauge(
        "flightmode_store_reachable",
        "1 while etcd answers.",
        lambda view: _one(view.store.reachable),
    ),
    Gauge(
        "flightmode_fence_reachable",
        "1 while the fence answers.",
        lambda view: _one(view.fence.reachable),
        of_database=True,
    ),
    Gauge(
        "flightmode_fence_seconds_left",
        "Time until the primary's permission ends; absent while the fence has no deadline.",
        _fence_left,
    ),
    Gauge(
        "flightmode_member_silent_seconds",
        "Time since a member's report last changed, or since the agent started.",
        _silence,
        ("member",),
    ),
    Gauge(
        "flightmode_certificate_ends_timestamp_seconds",
        "When this node's certificate and its CA's certificate expire, in Unix time.",
        _certificates,
        ("certificate",),
    ),
)

LOOP_AGE: Final = "flightmode_loop_age_seconds"
LOOP_AGE_HELP: Final = "Age of the agent's last observation. More than a few seconds is a fault."
DROPPED: Final = "flightmode_journal_dropped"
DROPPED_HELP: Final = (
    "Decisions that could not be written to the journal since the agent started, "
    "because the disk was full or stalled."
)
PROBLEM: Final = "flightmode_problem"
PROBLEM_HELP: Final = "1 while a problem needs a person; the label is the error code."

GREEN: Final = "flightmode_green"
GREEN_HELP: Final = (
    "1 while customers are served, and the next single failure costs nothing. It does not cover "
    "the backups."
)
HURT: Final = "flightmode_customers_hurt"
HURT_HELP: Final = "1 while customers get errors, have to wait, or can't save anything."
LACKING: Final = "flightmode_lacking"
LACKING_HELP: Final = "1 for each problem that hurts customers or the next failover, by code."
_OF_LACKING: Final = ("code", "level", "node")


def _of_findings(view: View, now_s: float, evidence: Evidence) -> Iterator[Metric]:
    current = at(view, now_s)
    facts = facts_of(current, route(current), evidence)
    findings = lacking(facts)
    is_green = not findings and now_s - view.now_s <= STALL_S
    yield GaugeMetricFamily(GREEN, GREEN_HELP, float(is_green))
    yield GaugeMetricFamily(HURT, HURT_HELP, float(verdict(facts, findings).hurts))
    family = GaugeMetricFamily(LACKING, LACKING_HELP, labels=_OF_LACKING)
    for labels in dict.fromkeys((e.code, e.level.value, e.node or "") for e in findings):
        family.add_metric(labels, 1.0)
    yield family


def _samples(gauge: Gauge, view: View, now_s: float) -> Iterable[Sample]:
    if gauge.of_database and view.me.kind is NodeKind.WITNESS:
        return ()
    if gauge.is_verdict and now_s - view.now_s > STALL_S:
        return _one(0)
    return gauge.values(at(view, now_s))


class _AgentCollector(Collector):
    def __init__(self, face: AgentFace, evidence: Evidence) -> None:
        self._face, self._evidence = face, evidence

    def collect(self) -> Iterator[Metric]:
        view, decision = self._face.view, self._face.decision
        if view is None:
            return
        now_s = self._face.now_s()
        yield GaugeMetricFamily(LOOP_AGE, LOOP_AGE_HELP, now_s - view.now_s)
        yield GaugeMetricFamily(DROPPED, DROPPED_HELP, float(self._face.dropped))
        for gauge in GAUGES:
            family = GaugeMetricFamily(gauge.name, gauge.help, labels=gauge.labels)
            for labels, value in _samples(gauge, view, now_s):
                family.add_metric(labels, value)
            yield family
        yield from _of_findings(view, now_s, self._evidence)
        if self._evidence.entry is not None:
            yield from entry_metrics(self._evidence.entry)
        problem = GaugeMetricFamily(PROBLEM, PROBLEM_HELP, labels=("code",))
        if decision is not None and decision.problem is not None:
            problem.add_metric((decision.problem.partition(":")[0],), 1.0)
        yield problem


class Metrics:
    """Renders the metrics from a private registry,
    without those of the process or other libraries."""

    def __init__(self, face: AgentFace, evidence: Evidence = NO_EVIDENCE) -> None:
        self._registry = CollectorRegistry(auto_describe=False)
        self._registry.register(_AgentCollector(face, evidence))

    def text(self) -> bytes:
        """Render the metrics in Prometheus' text format 0.0.4."""
        return generate_latest(self._registry)


def reference() -> str:
    """Render docs/reference/metrics.md."""
    rows = [(gauge.name, ", ".join(gauge.labels), gauge.help) for gauge in GAUGES]
    rows += [(LOOP_AGE, "", LOOP_AGE_HELP), (DROPPED, "", DROPPED_HELP)]
    rows += [(PROBLEM, "code", PROBLEM_HELP), (LACKING, ", ".join(_OF_LACKING), LACKING_HELP)]
    rows += [(GREEN, "", GREEN_HELP), (HURT, "", HURT_HELP), *ENTRY_METRICS]
    table = "\n".join(
        f"- `{name}`{f' ({labels})' if labels else ''}: {text}"
        for name, labels, text in sorted(rows)
    )
    return (
        "# Metrics\n\n"
        "<!-- Made by `python -m tests.house.reference`; not edited by hand. -->\n\n"
        "Each node serves `https://node:8008/metrics` in Prometheus' text format. "
        "All metrics are gauges. Labels are shown in parentheses. "
        "A witness has no `flightmode_postgres_…` and no `flightmode_fence_…`. "
        "Only a cluster with `[entry]` has `flightmode_entry_…`.\n\n"
        f"{table}\n"
    )
