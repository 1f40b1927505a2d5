"""What a healthy cache says, and ways to spoil it."""

from dataclasses import replace
from typing import Any

from flightmode.model.app.cache import CacheNode, CacheObservation, CacheServerState, CacheTopology, SentinelState

AMS, FRA, WIT = "10.0.0.1", "10.0.0.2", "10.0.0.3"
NODES = CacheNode("ams", AMS, True), CacheNode("fra", FRA, True), CacheNode("wit", WIT, False)
CACHE = CacheTopology(NODES, 6380, 26379)
THREE_SERVERS = replace(CACHE, nodes=tuple(replace(each, has_server=True) for each in NODES))
PRIMARY = CacheServerState(AMS)
REPLICA = CacheServerState(FRA, follows=AMS, is_synced=True, is_promotable=True)


def seen(*servers: CacheServerState, names: tuple[str, ...] = (AMS,) * 3, **more: Any) -> CacheObservation:
    """The Sentinels of ams, fra and wit name these addresses.  Those beyond `names` are silent."""
    told = (SentinelState(n.host, one, candidates=(FRA,)) for n, one in zip(NODES, names, strict=False))
    return CacheObservation(CACHE, servers, tuple(replace(each, **more) for each in told))


WHOLE = seen(PRIMARY, REPLICA)
