"""Moves the cache's primary to a replica before a planned stop."""

import asyncio
import time
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from flightmode.model.app.cache import GROUP, NODE, STEERER, CacheObservation
from flightmode.parts.cache.local_node import NO_ANSWER, POLL_S, LocalCacheNode, wait_until_healthy
from flightmode.parts.cache.rules import planned_stop

_REJOINS_S: Final = 30.0
_COPIES_S: Final = 240.0
"""How long a planned stop of the primary waits for a silent replica, and for one that answers."""
_HANDS_OVER_S: Final = 10.0
_PAUSE_MS: Final = 30_000
"""Outlasts a hand-over, so that the old primary takes no write before it stops."""
_CATCHES_UP_S: Final = 8.0
_RELEASES_S: Final = 3.0
"""A relay releases its copy of a task 2 s after a worker has taken it."""
_DRAINS_S: Final = 2.5
"""How long a paused primary waits for its replicas.  After 5 s, the Sentinels count it as down."""


async def fail_over_before_stop(local: LocalCacheNode) -> None:
    """Before systemd stops the primary, have the Sentinels promote a replica.

    This can't refuse the stop.  If it fails, the Sentinels notice that the primary is down, and pick
    the replica with the most data.  A requested failover instead uses offsets that may be 10 s old.
    """
    observation = await local.build_client().observe_all()
    if observation.primary != local.me or not observation.replicas:
        return
    await _drain_writes(local, observation.replicas)
    if not planned_stop.list_stop_needs(local.me, observation):
        await _promote_replica(local, observation)


async def _drain_writes(local: LocalCacheNode, replicas: Sequence[str]) -> None:
    """Pause writes, and wait until the replicas have the last ones.  The Sentinels would not wait."""
    # The pause must be short, so a long lag has to shrink before it.
    await _wait_for_replicas(local, replicas, _CATCHES_UP_S)
    client = local.build_client(NODE)
    # The pause would block the release of a copy, and its task would run again.
    until_s = time.monotonic() + _RELEASES_S
    while await client.withhold_tasks(local.me):
        if time.monotonic() > until_s:
            break
        await asyncio.sleep(POLL_S)
    await client.send_commands(local.me, local.cache.server_port, f"CLIENT PAUSE {_PAUSE_MS} WRITE")
    await _wait_for_replicas(local, replicas, _DRAINS_S)


async def _wait_for_replicas(local: LocalCacheNode, replicas: Sequence[str], within_s: float) -> None:
    """Wait until all of them have this primary's writes up to now.  Raises OSError."""
    client, lagging = local.build_client(), replicas
    try:
        async with asyncio.timeout(within_s):
            end = await client.read_offset(local.me, follows="")
            if end is None:
                raise ConnectionError("this server no longer answers as the cache's primary")
            while True:
                offsets = {host: await client.read_offset(host, follows=local.me) for host in lagging}
                if not (lagging := planned_stop.list_lagging_replicas(end, offsets)):
                    return
                await asyncio.sleep(POLL_S)
    except TimeoutError:
        raise TimeoutError(f"the cache's replica on {', '.join(lagging)} lags, so a stop may lose writes") from None


async def _promote_replica(local: LocalCacheNode, observation: CacheObservation) -> None:
    sentinel_host = next(sentinel.host for sentinel in observation.sentinels if sentinel.candidates)
    steerer = replace(local.build_client(STEERER), account="default")
    await steerer.send_commands(sentinel_host, local.cache.sentinel_port, f"SENTINEL FAILOVER {GROUP}")
    await wait_until_healthy(
        local, _HANDS_OVER_S, lambda now: ["a new primary"] * (now.elected_primary_host in (None, local.me))
    )


async def hand_over_or_refuse(local: LocalCacheNode) -> bool:
    """Make it safe to stop this server, or raise OSError.  Return whether it had to hand over."""
    try:
        observation = await _wait_until_stoppable(local)
        if observation.primary != local.me or not observation.replicas:
            return False
        await _hand_over(local, observation)
    except OSError as failure:
        raise OSError(
            f"{str(failure) or NO_ANSWER}. The cache's primary was not stopped, to keep its writes. "
            "See `flightmode explain FM781`"
        ) from failure
    return True


async def _wait_until_stoppable(local: LocalCacheNode) -> CacheObservation:
    began_s = served_s = time.monotonic()
    while True:
        asked_s, observation = time.monotonic(), await local.build_client().observe_all()
        if planned_stop.serves_as_primary(local.me, observation):
            served_s = time.monotonic()
        if not (needs := planned_stop.list_stop_needs(local.me, observation, down_for_s=asked_s - served_s)):
            return observation
        within_s = _COPIES_S if len(observation.servers) == len(local.cache.servers) else _REJOINS_S
        if asked_s - began_s > within_s:
            raise TimeoutError(f"after {asked_s - began_s:.0f} s, the cache lacks {', '.join(needs)}")
        await asyncio.sleep(POLL_S)


async def _hand_over(local: LocalCacheNode, observation: CacheObservation) -> None:
    try:
        await _drain_writes(local, observation.replicas)
    except OSError:
        await local.build_client(NODE).send_commands(local.me, local.cache.server_port, "CLIENT UNPAUSE")
        raise
    # If this fails, the failover may still come.  So the pause stays until it expires.
    await _promote_replica(local, observation)
