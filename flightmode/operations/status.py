"""`flightmode status`: combines what the agents see with what the stewards report."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

from flightmode.errors import FlightmodeError
from flightmode.health.finding import Finding
from flightmode.health.finding_codes import Unseen
from flightmode.health.judge_reports import describe_attention, judge_reports
from flightmode.health.preflight import check_updates
from flightmode.health.preflight_facts import FlightApiAnswers, FlightExpectations, build_flight_facts
from flightmode.health.reported_facts import BackupPace, ReportedReadings
from flightmode.hooks import load_table_hooks
from flightmode.model.monitoring.finding import PUBLIC_KEYS
from flightmode.model.monitoring.status import FullStatus, Status
from flightmode.operations.backups.list_and_request import fetch_backups
from flightmode.operations.checks.not_green_reasons import are_customers_affected, list_concerns, list_process_findings
from flightmode.operations.checks.outdated_processes import fetch_process_releases
from flightmode.operations.checks.shortage_findings import fetch_limit_findings
from flightmode.operations.checks.unfinished_password_changes import fetch_password_findings
from flightmode.operations.clients.api import ClusterClient, StatusAnswer, decode_status, fetch_statuses
from flightmode.operations.clients.choose_best_status import choose_best_status, fetch_from_node
from flightmode.operations.local.node_addresses import QuickConfig
from flightmode.store import codec


@dataclass(frozen=True, slots=True)
class StatusHooks:
    """What a part adds to `status`.  It is apart from `ReportHooks`, because `status` must start quickly."""

    PLACE: ClassVar[str] = "status"

    fetch_findings: Callable[[ClusterClient, Status, QuickConfig], Awaitable[Sequence[Finding]]]
    """Return the findings that no agent sees."""


async def fetch_full_status(cluster_dir: QuickConfig, cluster: ClusterClient) -> dict[str, Any]:
    """Return the best informed node's status as the JSON of a `FullStatus`.  Raises like `fetch_statuses`.

    If backups are configured, adds `backups`, or `backups_unknown` with the reason why no node
    reports them.  If people are configured, adds `mute`: the nodes that could not alert them.  If
    `provision` installed the nodes, adds `release` and `processes`.  `updates_due` is what
    `upgrade --system` has to do.  It adds the concerns of `judge_reports`, and unfinished upgrades and changes
    of a password, to the `findings`.  An agent sees none of these, so this function corrects
    its `green` and `headline`.
    """
    answers = await fetch_statuses(cluster)
    best = choose_best_status(answers)
    status = best.status
    seen = await fetch_process_status(cluster_dir, cluster, best, [each.node for each in answers])
    if cluster_dir.makes_backups:
        try:
            seen["backups"] = await fetch_backups(cluster)
        except FlightmodeError as failure:
            seen["backups_unknown"] = failure.message
    readings, unseen = await _fetch_readings(cluster, status)
    told = FlightApiAnswers(status, None, seen.get("backups"), readings, None)
    pace = BackupPace(**cluster_dir.backup_pace) if cluster_dir.makes_backups else None
    expected = FlightExpectations({}, (), pace=pace, requires_backups=cluster_dir.requires_backups)
    facts = build_flight_facts(told, expected, status.wall_s, 0.0)
    limits = await fetch_limit_findings(cluster, status)
    findings = (*judge_reports(facts), *unseen, *limits)
    seen["findings"] += _dump_concerns(findings)
    pending_count = sum(finding.is_concern and finding.pending for finding in findings)
    if told.readings is not None:
        due = (check_updates(each) for each in facts.readings.values() if each.node in facts.heard)
        seen["updates_due"] = [each.what for found in due for each in found]
    # Only "all is well" is corrected: any other headline says something more urgent.
    if not status.green or are_customers_affected(status):
        return seen
    if concerns := list_concerns(decode_status(FullStatus, seen)):
        headline = describe_attention(status.writes, is_pending=len(concerns) == pending_count)
        seen |= {"green": False, "headline": headline}
    return seen


async def fetch_process_status(
    cluster_dir: QuickConfig, cluster: ClusterClient, best: StatusAnswer, nodes: Sequence[str]
) -> dict[str, Any]:
    """Return the status with what only a command sees, by asking each of `nodes`.  `preflight` shows it too."""
    status = best.status
    seen = await _ask_each_node(cluster, best.body, status, nodes, calls_people=cluster_dir.calls_people)
    added: list[Finding] = []
    for part in load_table_hooks(StatusHooks, cluster_dir.tables):
        added += await part.fetch_findings(cluster, status, cluster_dir)
    seen["findings"] = [*seen["findings"], *_dump_concerns(added)]
    return seen


async def fetch_node_concerns(cluster: ClusterClient, body: Mapping[str, Any], *, calls_people: bool) -> list[Finding]:
    """Return what `status` adds to this answer of /status by asking each node.  The metrics show it too."""
    status = decode_status(Status, body)
    nodes = [each.name for each in status.nodes if each.heard]
    seen = await _ask_each_node(cluster, {**body, "findings": []}, status, nodes, calls_people=calls_people)
    full = decode_status(FullStatus, seen)
    return [*full.findings, *list_process_findings(full), *await fetch_limit_findings(cluster, status)]


async def _ask_each_node(
    cluster: ClusterClient, body: Mapping[str, Any], status: Status, nodes: Sequence[str], *, calls_people: bool
) -> dict[str, Any]:
    seen = dict(body) | await fetch_process_releases(cluster, nodes, status.nodes)
    seen["findings"] = [*seen["findings"], *_dump_concerns(await fetch_password_findings(cluster, nodes))]
    if calls_people:
        found = await asyncio.gather(*(_cannot_send_alerts(cluster, node) for node in nodes))
        seen["mute"] = [node for node, mute in zip(nodes, found, strict=True) if mute]
    return seen


def _dump_concerns(found: Sequence[Finding]) -> list[dict[str, Any]]:
    return [{key: getattr(x, key) for key in PUBLIC_KEYS} | {"level": str(x.level)} for x in found if x.is_concern]


async def _fetch_readings(cluster: ClusterClient, status: Status) -> tuple[ReportedReadings | None, list[Finding]]:
    """Return the answer, or else the finding of a failed look.  A silent etcd has its own."""
    try:
        answer = await fetch_from_node(cluster, status.node, "/readings") if status.store_reachable else None
        return None if answer is None else codec.from_data(ReportedReadings, answer), []
    except FlightmodeError as failure:
        text = f"the disks' trends and the expiry dates are unknown: {failure.message}"
        return None, [Unseen.build_finding(text, status.node)]


async def _cannot_send_alerts(cluster: ClusterClient, node: str) -> bool:
    """Whether the node reports that it can't send alerts.

    False for a node that doesn't answer, which the findings report.
    """
    try:
        return (await cluster.get(node, "/health")).body.get("speaks") is False
    except FlightmodeError:
        return False
