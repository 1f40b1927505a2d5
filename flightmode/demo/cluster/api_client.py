"""Calls a demo node's API with the operator's certificate."""

import asyncio
import time

import aiohttp

from flightmode.config.derived_values import api_url
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.errors import RehearsalFailed
from flightmode.pki import client_context

_DEADLINE = aiohttp.ClientTimeout(total=5.0)
_WELL_S = 60.0
_POLL_S = 0.02


def _open_session(cluster: DemoCluster) -> aiohttp.ClientSession:
    tls = client_context(cluster.directory / "operator", "client")
    return aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=tls), timeout=_DEADLINE)


async def request_switchover(cluster: DemoCluster, target: str) -> None:
    """Request a switchover, without waiting for it.  Raises RehearsalFailed if it is refused."""
    url = f"{api_url(cluster.config, target)}/switchover"
    async with _open_session(cluster) as session, session.post(url, json={"to": target}) as answer:
        if answer.status != 202:
            raise RehearsalFailed(f"the switchover was refused: {await answer.text()}")


async def wait_until_healthy(cluster: DemoCluster, node: str) -> None:
    """Wait until a new agent reports itself healthy.  Raises RehearsalFailed.

    Before that, it has never seen its PostgreSQL run, and would restart a dead one in place.
    """
    url, until_s = f"{api_url(cluster.config, node)}/health", time.monotonic() + _WELL_S
    async with _open_session(cluster) as session:
        while time.monotonic() < until_s:
            try:
                async with session.get(url) as answer:
                    if answer.status == 200:
                        return
            except (aiohttp.ClientError, TimeoutError):
                """It does not listen yet, or its API still loads."""
            await asyncio.sleep(_POLL_S)
    raise RehearsalFailed(f"the agent of {node} is not healthy after {_WELL_S:.0f} s")
