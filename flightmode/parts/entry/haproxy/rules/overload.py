"""Judges a scheduler's report: are customers hurt, and what is the cause?  Pure.

A *flood* is traffic that does not come from customers.  A flood comes from one client or asks for one page.  But one
address may be an office or a CDN, and one page may be the main page or the checkout.  So it takes more evidence than a
large share.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from flightmode.model.web.scheduler_report import HeavyTraffic, SchedulerReport

_QUEUED_S: Final = 20.0
"""A shorter queue may be a burst, a deploy, or the wait for a failover."""
_LASTING_S: Final = 90.0
"""One such event stays in the reports for a minute after its end."""
_LEAST_HURT: Final = 10
"""Fewer requests in a minute may be one visitor's."""
_LASTING_HURT_SHARE: Final = 0.1
_LARGE_SHARE: Final = 0.25
_HEAVY_HURT_SHARE: Final = 0.5
"""For a single page or client.  The time of one page may vary so much that many of its requests are always late."""
_CAUSE_PERCENT: Final = 67
_HURT_PER_SERVED: Final = 10
"""A site whose main page hangs still answers a few requests, such as those for `robots.txt`."""


class Cause(Enum):
    """What takes the application's time."""

    CLIENT = auto()
    PAGE = auto()
    GROWTH = auto()
    """The site's usual mix of pages and clients."""


@dataclass(frozen=True, slots=True)
class Overload:
    """More work than one machine's application can do."""

    cause: Cause
    is_absorbed: bool
    """Whether only a flood's own requests suffer.  Otherwise customers are hurt."""


@dataclass(frozen=True, slots=True)
class _Group:
    """Some of the last minute's requests."""

    requests: int
    hurt: int

    def has_hurt_share(self, share: float) -> bool:
        return self.hurt >= max(_LEAST_HURT, share * self.requests)


def judge_overload(report: SchedulerReport) -> Overload | None:
    """Return the overload, or None if there is none worth a message."""
    if is_calm(report) or not (has_long_queue(report) or report.strained_s >= _LASTING_S):
        return None
    suspects = list(_list_suspects(report))
    for cause, heavy in suspects:
        others = _count_others(report, heavy)
        if _is_flood(cause, heavy, others) and not _suffers(report, others):
            return Overload(cause, is_absorbed=True) if has_long_queue(report) else None
    is_suspect_hurt = any(_is_mostly_hurt(heavy) for _, heavy in suspects)
    if (is_suspect_hurt and _is_going_on(report)) or any(_suffers(report, group) for group in _list_groups(report)):
        causes = (cause for cause, heavy in suspects if cause is Cause.CLIENT or not _is_main_page(report, heavy))
        return Overload(next(causes, Cause.GROWTH), is_absorbed=False)
    return None


def has_long_queue(report: SchedulerReport) -> bool:
    """Whether requests had to wait for much of the minute.  Otherwise late ones were late inside the application."""
    return report.queued_s >= _QUEUED_S


def is_calm(report: SchedulerReport) -> bool:
    """Whether at most a few requests were hurt, as on an ordinary day."""
    if any(group.has_hurt_share(_LASTING_HURT_SHARE) for group in _list_groups(report)):
        return False
    return not any(_is_mostly_hurt(heavy) for _, heavy in _list_suspects(report))


def _list_suspects(report: SchedulerReport) -> Iterator[tuple[Cause, HeavyTraffic]]:
    """Yield the client first, because one client's flood has a heavy page too."""
    for cause, heavy in ((Cause.CLIENT, report.client), (Cause.PAGE, report.page)):
        if heavy is not None and heavy.percent >= _CAUSE_PERCENT:
            yield cause, heavy


def _list_groups(report: SchedulerReport) -> Iterator[_Group]:
    """Yield all requests, and then all but each suspect's, because a large flood would dilute the others' share."""
    yield _Group(report.requests, report.hurt)
    yield from (_count_others(report, heavy) for _, heavy in _list_suspects(report))


def _count_others(report: SchedulerReport, heavy: HeavyTraffic) -> _Group:
    return _Group(report.requests - heavy.requests, report.hurt - heavy.hurt)


def _is_mostly_hurt(heavy: HeavyTraffic) -> bool:
    return _Group(heavy.requests, heavy.hurt).has_hurt_share(_HEAVY_HURT_SHARE)


def _is_going_on(report: SchedulerReport) -> bool:
    """Whether this is more than the trace of a stall that has ended."""
    return report.waiting > 0 or (report.strained_s >= _LASTING_S and report.lately_hurt > 0)


def _suffers(report: SchedulerReport, group: _Group) -> bool:
    share = _LASTING_HURT_SHARE if report.strained_s >= _LASTING_S else _LARGE_SHARE
    return _is_going_on(report) and group.has_hurt_share(share)


def _is_flood(cause: Cause, heavy: HeavyTraffic, others: _Group) -> bool:
    is_unusual = heavy.is_usual is False
    has_others_served = (others.requests - others.hurt) * _HURT_PER_SERVED >= heavy.hurt
    if cause is Cause.CLIENT:
        return is_unusual or has_others_served
    if heavy.has_slowed_down:
        return False
    # A request that may write is somebody's order or login.
    method, _, target = heavy.name.partition(" ")
    return is_unusual and has_others_served and method in ("GET", "HEAD") and target.partition("?")[0] != "/"


def _is_main_page(report: SchedulerReport, page: HeavyTraffic) -> bool:
    """Whether it is the busiest page on any day.  The scheduler makes that one wait first, also under plain growth."""
    return bool(page.is_usual) and page.requests >= _LARGE_SHARE * report.requests
