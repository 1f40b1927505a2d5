"""The whole cluster as one node sees it: the answer of /status, and of `flightmode status`."""

from dataclasses import replace
from typing import Any, TypedDict

from flightmode.api.answer_schemas import FindingStatus
from flightmode.api.state.health_findings import advance_view, collect_health_facts
from flightmode.decide.client_routing import compute_route
from flightmode.decide.only_copy import describe_only_copy
from flightmode.health.collect_findings import collect_findings, summarize_health
from flightmode.health.customer_impact import judge_customer_impact
from flightmode.health.facts import NO_EVIDENCE, CustomerEvidence, HealthFacts
from flightmode.health.finding import Finding
from flightmode.health.finding_codes import CertificateEnds, DiskFills, DiskNearlyFull, FenceSilent
from flightmode.health.major_upgrade_status import describe_upgrade_phase, has_just_failed, is_planned_wait
from flightmode.health.witness_wal_checks import find_current_progress, find_last_progress
from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.member import ClusterNode, MemberRecord, ObservedMember
from flightmode.model.cluster.view import View
from flightmode.model.monitoring.status import (
    Status,
    StatusAppMachine,
    StatusEntry,
    StatusNode,
    StatusRequest,
    StatusTerm,
    StatusUpgrade,
    StatusWitnessWal,
)
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.store import codec


class StatusSections(TypedDict, total=False):
    """The fields of `Status` that optional parts fill.  A caller without credentials gets none of them."""

    entry: StatusEntry | None
    app: tuple[StatusAppMachine, ...] | None


def major_status(view: View, wall_s: float) -> StatusUpgrade:
    """Describe the cluster's major.  Pure."""
    state, configured = view.store.state, view.policy.pg_major
    major = configured if state is None else state.postgres_major(configured)
    upgrade = None if state is None else state.upgrade
    says = f"the cluster runs PostgreSQL {major}"
    if upgrade is not None:
        says = describe_upgrade_phase(upgrade) + (f": {upgrade.why}" if upgrade.why else "")
    return StatusUpgrade(
        major=major,
        upgrade=None if upgrade is None else codec.to_data(upgrade),
        says=says,
        planned_wait=upgrade is not None and is_planned_wait(upgrade, wall_s),
        just_failed=upgrade is not None and has_just_failed(upgrade, wall_s),
    )


def _build_witness_wal_status(facts: HealthFacts) -> StatusWitnessWal | None:
    last, now = find_last_progress(facts), find_current_progress(facts)
    if last is None:
        return None
    return StatusWitnessWal(
        witness=last.witness,
        lag_bytes=None if now is None else now.lag_bytes,
        is_awaited=None if now is None else now.is_awaited,
        wait_in_solo=facts.policy.wait_for_witness,
        older_logs=None if now is None or now.lag_bytes is None or now.report is None else now.report.older_logs,
    )


def build_cluster_status(
    view: View,
    decision: Decision | None,
    now_s: float,
    evidence: CustomerEvidence = NO_EVIDENCE,
    sections: StatusSections | None = None,
) -> Status:
    """Build the status from the agent's last observation.  Pure."""
    current = advance_view(view, now_s)
    state, way = view.store.state, compute_route(current)
    facts = collect_health_facts(current, way, evidence)
    findings = collect_findings(facts)
    return Status(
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
            StatusRequest(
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
        findings=tuple(map(strip_finding, findings)),
        major_upgrade=major_status(view, current.wall_s),
        witness_wal=_build_witness_wal_status(facts),
        **(sections or StatusSections()),
    )


def strip_finding(found: Finding) -> Finding:
    """Return a finding as a reader of /status gets it."""
    return Finding(**{key: getattr(found, key) for key in FindingStatus.model_fields})


def encode_status(status: Status) -> dict[str, Any]:
    """Return the JSON values of the answer."""
    data = codec.to_data(status)
    return data | {"findings": [{key: each[key] for key in FindingStatus.model_fields} for each in data["findings"]]}


def redact_status(status: Status) -> Status:
    """Hide warnings, findings, entries and workers from a client without credentials.

    They may name roles, databases and domains.
    """
    nodes = tuple(replace(each, warnings=_redact_warnings(each.warnings), old_data=()) for each in status.nodes)
    findings = tuple(replace(each, what=_CLOSED, heavy_traffic="", heavy_statement="") for each in status.findings)
    hidden: dict[str, Any] = dict.fromkeys((*StatusSections.__annotations__, "major_upgrade"))
    return replace(status, nodes=nodes, findings=findings, **hidden)


_CLOSED = "visible only with a cluster certificate or the token"


def _redact_warnings(warnings: tuple[str, ...]) -> tuple[str, ...]:
    return (f"{len(warnings)}: {_CLOSED}",) if warnings else ()


def _build_state_status(state: ClusterState) -> StatusTerm:
    return StatusTerm(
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


def _build_node_status(view: View, node: ClusterNode, findings: tuple[Finding, ...]) -> StatusNode:
    seen = next((each for each in view.store.members if each.member.name == node.name), None)
    if seen is None:
        return StatusNode(node.name, node.kind, host=node.host)
    member, state = seen.member, view.store.state
    silent_s = _silent_s(view, seen)
    heard = silent_s is not None and silent_s <= view.policy.member_fresh_s
    return StatusNode(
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
        old_data=() if member.readiness is None else member.readiness.old_data,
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


def _describe_role(member: MemberRecord, state: ClusterState | None, *, heard: bool) -> str:
    if member.kind == "witness":
        return "witness"
    if state is not None and member.name == state.leader:
        return "leader"
    return str(member.run) if heard else "silent"


_OF_ITS_RECORD = (FenceSilent.code, DiskFills.code, DiskNearlyFull.code, CertificateEnds.code)
"""Findings that are derived from a node's record, and that /status also lists among its `warnings`."""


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
