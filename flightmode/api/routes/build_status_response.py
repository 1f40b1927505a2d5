"""The whole cluster as one node sees it: the answer of /status, and of `flightmode status`."""

from typing import Any

from pydantic import BaseModel, ConfigDict, Field

from flightmode.api.routes.optional_status_models import AppMachineStatus, EntryStatus, StatusSections
from flightmode.api.state.health_findings import advance_view, collect_health_facts
from flightmode.decide.client_routing import compute_route
from flightmode.decide.only_copy import describe_only_copy
from flightmode.health.collect_findings import collect_findings, summarize_health
from flightmode.health.customer_impact import judge_customer_impact
from flightmode.health.facts import NO_EVIDENCE, CustomerEvidence, HealthFacts
from flightmode.health.finding import Finding
from flightmode.health.major_upgrade_status import describe_upgrade_phase, has_just_failed, is_planned_wait
from flightmode.health.witness_wal_checks import find_current_progress, find_last_progress
from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.member import ClusterNode, MemberRecord, ObservedMember
from flightmode.model.cluster.term_cause import TermCause
from flightmode.model.cluster.view import View
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.store import codec


class ApiAnswer(BaseModel):
    """An answer of the API."""

    model_config = ConfigDict(frozen=True)


class StateStatus(ApiAnswer):
    """What the cluster has agreed on."""

    term: int = Field(description="Increases by one with each leader change.")
    leader: str
    previous: str | None = Field(description="The previous leader.")
    mode: str = Field(
        description="`sync`: commits wait for a standby in the sync set. `solo`: commits wait for "
        "no standby, so none takes over by itself. They may wait for the witness: see `witness_wal`."
    )
    sync: tuple[str, ...] = Field(description="The standbys that hold every acknowledged commit.")
    since_wall_s: float = Field(description="When this term began, in Unix time.")
    reason: str = Field(description="Why this term began: the last leader change and its cause.")
    cause: TermCause | None = Field(description="The same as `reason`, for programs.")
    handover_to: str | None
    paused_until_wall_s: float | None
    paused_by: str | None


class OldDataStatus(ApiAnswer):
    """A data directory that a newer copy has replaced."""

    path: str
    size_bytes: int | None = Field(description="null: it is not measured yet.")
    expires_wall_s: float | None = Field(description="When it will be deleted; null: it may have commits of its own.")


class NodeStatus(ApiAnswer):
    """A node's latest report about itself."""

    name: str
    kind: str
    host: str
    role: str = Field(
        description="leader | primary (of an older term!) | standby | witness | stopped | … | "
        "silent: the node has stopped reporting, and `run` is from its last report"
    )
    run: str | None = Field(description="The state of its PostgreSQL; null: the node has never reported.")
    term: int | None
    timeline: int | None
    position: str | None = Field(description="Its WAL position, as PostgreSQL prints it.")
    lag_bytes: int | None = Field(description="How far the node is behind the leader, according to the latest reports.")
    following: str | None
    streaming: bool
    sync: bool = Field(description="Whether the node has every acknowledged commit.")
    admits_clients: bool
    fence_level: str | None
    disk_free: float | None = Field(description="The free fraction of its disk, from 0 to 1.")
    job: str | None
    problem: str | None
    pending_restart: tuple[str, ...]
    warnings: tuple[str, ...]
    only_here: str | None = Field(
        default=None, description="The WAL of its data directory that the primary lacks. Empty: none; null: unknown."
    )
    kept_ahead: tuple[str, ...] = Field(default=(), description="Its old directories with such WAL (FM633).")
    old_data: tuple[OldDataStatus, ...] = Field(
        default=(),
        description="Its ten oldest replaced data directories, while its PostgreSQL runs. Only with credentials.",
    )
    has_room_for_copy: bool | None = Field(default=None, description="Whether its disk can hold the data twice.")
    heard: bool = Field(description="Whether the node reported within `member_fresh_s`.")
    silent_s: float | None = Field(description="Seconds since the node last reported; null: unknown.")
    version: str | None
    certificate_ends_wall_s: float | None = Field(
        description="When the node's certificate expires. After that it can't open new connections."
    )
    round_trips_ms: dict[str, int] = Field(
        default={},
        description="The shortest round trip to each other node in the last five minutes. Only "
        "database nodes measure it.",
    )


