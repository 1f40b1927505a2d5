"""Decides how many heavy requests may run at once on each machine.  Pure.

No fixed number fits.  Two requests that compute can already slow everybody, and forty long polls may slow
nobody.  So the limit follows what ordinary customers get, as TCP's window follows lost packets: while the
heavy lane has a queue, it rises slowly, and it is halved when ordinary requests become late.
"""

from dataclasses import dataclass
from typing import Final

from flightmode.model.web.entry import EntrySite

SAMPLE_EVERY_S: Final = 1.0
_ALONE_SAMPLES: Final = 10
"""After this many samples without an ordinary request, the limit doubles, because nobody can be late."""
_JUDGED_SAMPLES: Final = 3
_LEAST_LATE: Final = 2
_LATE_SHARE: Final = 0.1
"""A few ordinary requests are late on every day."""


def count_direct_requests(site: EntrySite) -> int:
    """Return how many requests of one page always run outside the heavy lane.  It is 0 with under ten threads."""
    return min(site.app_threads // 10, site.pool_size // 4)


def count_safe_threads(site: EntrySite) -> int:
    """Return the threads that heavy requests can hold in the lane without delaying others.

    With the direct requests that is less than half, because one of gunicorn's two workers may accept all of them.
    """
    return site.app_threads * 36 // 100


def count_initial_limit(site: EntrySite) -> int:
    """Return the limit with which a flood begins.  Each heavy request may also hold a server of the pool."""
    return max(1, min(count_safe_threads(site), site.pool_size // 2))


@dataclass(frozen=True, slots=True)
class LaneSample:
    """The heavy lane now, and what has happened since the previous sample."""

    running: tuple[int, ...] = ()
    """The lane's requests on each machine."""
    queued: int = 0
    heavy_answers: int = 0
    """Without the failed ones, because a request that has timed out may still hold its thread."""
    ordinary_requests: int = 0
    late_answers: int = 0
    """Ordinary requests that took much longer than their page usually does, while the lane had a queue."""


@dataclass(frozen=True, slots=True)
class HeavyLimit:
    """The limit with its fraction, and the latest samples."""

    requests: float
    samples: tuple[LaneSample, ...] = ()


def adjust_heavy_limit(site: EntrySite, before: HeavyLimit, sample: LaneSample) -> HeavyLimit:
    """Return the limit after one more sample."""
    samples = (*before.samples, sample)[-_ALONE_SAMPLES:]
    is_alone = len(samples) == _ALONE_SAMPLES and not any(earlier.ordinary_requests for earlier in samples)
    limit = before.requests
    if not sample.queued:
        limit = _approach_initial_limit(site, limit, sample)
    elif not _are_customers_late(samples[-_JUDGED_SAMPLES:]):
        # The limit rises only as threads come back, so a page that hangs gets no more of them.
        turnover = min(1.0, sample.heavy_answers / max(1, sum(sample.running)))
        limit += turnover * (limit if is_alone else max(1, site.app_threads // 50))
    elif sample.late_answers:
        limit /= 2
    # Health checks and the next customer need a thread, or the application would count as dead.
    reserved = max(1, site.app_threads // 10)
    highest = site.app_threads - count_direct_requests(site) - reserved
    return HeavyLimit(max(1, min(limit, highest)), samples)


def _are_customers_late(samples: tuple[LaneSample, ...]) -> bool:
    late = sum(sample.late_answers for sample in samples)
    return late >= max(_LEAST_LATE, _LATE_SHARE * sum(sample.ordinary_requests for sample in samples))


def _approach_initial_limit(site: EntrySite, limit: float, sample: LaneSample) -> float:
    """Take one step back to the initial limit, but keep what is in use, as by long polls."""
    in_use = max(sample.running, default=0) + count_direct_requests(site)
    target = max(count_initial_limit(site), min(limit, in_use))
    return min(target, limit + 1) if limit < target else max(target, limit - 1)
