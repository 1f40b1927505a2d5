"""Tells the errors that hurt customers from those that applications provoke every day.

Most SQLSTATEs are not listed here.  They hurt by their share, so an unknown cause counts too.
"""

from itertools import zip_longest
from typing import Final

from flightmode.model.traffic.proxy_traffic import (
    EVERY_S,
    NO_ROOM,
    WRAPAROUND,
    PoolTraffic,
    ProxyTraffic,
    RecentErrors,
    Timeline,
)

_SERVER_FAULTS: Final = ("53000", "53100", "53200", NO_ROOM, "58", "XX001", "XX002", "2200H")
"""A full disk, no memory, no connection, failed I/O, damaged data, an exhausted sequence.
No healthy server reports these, so a few are enough."""

_NEVER: Final = ("23505", "42601", "25P02", "57P05")
"""A unique violation, a syntax error, the echo of an earlier error, and the end of an idle client.
An import may consist of the first, and a person's evening of the second."""

_WRITES_SHARE: Final = 0.01
_SHARES: Final = (
    # Wraparound, a full integer key, a read-only database, a lost privilege.  These stop only the
    # writes, which are a small part of most applications' statements.
    ((WRAPAROUND, "22003", "25006", "42501"), _WRITES_SHARE),
    # A migration that does not fit the code.
    (("23502",), 0.05),
    # Bad input, constraints, retried transactions, RAISE, and NOWAIT.
    (("22", "23", "40", "P0"), 0.5),
    (("55P03",), 0.25),
)
"""The share of a pool's transactions from which errors hurt, by the start of their SQLSTATE."""
_NO_PARTITION: Final = "no partition of relation"
"""PostgreSQL reports this as a violated check, but it stops all inserts into the table."""
_WRONG_FILE: Final = "58P0"
"""A file is missing, or exists.  A person gets this for a wrong path in COPY."""
_OTHER_SHARE: Final = 0.05
_HALF: Final = 0.5
_LASTS_S: Final = 19.0
_STILL: Final = 4
"""Trouble is over after this many samples without it."""
_ENOUGH: Final = 5
_FEW: Final = 3


def is_server_fault(one: RecentErrors) -> bool:
    """Whether the server itself fails repeatedly, and has not stopped."""
    if not one.sqlstate.startswith(_SERVER_FAULTS):
        return False
    if one.by_hand and one.sqlstate.startswith(_WRONG_FILE):
        return False
    if one.total < _FEW or one.bursts < 2 or one.lasted_s < 8:
        return False
    # Clients that retry in step leave gaps.  Three missed beats mean that it is over.
    return one.ago_s <= min(max(3 * one.lasted_s / (one.bursts - 1), 12.0), 60.0)


def is_hurting_clients(one: RecentErrors, pool: PoolTraffic) -> bool:
    """Whether these errors have been a large share of the pool's transactions for a while."""
    if one.count < _FEW or one.by_hand or one.sqlstate.startswith(_NEVER):
        return False
    share = next((s for start, s in _SHARES if one.sqlstate.startswith(start)), _OTHER_SHARE)
    if one.message.startswith(_NO_PARTITION):
        share = _WRITES_SHARE
    # On a quiet site, or with few workers, there are too few attempts for a share.
    is_all = has_no_recent_success(pool) and share < _HALF
    if is_all and one.lasted_s >= _LASTS_S and one.bursts >= 2 and one.ago_s < 30:
        return one.count >= 2 * _FEW or one.bursts >= _FEW
    tried = tuple(map(sum, zip_longest(one.timeline, pool.successes, fillvalue=0)))
    return is_failure_sustained(one.timeline, tried, share)


def has_no_recent_success(pool: PoolTraffic) -> bool:
    """Whether no transaction has succeeded for half a minute."""
    return not any(pool.successes[-6:])


def is_failure_sustained(bad: Timeline, tried: Timeline, share: float) -> bool:
    """Whether `bad` has been that share of `tried` for 20 seconds, and still is.

    The worst two samples prove nothing: a failover or a deploy leaves such a burst.
    """
    pairs = enumerate(zip_longest(bad, tried, fillvalue=0))
    over = [index for index, (some, of) in pairs if some and some >= share * of]
    if not over or (over[-1] - over[0]) * EVERY_S < _LASTS_S or len(bad) - over[-1] > _STILL:
        return False
    rest = sum(sorted(bad[index] for index in over)[:-2])
    return rest >= _ENOUGH and sum(bad[over[0] :]) >= share * sum(tried[over[0] :])


def is_app_locked_out(one: RecentErrors, traffic: ProxyTraffic) -> bool:
    """Whether these failed logins are the application's, and not those of one stray client."""
    return traffic.locked_out and not one.by_hand and one.ago_s < 30 and one.bursts >= _FEW