class FindingStatus(ApiAnswer):
    """A problem that hurts customers, or puts the next failover at risk."""

    level: str = Field(
        description="`alarm`: customers are affected now, or will be by the next failure. "
        "`warning`: the problem will cause harm later."
    )
    code: str = Field(description="A stable code, listed in reference/errors.md.")
    what: str
    remedy: str = Field(description="The command to run next.")
    node: str | None = Field(description="The node on which to run `remedy`; null: your own machine.")
    hurts: bool = Field(description="Whether this is evidence that customers are hurt now.")
    since_wall_s: float | None = Field(default=None, description="Since when it holds; null: unknown.")
    hurts_at_wall_s: float | None = Field(default=None, description="When it will hurt if nobody acts; null: no date.")
    silent_machine: str | None = Field(
        default=None, description="The machine whose silence explains it. `status` prints such findings as one."
    )


class RequestStatus(ApiAnswer):
    """A request that is not finished yet."""

    id: str
    kind: str
    node: str | None
    asked_by: str
    expires_wall_s: float


class MajorStatus(ApiAnswer):
    """The cluster's PostgreSQL major, and its last upgrade."""

    major: int = Field(description="The cluster's major. flightmode.toml may be behind.")
    upgrade: dict[str, Any] | None = Field(
        description="The record of the last upgrade: its `id`, `phase`, `why`, majors and times. "
        "It has ended when `phase` is `done` or `failed`."
    )
    says: str = Field(description="The same in one sentence.")
    planned_wait: bool = Field(description="Whether clients wait for it as planned, or just did.")
    just_failed: bool = Field(description="Whether it failed lately, after clients had to wait.")


def major_status(view: View, wall_s: float) -> MajorStatus:
    """Describe the cluster's major.  Pure."""
    state, configured = view.store.state, view.policy.pg_major
    major = configured if state is None else state.postgres_major(configured)
    upgrade = None if state is None else state.upgrade
    says = f"the cluster runs PostgreSQL {major}"
    if upgrade is not None:
        says = describe_upgrade_phase(upgrade) + (f": {upgrade.why}" if upgrade.why else "")
    return MajorStatus(
        major=major,
        upgrade=None if upgrade is None else codec.to_data(upgrade),
        says=says,
        planned_wait=upgrade is not None and is_planned_wait(upgrade, wall_s),
        just_failed=upgrade is not None and has_just_failed(upgrade, wall_s),
    )


class WitnessWalStatus(ApiAnswer):
    """The witness's copy of the WAL, as the leader reports it."""

    witness: str
    lag_bytes: int | None = Field(
        description="The primary's WAL that the witness has not flushed yet; null: unknown, because the "
        "witness is not connected, or the primary is silent or down."
    )
    is_awaited: bool | None = Field(
        description="Whether commits are proven to wait for the witness, and it keeps them; "
        "null: the primary or etcd is silent or down."
    )
    wait_in_solo: bool = Field(description="The setting of `[witness]`, as this node has it.")
    older_logs: int | None = Field(description="How many logs the witness keeps beside the newest; null: unknown.")


def _build_witness_wal_status(facts: HealthFacts) -> WitnessWalStatus | None:
    last, now = find_last_progress(facts), find_current_progress(facts)
    if last is None:
        return None
    return WitnessWalStatus(
        witness=last.witness,
        lag_bytes=None if now is None else now.lag_bytes,
        is_awaited=None if now is None else now.is_awaited,
        wait_in_solo=facts.policy.wait_for_witness,
        older_logs=None if now is None or now.lag_bytes is None or now.report is None else now.report.older_logs,
    )


