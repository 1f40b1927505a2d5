"""`flightmode status`: combines what the agents see with what the stewards report."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

from flightmode.errors import FlightmodeError
from flightmode.health.finding import Finding
from flightmode.hooks import load_table_hooks
from flightmode.model.status import FullStatus, Status
from flightmode.operations.backups.list_and_request import fetch_backups
from flightmode.operations.checks.not_green_reasons import are_customers_affected, list_concerns
from flightmode.operations.checks.outdated_processes import fetch_process_releases
from flightmode.operations.checks.pending_updates import fetch_pending_updates
from flightmode.operations.checks.shortage_findings import fetch_limit_findings
from flightmode.operations.checks.unfinished_password_changes import fetch_password_findings
from flightmode.operations.checks.unfinished_upgrade import list_upgrade_findings
from flightmode.operations.clients.api import ClusterClient, decode_status, fetch_statuses
from flightmode.operations.clients.choose_best_status import choose_best_status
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
    `upgrade --system` has to do.  It adds the things that run out, and unfinished upgrades and changes
    of a password, to the `findings`.  An agent sees none of these, so this function corrects
    its `green` and `headline`.
    """
    answers = await fetch_statuses(cluster)
    best = choose_best_status(answers)
    status, seen = best.status, dict(best.body)
    nodes = [each.node for each in answers]
    seen |= await fetch_process_releases(cluster, nodes, status.nodes)
    if status.findings is not None:
        added = [*await fetch_limit_findings(cluster, status), *await fetch_password_findings(cluster, nodes)]
        added += list_upgrade_findings(cluster_dir.path.parent, status)
        seen |= await fetch_pending_updates(cluster, status)
        for part in load_table_hooks(StatusHooks, cluster_dir.tables):
            added += await part.fetch_findings(cluster, status, cluster_dir)
        seen["findings"] = [*seen["findings"], *map(codec.to_data, added)]
    if cluster_dir.makes_backups:
        try:
            seen["backups"] = await fetch_backups(cluster)
        except FlightmodeError as failure:
            seen["backups_unknown"] = failure.message
    if cluster_dir.calls_people:
        found = await asyncio.gather(*(_cannot_send_alerts(cluster, node) for node in nodes))
        seen["mute"] = [node for node, mute in zip(nodes, found, strict=True) if mute]
    # Only "all is well" is corrected: any other headline says something more urgent.
    if status.green and not are_customers_affected(status) and list_concerns(decode_status(FullStatus, seen)):
        served = f"{status.writes} is primary and your customers are served"
        seen |= {"green": False, "headline": f"{served}; something needs your attention"}
    return seen


async def _cannot_send_alerts(cluster: ClusterClient, node: str) -> bool:
    """Whether the node reports that it can't send alerts.

    False for an older version, and for a node that doesn't answer, which the findings report.
    """
    try:
        return (await cluster.get(node, "/health")).body.get("speaks") is False
    except FlightmodeError:
        return False
