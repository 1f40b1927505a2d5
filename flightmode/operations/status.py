"""`flightmode status`: combines what the agents see with what the stewards report."""

import asyncio
from typing import Any

from flightmode.errors import FlightmodeError
from flightmode.operations.backups.backup import backups_of
from flightmode.operations.checks.behind import releases_of
from flightmode.operations.checks.limits import limit_findings
from flightmode.operations.checks.not_green import are_hurt, concerns
from flightmode.operations.checks.passwords import password_findings
from flightmode.operations.checks.updates import updates_due
from flightmode.operations.clients.api import Cluster
from flightmode.operations.clients.best_answer import best_status
from flightmode.operations.local.node_addresses import Glance


async def status_of(here: Glance, cluster: Cluster) -> dict[str, Any]:
    """Return the best informed node's status.  Raises NodeUnreachable and related errors.

    If backups are configured, adds `backups`, or `backups_unknown` with the reason why no node
    reports them.  If people are configured, adds `mute`: the nodes that could not alert them.  If
    `provision` installed the nodes, adds `release` and `processes`.  `updates_due` is what
    `upgrade --system` has to do.  It adds the things that run out, and unfinished changes of a
    password, to the `findings`.  An agent sees none of these, so this function corrects
    its `green` and `headline`.
    """
    answers, _ = await cluster.all("/status")
    seen = best_status(answers)
    nodes = [each.node for each in answers]
    seen |= await releases_of(cluster, nodes, seen["nodes"])
    if "findings" in seen:
        seen["findings"] = [*seen["findings"], *await limit_findings(cluster, seen)]
        seen["findings"] += await password_findings(cluster, nodes)
        seen |= await updates_due(cluster, seen)
    if here.jobs and "findings" in seen:
        # Imported here, because `status` must start quickly, and most clusters have no jobs.
        from flightmode.parts.jobs.operations.checks import job_findings

        seen["findings"] += await job_findings(cluster, seen, here.jobs)
    if here.makes_backups:
        try:
            seen["backups"] = await backups_of(cluster)
        except FlightmodeError as failure:
            seen["backups_unknown"] = failure.message
    if here.calls_people:
        found = await asyncio.gather(*(_is_mute(cluster, node) for node in nodes))
        seen["mute"] = [node for node, mute in zip(nodes, found, strict=True) if mute]
    # Only "all is well" is corrected: any other headline says something more urgent.
    if seen.get("green") and not are_hurt(seen) and concerns(seen):
        served = f"{seen['writes']} is primary and your customers are served"
        seen |= {"green": False, "headline": f"{served}; something needs your attention"}
    return seen


async def _is_mute(cluster: Cluster, node: str) -> bool:
    """Whether the node reports that it can't send alerts.

    False for an older version, and for a node that doesn't answer, which the findings report.
    """
    try:
        return (await cluster.get(node, "/health")).body.get("speaks") is False
    except FlightmodeError:
        return False
