"""Availability by day and by month, and how it compares with a target."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta, tzinfo
from typing import Literal

from flightmode.model.monitoring.history_record import HistoryPage, UptimePage
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.parts.history.rules.detect_trouble_periods import FRESH_S, record_start_s
from flightmode.parts.history.rules.merge_records import merge_records
from flightmode.parts.history.rules.up_down_periods import seconds_by_verdict


@dataclass(frozen=True, slots=True)
class Availability:
    """One day or month.  The first begins with the record, and the last ends with it."""

    label: str
    """Like 2026-12-21, or 2026-12."""
    from_s: float
    to_s: float
    ends_s: float
    """When the day or month is over."""
    up_s: float
    stopped_s: float
    hurt_s: float
    maintenance_s: float
    unknown_s: float

    @property
    def down_s(self) -> float:
        return self.stopped_s + self.hurt_s + self.maintenance_s

    @property
    def share(self) -> float | None:
        """The share of the known time that was up.  None if nothing is known."""
        known_s = self.up_s + self.down_s
        return self.up_s / known_s if known_s else None

    def downtime_budget_s(self, target_percent: float) -> float:
        """Return the downtime that the target allows until the day or month is over."""
        return (self.ends_s - self.from_s) * (100 - target_percent) / 100

    def compare_with_target(self, target_percent: float) -> Literal["met", "missed", "unknown"]:
        """Compare with the target.  It is met only if the unknown time fits the budget too."""
        budget_s = self.downtime_budget_s(target_percent)
        if self.down_s > budget_s:
            return "missed"
        is_proven = self.up_s > 0 and self.down_s + self.unknown_s <= budget_s
        return "met" if is_proven else "unknown"


def availability_by_day(
    pages: Sequence[UptimePage], zone: tzinfo, from_s: float, to_s: float
) -> tuple[Availability, ...]:
    """Return the days of that zone, oldest first.  Those before the record began are left out."""
    return tuple(_split_by_calendar(pages, zone, (from_s, to_s), "%Y-%m-%d", lambda day: day + timedelta(1)))


def availability_by_month(
    pages: Sequence[UptimePage], zone: tzinfo, from_s: float, to_s: float
) -> tuple[Availability, ...]:
    """Return the months of that zone, as `availability_by_day` returns the days."""
    return tuple(_split_by_calendar(pages, zone, (from_s, to_s), "%Y-%m", _next_month))


def start_of_last_months_s(now_s: float, zone: tzinfo, count: int) -> float:
    """Return when the last `count` months began.  The current one is among them."""
    today = datetime.fromtimestamp(now_s, zone)
    year, month = divmod(today.year * 12 + today.month - count, 12)
    return datetime(year, month + 1, 1, tzinfo=zone).timestamp()


def _next_month(day: date) -> date:
    return (day.replace(day=1) + timedelta(32)).replace(day=1)


def _split_by_calendar(
    pages: Sequence[UptimePage], zone: tzinfo, asked: tuple[float, float], label: str, following: Callable[[date], date]
) -> Iterator[Availability]:
    records = [HistoryPage(e.node, e.wall_s, e.events, e.spans, offsets=e.offsets) for e in pages]
    merged = merge_records(records, 0.0, asked[1])
    from_s, to_s = max(record_start_s(merged), asked[0]), merged.to_s
    if not merged.periods:
        return
    # The nodes have not yet written the last seconds.
    if merged.periods[-1].customers is None and to_s - merged.periods[-1].from_s <= FRESH_S:
        to_s = merged.periods[-1].from_s
    while from_s < to_s:
        day = datetime.fromtimestamp(from_s, zone).date()
        ends_s = datetime.combine(following(day), time(), zone).timestamp()
        until_s = min(ends_s, to_s)
        of = seconds_by_verdict(merged.periods, from_s, until_s)
        down = (of[CustomerVerdict.STOPPED], of[CustomerVerdict.HURT], of[CustomerVerdict.MAINTENANCE])
        times = from_s, until_s, ends_s
        yield Availability(f"{day:{label}}", *times, of[CustomerVerdict.SERVED], *down, of[CustomerVerdict.UNKNOWN])
        from_s = ends_s
