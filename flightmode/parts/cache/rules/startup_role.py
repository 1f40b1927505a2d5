"""Decides as what a server or a Sentinel starts.  Pure.

Only the Sentinels elect a primary.  These rules keep a node that returns from overruling them.
"""

import hashlib
import re
from dataclasses import dataclass
from typing import Final

from flightmode.model.app.cache import GROUP, CacheObservation, CacheServerState, CacheSettings, SentinelState

YIELDS_S: Final = 30.0
"""How long a restarted primary waits for the Sentinels to promote its replica."""
STALE_SERVES_S: Final = 120.0
"""How long a restarted replica waits for its primary, before its own older data will do."""
DAMAGED_YIELDS_S: Final = STALE_SERVES_S + 2 * YIELDS_S
"""How long a primary with damaged data waits, so that even a restarted replica can take over."""


@dataclass(frozen=True, slots=True)
class StartCacheServer:
    """Start the server."""

    follows: str = ""
    """Its primary's address.  Empty: as the primary."""


@dataclass(frozen=True, slots=True)
class DelayCacheStart:
    """Don't start the server yet."""

    why: str


def decide_server_start(
    me: str, seen: CacheObservation, *, has_data: bool, waited_s: float, is_damaged: bool = False
) -> StartCacheServer | DelayCacheStart:
    """Decide on the role of the server at the address `me`.

    A replica copies its primary, even an empty one.  So a server becomes the primary only if the
    Sentinels name it, and no other is known to have more.
    """
    if seen.elected_primary_host is None:
        return DelayCacheStart("no majority of the Sentinels names a primary")
    if seen.elected_primary_host != me:
        return StartCacheServer(follows=seen.elected_primary_host)
    others = [each for each in seen.servers if each.host != me]
    is_disputed = any(each.is_failing_over or each.names != me for each in seen.sentinels)
    if is_disputed or any(not each.follows for each in others):
        return DelayCacheStart("a failover is under way")
    others_are_empty = len(others) == len(seen.cache.servers) - 1 and all(each.is_empty for each in others)
    if not has_data:
        if others_are_empty:
            return StartCacheServer()
        return DelayCacheStart("this server has no data, and another one may have some")
    if is_damaged and not others_are_empty and waited_s < DAMAGED_YIELDS_S:
        return DelayCacheStart("this server's data is damaged, so the replica should take over")
    if waited_s < YIELDS_S and any(each.is_promotable for each in others):
        return DelayCacheStart("the replica may have newer data, so it should take over")
    return StartCacheServer()


def may_be_promoted(server: CacheServerState, *, had_data: bool, waited_s: float) -> bool:
    """Whether a server that has just started holds data that the others may copy."""
    if server.is_loading or server.is_saving:
        return False
    return not server.follows or server.is_synced or (had_data and waited_s >= STALE_SERVES_S)


def render_sentinel_state(settings: CacheSettings, before: str, seen: CacheObservation) -> str:
    """Return the lines that a Sentinel starts with.  `before` is the file that it last wrote.

    It keeps its epochs and its primary, unless another Sentinel knows of a later failover.  Its
    peers are those of flightmode.toml, so that a removed one no longer counts for the majority.
    """
    cache, me = settings.cache, settings.host
    own = _read_sentinel_setting(before, f"monitor {GROUP}")
    mine = [SentinelState(me, own, int(_read_sentinel_setting(before, f"config-epoch {GROUP}") or 0))] if own else []
    # Without any Sentinel's word: the servers' primary, and in a new cache the first node.
    guess = next((e.follows or e.host for e in seen.servers), cache.servers[0].host)
    best = max((*mine, *seen.sentinels), key=lambda e: e.epoch, default=SentinelState(me, guess))
    replicas = (each.host for each in cache.servers if each.host != best.names)
    peers = (each.host for each in cache.nodes if each.host != me)
    lines = (
        f"myid {_derive_sentinel_id(me)}",
        f"monitor {GROUP} {best.names} {cache.server_port} {len(cache.nodes) // 2 + 1}",
        f"config-epoch {GROUP} {best.epoch}",
        f"leader-epoch {GROUP} {_read_sentinel_setting(before, f'leader-epoch {GROUP}') or 0}",
        f"current-epoch {max(best.epoch, int(_read_sentinel_setting(before, 'current-epoch') or 0))}",
        *(f"known-replica {GROUP} {host} {cache.server_port}" for host in replicas),
        *(f"known-sentinel {GROUP} {h} {cache.sentinel_port} {_derive_sentinel_id(h)}" for h in peers),
    )
    return "".join(f"sentinel {line}\n" for line in lines)


def _read_sentinel_setting(text: str, key: str) -> str:
    """Read a value, unless a power cut has torn its line."""
    found = re.search(f"^sentinel {key} ([!-~]+)[ -~]*\n", text, re.MULTILINE)
    return "" if found is None else found[1]


def _derive_sentinel_id(host: str) -> str:
    """A reinstalled Sentinel keeps its ID, so the others never count it twice."""
    return hashlib.sha256(host.encode()).hexdigest()[:40]


def list_unrecovered_members(before: CacheObservation, now: CacheObservation) -> list[str]:
    """List the servers and Sentinels that worked before a restart, and don't yet."""

    def working(seen: CacheObservation) -> set[str]:
        servers = {f"the server on {host}" for host in (seen.primary, *seen.replicas) if host}
        return servers | {f"the Sentinel on {each.host}" for each in seen.sentinels}

    return sorted(working(before) - working(now))