class ClusterStatus(ApiAnswer):
    """The answer of /status."""

    node: str = Field(description="The node that answers.")
    version: str
    wall_s: float
    age_s: float = Field(description="The age of this information, in seconds.")
    store_reachable: bool = Field(description="Whether etcd answered. If not, the other fields may be stale.")
    store_age_s: float | None
    system_identifier: str | None
    state: StateStatus | None
    writes: str | None = Field(
        description="The node that accepts writes, if any. This can be a silent node (`heard` is "
        "false) while no other node may replace it: in mode solo, or during a pause."
    )
    reads: tuple[str, ...]
    route: str = Field(description="The reason for `writes` and `reads`.")
    nodes: tuple[NodeStatus, ...]
    requests: tuple[RequestStatus, ...]
    rule: str | None = Field(description="The rule of this node's latest decision.")
    why: str | None = Field(description="The reason for that decision.")
    problem: str | None
    green: bool = Field(
        description="Whether customers are served, and everything that a failover needs was "
        "confirmed within the last minute. If so, the next single failure costs nothing."
    )
    customers: str = Field(
        description="What customers get now: `served`; `hurt`: some requests fail or hang; "
        "`stopped`: nobody can save anything; `maintenance`: they get the maintenance page "
        "on purpose; `unknown`: a measurement is missing."
    )
    headline: str = Field(description="The effect on customers, in one sentence.")
    findings: tuple[FindingStatus, ...] = Field(description="The problems found, alarms first.")
    entry: EntryStatus | None = Field(
        default=None, description="The web entries; null without `[entry]`, or for a caller without credentials."
    )
    app: tuple[AppMachineStatus, ...] | None = Field(
        default=None,
        description="The release and the workers of each machine; null without `[app]`, or for a "
        "caller without credentials.",
    )
    major_upgrade: MajorStatus | None = Field(
        default=None, description="As `GET /major-upgrade`; null for a caller without credentials."
    )
    witness_wal: WitnessWalStatus | None = Field(
        default=None, description="null without a witness, or while the leader has not reported on it in this term."
    )


def build_cluster_status(
    view: View,
    decision: Decision | None,
    now_s: float,
    evidence: CustomerEvidence = NO_EVIDENCE,
    sections: StatusSections | None = None,
) -> ClusterStatus:
    """Build the status from the agent's last observation.  Pure."""
    current = advance_view(view, now_s)
    state, way = view.store.state, compute_route(current)
    facts = collect_health_facts(current, way, evidence)
    findings = collect_findings(facts)
    return ClusterStatus(
        node=view.me.name,
        version=view.version,
        wall_s=view.wall_s,
        age_s=round(now_s - view.now_s, 3),
        store_reachable=view.store.reachable,
        store_age_s=None if view.store.read_s < 0 else round(now_s - view.store.read_s, 3),
        system_identifier=None if state is None else state.system_identifier,
        state=None if state is None else _build_state_status(state),
        writes=way.writes,
        reads=way.reads,
        route=way.reason,
        nodes=tuple(_build_node_status(current, node, findings) for node in view.policy.nodes),
        requests=tuple(
            RequestStatus(
                id=each.id, kind=each.kind, node=each.node, asked_by=each.asked_by, expires_wall_s=each.expires_wall_s
            )
            for each in view.store.requests
        ),
        rule=None if decision is None else decision.rule,
        why=None if decision is None else decision.why,
        problem=None if decision is None else decision.problem,
        green=not findings,
        customers=judge_customer_impact(facts, findings),
        headline=summarize_health(facts, findings),
        findings=tuple(FindingStatus.model_validate(each, from_attributes=True) for each in findings),
        major_upgrade=major_status(view, current.wall_s),
        witness_wal=_build_witness_wal_status(facts),
        **(sections or StatusSections()),
    )


def redact_status(status: ClusterStatus) -> ClusterStatus:
    """Hide warnings, findings, entries and workers from a client without credentials.

    They may name roles, databases and domains.
    """
    nodes = tuple(
        each.model_copy(update={"warnings": _redact_warnings(each.warnings), "old_data": ()}) for each in status.nodes
    )
    findings = tuple(each.model_copy(update={"what": _CLOSED}) for each in status.findings)
    hidden = dict.fromkeys((*StatusSections.__annotations__, "major_upgrade"))
    return status.model_copy(update={"nodes": nodes, "findings": findings, **hidden})


_CLOSED = "visible only with a cluster certificate or the token"


def _redact_warnings(warnings: tuple[str, ...]) -> tuple[str, ...]:
    return (f"{len(warnings)}: {_CLOSED}",) if warnings else ()


