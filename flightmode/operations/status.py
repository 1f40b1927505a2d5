"""How a cluster stands: what its agents see, and what its stewards do."""

import asyncio
from contextlib import suppress
from typing import Any

from flightmode.errors import FlightmodeError
from flightmode.operations.backups.backup import backups_of
from flightmode.operations.clients.api import Cluster
from flightmode.operations.clients.requests import freshness
from flightmode.operations.local.node_addresses import Glance


async def status_of(here: Glance, cluster: Cluster) -> dict[str, Any]:
    """What the best informed node says.  Raises NodeUnreachable and its like.

    With `backups`, if flightmode.toml wants some and somebody can tell of them.  With `mute`, if it
    names people: the nodes from which no alert would reach them.
    """
    answers, _ = await cluster.all("/status")
    seen: dict[str, Any] = min(answers, key=freshness).body
    if here.makes_backups:
        with suppress(FlightmodeError):
            seen["backups"] = await backups_of(cluster)
    if here.calls_people:
        nodes = [each.node for each in answers]
        found = await asyncio.gather(*(_is_mute(cluster, node) for node in nodes))
        seen["mute"] = [node for node, mute in zip(nodes, found, strict=True) if mute]
    return seen


async def _is_mute(cluster: Cluster, node: str) -> bool:
    """Of a node that does not answer, the findings tell.  An older version does not say it."""
    try:
        return (await cluster.get(node, "/health")).body.get("speaks") is False
    except FlightmodeError:
        return False
