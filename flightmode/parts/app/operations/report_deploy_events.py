"""Tells the nodes of a deploy or a rollback, for their records."""

import asyncio
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

from flightmode.errors import FlightmodeError
from flightmode.model.monitoring.history_record import DEPLOYS_PATH
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.timeouts import limit_time

_WITHIN_S: Final = 1.5


@asynccontextmanager
async def report_deploy_events(cluster_dir: ClusterDir, kind: str, release: str = "") -> AsyncIterator[None]:
    """Tell the start and the outcome of the block.  A silent node never stops a deploy."""
    body = {"id": secrets.token_hex(8), "kind": kind, "release": release}
    # A rollback is urgent, so it does not wait for this.
    beginning, step = asyncio.create_task(_post_to_nodes(cluster_dir, body | {"step": "began"})), "failed"
    try:
        yield
        step = "done"
    finally:
        await beginning
        await _post_to_nodes(cluster_dir, body | {"step": step})


async def _post_to_nodes(cluster_dir: ClusterDir, body: dict[str, str]) -> None:
    """Post to every node.  An older release answers 404, and one record is enough."""
    with suppress(FlightmodeError, TimeoutError):
        async with (
            limit_time(_WITHIN_S),
            operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None)) as cluster,
        ):
            posts = (cluster.post_to(node, DEPLOYS_PATH, body) for node in cluster.nodes)
            await asyncio.gather(*posts, return_exceptions=True)
