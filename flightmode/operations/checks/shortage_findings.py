"""The findings of `flightmode status` about things that run out."""

import asyncio

from flightmode.errors import FlightmodeError
from flightmode.health.finding import Finding
from flightmode.health.resource_shortages import (
    STALE_S,
    UNKNOWN,
    build_shortage,
    check_resource_limits,
    describe_report_subject,
)
from flightmode.model.monitoring.resource_limits import LimitsAnswer
from flightmode.model.monitoring.status import Status
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.clients.choose_best_status import fetch_from_node
from flightmode.store import codec


async def fetch_limit_findings(cluster: ClusterClient, status: Status) -> list[Finding]:
    """Return the findings, from the node that gave this status.

    There are none without etcd, which is a finding already.
    """
    if not status.store_reachable:
        return []
    try:
        limits = codec.from_data(LimitsAnswer, await fetch_from_node(cluster, status.node, "/limits"))
    except FlightmodeError as failure:
        return [build_shortage(UNKNOWN, "", f"The resource usage is unknown: {failure.message}.")]
    heard = [each.name for each in status.nodes if each.heard]
    found = list(check_resource_limits(limits.reports, heard, limits.wall_s, 0.0, heard=heard))
    known = {each.node for each in limits.reports}
    missing = [node for node in ("", *heard) if node not in known]
    able = await asyncio.gather(*(_reportable_for_s(cluster, status, node) for node in missing))
    for node, able_s in zip(missing, able, strict=True):
        if able_s > STALE_S:
            found.append(
                build_shortage(UNKNOWN, node, f"No steward has ever measured {describe_report_subject(node)}.")
            )
    return [each for each in found if each.is_concern]


async def _reportable_for_s(cluster: ClusterClient, status: Status, node: str) -> float:
    """Return for how long the report about this node could have been published.

    Without a node, that is the leader's report about PostgreSQL.  The time starts again with a new
    term or release.  It is 0 for a node that doesn't answer.
    """
    state = status.state
    # With `--node`, the client knows only that node.
    if state is None or (asked := node or state.leader) not in cluster.nodes:
        return 0.0
    try:
        answer = await cluster.get(asked, "/limits")
    except FlightmodeError:
        return 0.0
    running_s = answer.body.get("running_s", 0.0) if answer.status == 200 else 0.0
    return float(min(running_s, status.wall_s - state.since_wall_s))
