"""Which nodes need updates, a restart or a reboot, for `flightmode status`."""

from typing import Any

from flightmode.errors import FlightmodeError
from flightmode.model.describe_pending_updates import describe_pending_update
from flightmode.model.status import Status
from flightmode.operations.clients.api import ClusterClient


async def fetch_pending_updates(cluster: ClusterClient, status: Status) -> dict[str, Any]:
    """Return the key `updates_due`, with a sentence for each node.  Without an answer, nothing.

    These are no findings: the next failover needs none of this.
    """
    if not status.store_reachable:
        return {}
    try:
        answer = await cluster.get(status.node, "/readings")
    except FlightmodeError:
        return {}
    if answer.status != 200:
        return {}
    heard = {each.name for each in status.nodes if each.heard}
    due = []
    for each in answer.body.get("nodes", ()):
        if (node := each["node"]) in heard:
            due.append(describe_pending_update(node, each["reboot"], each.get("stale", ()), each["updates"]))
            if each.get("unseen"):
                due.append(f"it is unknown which updates {node} needs: {each['unseen']}")
    return {"updates_due": [each for each in due if each]}