def _build_state_status(state: ClusterState) -> StateStatus:
    return StateStatus(
        term=state.term,
        leader=state.leader,
        previous=state.previous,
        mode=state.mode,
        sync=state.sync,
        since_wall_s=state.since_wall_s,
        reason=state.reason,
        cause=state.term_cause,
        handover_to=None if state.handover is None else state.handover.to,
        paused_until_wall_s=None if state.pause is None else state.pause.until_wall_s,
        paused_by=None if state.pause is None else state.pause.asked_by,
    )


def _build_node_status(view: View, node: ClusterNode, findings: tuple[Finding, ...]) -> NodeStatus:
    seen = next((each for each in view.store.members if each.member.name == node.name), None)
    if seen is None:
        return _unknown_node_status(node)
    member, state = seen.member, view.store.state
    silent_s = _silent_s(view, seen)
    heard = silent_s is not None and silent_s <= view.policy.member_fresh_s
    return NodeStatus(
        name=node.name,
        kind=node.kind,
        host=node.host,
        role=_describe_role(member, state, heard=heard),
        run=member.run,
        term=member.term,
        timeline=None if member.history is None else member.history.timeline,
        position=str(member.position) if member.position else None,
        lag_bytes=_lag_bytes(view, member),
        following=member.following,
        streaming=member.streaming,
        sync=state is not None and node.name in state.sync,
        admits_clients=member.admits_clients,
        fence_level=member.fence_level,
        disk_free=member.disk_free,
        only_here=describe_only_copy(view.store, member),
        kept_ahead=member.kept_ahead,
        old_data=tuple(
            OldDataStatus(path=each.path, size_bytes=each.size_bytes, expires_wall_s=each.expires_wall_s)
            for each in (() if member.readiness is None else member.readiness.old_data)
        ),
        has_room_for_copy=None if member.readiness is None else member.readiness.has_room_for_copy,
        job=member.job,
        problem=member.problem,
        pending_restart=member.pending_restart,
        warnings=_list_node_warnings(member, findings),
        heard=heard,
        silent_s=silent_s,
        version=member.version,
        certificate_ends_wall_s=member.certificate_ends_wall_s,
        round_trips_ms={each.to: each.ms for each in member.round_trips},
    )


def _unknown_node_status(node: ClusterNode) -> NodeStatus:
    return NodeStatus(
        name=node.name,
        kind=node.kind,
        host=node.host,
        role="unknown",
        run=None,
        term=None,
        timeline=None,
        position=None,
        lag_bytes=None,
        following=None,
        streaming=False,
        sync=False,
        admits_clients=False,
        fence_level=None,
        disk_free=None,
        job=None,
        problem=None,
        pending_restart=(),
        warnings=(),
        heard=False,
        silent_s=None,
        version=None,
        certificate_ends_wall_s=None,
    )


def _describe_role(member: MemberRecord, state: ClusterState | None, *, heard: bool) -> str:
    if member.kind == "witness":
        return "witness"
    if state is not None and member.name == state.leader:
        return "leader"
    return str(member.run) if heard else "silent"


_OF_ITS_RECORD = ("FM663", "FM664", "FM665", "FM666")
"""Findings that an older node reports as its own warnings,
and that are now derived from its record."""


def _list_node_warnings(member: MemberRecord, findings: tuple[Finding, ...]) -> tuple[str, ...]:
    judged = (each for each in findings if each.node == member.name)
    return (*member.warnings, *(f"{f.code}: {f.what}" for f in judged if f.code in _OF_ITS_RECORD))


def _silent_s(view: View, seen: ObservedMember) -> float | None:
    """Return how long the member has been silent.

    None if it has not written since this agent started.
    """
    return None if seen.changed_s < 0 else round(max(view.now_s - seen.changed_s, 0.0), 3)


def _lag_bytes(view: View, member: MemberRecord) -> int | None:
    """Return the lag between the published positions.

    They are about a second old, so a standby may seem ahead.
    """
    state = view.store.state
    leader = None if state is None else view.store.find_member(state.leader)
    if leader is None or leader.run is not PostgresRunState.PRIMARY or member.name == leader.name:
        return None
    return max(int(leader.position) - int(member.position), 0) if member.position else None
