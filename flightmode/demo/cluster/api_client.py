"""Calls a demo node's API with the operator's certificate."""

import json

from flightmode.config.derived.derived_values import api_url
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.errors import RehearsalFailed
from flightmode.node_client import NodeApiClient
from flightmode.pki import client_context
from flightmode.polling import Poll

_WITHIN_S = 5.0
_WELL_S = 60.0
_POLL_S = 0.02


def _open_client(cluster: DemoCluster) -> NodeApiClient:
    tls = client_context(cluster.directory / "operator", "client")
    return NodeApiClient(lambda: tls)


async def request_switchover(cluster: DemoCluster, target: str) -> None:
    """Request a switchover, without waiting for it.  Raises RehearsalFailed if it is refused."""
    url = f"{api_url(cluster.config, target)}/switchover"
    async with _open_client(cluster) as client:
        reply = await client.post(url, json.dumps({"to": target}).encode(), _WITHIN_S)
    if reply.status != 202:
        raise RehearsalFailed(f"the switchover was refused: {reply.body.decode() or reply.problem}")


async def wait_until_healthy(cluster: DemoCluster, node: str) -> None:
    """Wait until a new agent reports itself healthy.  Raises RehearsalFailed.

    Before that, it has never seen its PostgreSQL run, and would restart a dead one in place.
    """
    url = f"{api_url(cluster.config, node)}/health"
    async with _open_client(cluster) as client:
        async for _ in Poll(_WELL_S, _POLL_S, late_try=False):
            if (await client.get(url, _WITHIN_S)).status == 200:
                return
    raise RehearsalFailed(f"the agent of {node} is not healthy after {_WELL_S:.0f} s")
