"""The latest restorable point, and the bar of the restorable periods with their gaps.  Pure."""

from dataclasses import dataclass
from typing import Final

from flightmode.api.routes.backups import Backups
from flightmode.health.reported_facts import (
    BackupPace,
)
from flightmode.model.text.format_duration import humanize_duration
from flightmode.parts.dashboard.api.headline import DashboardTone

_THINNEST: Final = 0.6
"""In percent of the bar.  A gap of a minute must be visible in a month."""


@dataclass(frozen=True, slots=True)
class RestoreBarSegment:
    kind: str
    """`restorable`, `abandoned` or `gap`."""
    from_s: float
    to_s: float
    left: float
    """In percent of the bar, as is `width`."""
    width: float


@dataclass(frozen=True, slots=True)
class RestoreWindow:
    tone: DashboardTone
    latest: str
    """Like "12 s ago"."""
    state: str
    """For the drawing."""
    problems: tuple[str, ...] = ()
    periods: tuple[RestoreBarSegment, ...] = ()
    """The gaps come last, so that they are drawn on top."""
    backups: tuple[float, ...] = ()
    """Where each backup is, in percent of the bar."""


def describe_restore_window(backups: Backups | None, wall_s: float, pace: BackupPace | None = None) -> RestoreWindow:
    """Describe the backups.  None means that they could not be read."""
    if backups is None:
        return RestoreWindow(DashboardTone.GREY, "Unknown", "unknown", ("etcd does not answer",))
    pace = pace or BackupPace()
    told = (backups.problem, backups.damage, backups.wal_damage, backups.rehearsal_problem)
    problems, periods = tuple(filter(None, told)), _build_bar_segments(backups, wall_s, pace)
    if backups.newest_wall_s is None:
        if backups.running:
            return RestoreWindow(DashboardTone.YELLOW, "None yet", "first one runs", problems, periods)
        return RestoreWindow(DashboardTone.RED, "None", "none", problems, periods)
    age_s = wall_s - backups.newest_wall_s
    tone = DashboardTone.RED if age_s > pace.fresh_s else DashboardTone.YELLOW if problems else DashboardTone.GREEN
    age = f"{max(age_s, 0):.0f} s" if age_s < 10 else humanize_duration(age_s)
    first_s = min((each.from_s for each in periods), default=wall_s)
    marks = tuple(_position_percent(each.ended_wall_s, first_s, wall_s) for each in backups.backups)
    return RestoreWindow(tone, f"{age} ago", f"up to {age} ago", problems, periods, marks)


def _build_bar_segments(backups: Backups, wall_s: float, pace: BackupPace) -> tuple[RestoreBarSegment, ...]:
    spans = sorted(backups.spans, key=lambda each: each.from_wall_s)
    if not spans:
        return ()
    first_s = reached_s = spans[0].from_wall_s

    def period(kind: str, from_s: float, to_s: float) -> RestoreBarSegment:
        left = min(_position_percent(from_s, first_s, wall_s), 100 - _THINNEST)
        return RestoreBarSegment(
            kind, from_s, to_s, left, max(_position_percent(to_s, first_s, wall_s) - left, _THINNEST)
        )

    found, gaps = [], []
    for each in spans:
        if each.from_wall_s > reached_s:
            gaps.append(period("gap", reached_s, each.from_wall_s))
        found.append(period("abandoned" if each.abandoned else "restorable", each.from_wall_s, each.to_wall_s))
        reached_s = max(reached_s, each.to_wall_s)
    if wall_s - reached_s > pace.fresh_s:
        gaps.append(period("gap", reached_s, wall_s))
    return (*found, *gaps)


def _position_percent(at_s: float, first_s: float, last_s: float) -> float:
    return round(min(max((at_s - first_s) / max(last_s - first_s, 1.0), 0.0), 1.0) * 100, 2)
