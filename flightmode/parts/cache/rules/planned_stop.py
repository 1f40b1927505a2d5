"""Decides whether the cache's primary can stop without losing writes.  Pure.

We can't tell the Sentinels which replica to promote.  So each one that they might pick needs all writes.
"""

from collections.abc import Mapping
from typing import Final

from flightmode.model.app.cache import CacheObservation

BROKEN_AFTER_S: Final = 10.0
"""How long a server must fail to serve before it counts as broken, as with expired certificates."""


def serves_as_primary(me: str, seen: CacheObservation) -> bool:
    """Whether the server at the address `me` takes writes, by its own word."""
    mine = seen.find_server(me)
    return mine is not None and not mine.is_loading and not mine.follows


def list_stop_needs(me: str, seen: CacheObservation, *, down_for_s: float = 0.0) -> list[str]:
    """List what the cache lacks before the server at the address `me` may hand over and stop.

    The Sentinels may reach a server that is silent here, and one that is barred may soon be
    promotable.  So all others must follow.  A server that stays broken may stop: that may repair it.
    """
    others = [each for each in seen.cache.servers if each.host != me]
    if not others or seen.elected_primary_host not in (None, me):
        return []
    if not serves_as_primary(me, seen):
        return [] if down_for_s >= BROKEN_AFTER_S else ["a primary that serves"]
    if seen.elected_primary_host is None:
        return ["a majority of its Sentinels"]
    return [f"a working replica on {each.name}" for each in others if each.host not in seen.replicas]


def list_lagging_replicas(end: int, offsets: Mapping[str, int | None]) -> list[str]:
    """List the replicas that are not known to have the primary's writes up to the offset `end`."""
    return [host for host, offset in offsets.items() if offset is None or offset < end]
