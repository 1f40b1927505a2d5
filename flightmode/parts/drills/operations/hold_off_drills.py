"""Tells the nodes that a command runs, so that no drill begins until it has ended."""

import asyncio
import secrets
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from flightmode.errors import FlightmodeError
from flightmode.model.drills.drill import HOLD_PATH, DrillHoldRequest, DrillsAnswer
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.parts.drills.operations.drill_client import is_fault_on, refuse_during_drill
from flightmode.store import codec

RENEW_S: Final = 15.0
_WITHIN_S: Final = 3.0
"""Nodes that are silent must not hold up a repair.  No drill begins without them."""


@contextmanager
def hold_drills(config: Path, command: str, *, is_urgent: bool = False) -> Iterator[None]:
    """Keep drills away during the block.

    Raises DrillInTheWay if a drill's fault is on already, unless the command `is_urgent`.
    """
    asked, ended = DrillHoldRequest(secrets.token_hex(8), command), threading.Event()

    def renew_hold() -> None:
        while not ended.wait(RENEW_S):
            send_hold(config, asked)

    try:
        answer = send_hold(config, asked)
        if answer is not None and is_fault_on(answer) and not is_urgent:
            refuse_during_drill(answer.drills)
        # A thread, because a command may run several event loops, or wait for a person.
        threading.Thread(target=renew_hold, name="drill hold", daemon=True).start()
        yield
    finally:
        ended.set()
        send_hold(config, replace(asked, has_ended=True))


def send_hold(config: Path, asked: DrillHoldRequest) -> DrillsAnswer | None:
    """Return the first node's answer.  None if no node takes the hold, as in a new cluster."""
    with suppress(FlightmodeError, TimeoutError):
        return asyncio.run(asyncio.wait_for(_post_hold_to_nodes(config, asked), _WITHIN_S))
    return None


async def _post_hold_to_nodes(config: Path, asked: DrillHoldRequest) -> DrillsAnswer | None:
    # The command may have changed the nodes or the certificates, so they are read each time.
    cluster_dir, body = load_cluster_dir(config), codec.to_data(asked)
    async with operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None)) as cluster:
        posts = [asyncio.create_task(cluster.post_to(e, HOLD_PATH, body)) for e in cluster.nodes]
        try:
            for each in asyncio.as_completed(posts):
                with suppress(FlightmodeError):
                    return codec.from_data(DrillsAnswer, (await each).body)
            return None
        finally:
            for post in posts:
                post.cancel()
            await asyncio.gather(*posts, return_exceptions=True)
