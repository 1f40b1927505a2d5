"""Decides what runs out too soon.  Pure.

`status`, the alerts and `preflight` all use this rule.  Only their horizons differ.
"""

import math
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from itertools import groupby
from typing import Final

from flightmode.errors import limits as codes
from flightmode.health.finding import Finding, Level, confirm, doubt, wait_for
from flightmode.health.resource_trends import (
    DAY_S,
    HOUR_S,
    TREND_MARKS,
    long_term_rate,
    recent_rate,
    seconds_until_exhausted,
)
from flightmode.health.table_growth import check_disk_filling
from flightmode.model.monitoring.resource_limits import LimitDeadline, LimitGauge, LimitKind, LimitsReport
from flightmode.model.text.format_duration import humanize_duration

NOTICE_S: Final = 14 * DAY_S
"""People are warned this long before something runs out."""
NEAR_S: Final = DAY_S
"""From this long before the end, the warning is an alarm."""
SPARE_S: Final = 3 * DAY_S
"""Everything must last this long after the landing."""
STALE_S: Final = 300.0
"""A steward publishes every minute.  A failover or a restart interrupts it for less than this."""
FAR_S: Final = 3650 * DAY_S
_SURGE_S: Final = 6 * HOUR_S
_SURGES: Final = frozenset({LimitKind.SLOT, LimitKind.TEMPORARY})
"""These can fill a disk within hours, so the trend of the last minutes counts too."""
_SHOWN: Final = 3

CODES: Final = {
    LimitKind.XIDS: codes.XidsRunOut.code,
    LimitKind.MULTIXACTS: codes.MultixactsRunOut.code,
    LimitKind.SEQUENCE: codes.KeysRunOut.code,
    LimitKind.INODES: codes.InodesRunOut.code,
    LimitKind.SLOT: codes.SlotHoldsWal.code,
    LimitKind.TEMPORARY: codes.TemporaryFilesGrow.code,
    LimitKind.EXPIRY: codes.ExpiresSoon.code,
    LimitKind.VACUUM_OFF: codes.VacuumOff.code,
    LimitKind.VACUUM_HELD: codes.VacuumHeldBack.code,
    LimitKind.INVALID_INDEX: codes.IndexInvalid.code,
}
UNKNOWN: Final = codes.LimitsUnknown.code
_SHARES: Final = {
    LimitKind.XIDS: (0.5, 0.9),
    LimitKind.MULTIXACTS: (0.5, 0.9),
    LimitKind.SEQUENCE: (0.85, 0.99),
    LimitKind.INODES: (0.85, 0.97),
    LimitKind.SLOT: (0.5, 0.85),
    LimitKind.TEMPORARY: (0.5, 0.85),
}
"""The used fractions that are a warning and an alarm, whatever the trend."""
STOP_WRITES: Final = frozenset((CODES[LimitKind.XIDS], CODES[LimitKind.MULTIXACTS]))
"""At their end the primary refuses writes, and that outage has its own alarm."""
_OUTAGE_FIRST_S: Final = 30.0
"""The outage's alarm rings within this time, and lists the IDs as its cause."""
_AFTER_S: Final = {UNKNOWN: 1800.0, CODES[LimitKind.SLOT]: 300.0, CODES[LimitKind.TEMPORARY]: 300.0}
"""These often end by themselves, so a warning waits."""
_GONE: Final = "A resource is exhausted. Your customers may get errors now."
_REMEDY: Final = f"flightmode explain {UNKNOWN}"
_NEEDS_TREND: Final = 0.25
"""A supply that is used up to this fraction must have a trend before it counts as safe."""


def build_shortage(code: str, node: str, text: str, alarm: bool = False) -> Finding:
    """`node` is empty for the database."""
    customers = (
        "Something needs your attention." if code == UNKNOWN else "Your customers will be affected if nobody acts."
    )
    after_s = _OUTAGE_FIRST_S * (code in STOP_WRITES) if alarm else _AFTER_S.get(code, 0.0)
    level = Level.ALARM if alarm else Level.WARNING
    return Finding(code, level, text, f"flightmode explain {code}", node or None, customers=customers, after_s=after_s)


def find_shortages(report: LimitsReport, wall_s: float, landing_wall_s: float = 0.0) -> list[Finding]:
    """List what runs out too soon, at most three of a kind and the most urgent first.

    `landing_wall_s` is the end of the owner's flight, or 0.
    """
    needed_s = landing_wall_s + SPARE_S if landing_wall_s > 0 else wall_s
    found = [*_find_gauge_shortages(report, wall_s, needed_s), *check_disk_filling(report, needed_s)]
    for each in report.found.deadlines:
        if each.ends_wall_s <= wall_s + each.notice_s:
            found.append(replace(_build_expiry_shortage(each, wall_s), can_wait=each.ends_wall_s > needed_s))
        elif each.ends_wall_s <= needed_s:
            found.append(replace(_build_expiry_shortage(each, wall_s), level=Level.DOUBT))
    for hazard in (*report.found.hazards, *report.found.invalid_indexes):
        if report.wall_s - hazard.since_wall_s >= hazard.after_s:
            one = build_shortage(CODES[hazard.kind], report.node, hazard.text, hazard.urgent)
            # One without a delay may have been dormant since then.
            since_s = hazard.since_wall_s + hazard.after_s if hazard.after_s else None
            found.append(replace(one, level=Level.DOUBT if hazard.dormant else one.level, since_wall_s=since_s))
    return [*_keep_most_urgent(found), *_report_unmeasured(report, wall_s)]


def exhaustion_wall_s(report: LimitsReport, gauge: LimitGauge) -> float:
    """Return when a supply is used up, by the trend that counts.  Infinite if it never is."""
    lasts_s, surge_s = (
        seconds_until_exhausted(gauge, long_term_rate(gauge)),
        seconds_until_exhausted(gauge, recent_rate(gauge)),
    )
    if gauge.kind in _SURGES and surge_s < _SURGE_S:
        lasts_s = min(lasts_s, surge_s)
    return report.wall_s + lasts_s


def _find_gauge_shortages(report: LimitsReport, wall_s: float, needed_s: float) -> Iterator[Finding]:
    for each in report.found.gauges:
        ends_s, (warning, alarm) = exhaustion_wall_s(report, each), _SHARES[each.kind]
        is_short = ends_s <= needed_s or (each.used_fraction >= warning and each.used > each.normal)
        if is_short or ends_s <= wall_s + NOTICE_S:
            near = each.used_fraction >= alarm or ends_s <= wall_s + NEAR_S
            text = describe_forecast(report, each, wall_s)
            found = build_shortage(CODES[each.kind], report.node, text, near and each.urgent)
            found = replace(found, hurts_at_wall_s=ends_s if ends_s < wall_s + FAR_S else None, can_wait=not is_short)
            is_gone = each.urgent and each.used_fraction >= 1
            yield replace(found, customers=_GONE, hurts_at_wall_s=report.wall_s) if is_gone else found


def describe_forecast(report: LimitsReport, gauge: LimitGauge, wall_s: float) -> str:
    """Say how much of a supply is used, and when it runs out."""
    who, percent = report.node or "PostgreSQL", math.floor(gauge.used_fraction * 100)
    used = f"{who} has used {percent}% of {gauge.name}."
    if gauge.used_fraction >= 1:
        return f"{used} Nothing is left."
    ends_s, rate = exhaustion_wall_s(report, gauge), "this rate"
    if ends_s - wall_s > FAR_S:
        ends_s = report.wall_s + seconds_until_exhausted(gauge, recent_rate(gauge))
        rate = "the rate of the last minutes"
    if ends_s - wall_s > FAR_S:
        return f"{used} No steady rise has been measured, so there is no date."
    return f"{used} At {rate}, the rest is gone {format_time_and_distance(ends_s, wall_s)}."


def format_time_and_distance(at_wall_s: float, wall_s: float) -> str:
    """Return a text like `in 3 days (2027-01-03 14:00 UTC)`."""
    date = f"{datetime.fromtimestamp(at_wall_s, UTC):%Y-%m-%d %H:%M} UTC"
    if at_wall_s < wall_s:
        return f"{humanize_duration(wall_s - at_wall_s)} ago ({date})"
    return f"in {humanize_duration(at_wall_s - wall_s)} ({date})"


def _build_expiry_shortage(deadline: LimitDeadline, wall_s: float) -> Finding:
    ends_s = deadline.ends_wall_s
    verb = "expired" if ends_s < wall_s else "expires"
    text = f"{deadline.name} {verb} {format_time_and_distance(ends_s, wall_s)}."
    near = deadline.urgent and ends_s - wall_s <= min(NEAR_S, deadline.notice_s / 2)
    return replace(build_shortage(CODES[LimitKind.EXPIRY], "", text, near), hurts_at_wall_s=ends_s)


def _keep_most_urgent(found: Iterable[Finding]) -> Iterator[Finding]:
    def kind_of(each: Finding) -> tuple[str, bool, bool]:
        return each.code, not each.is_concern, each.can_wait

    ordered = sorted(found, key=lambda x: (kind_of(x), x.level != Level.ALARM, x.hurts_at_wall_s or math.inf))
    for _, group in groupby(ordered, key=kind_of):
        same = list(group)
        if len(same) > _SHOWN:
            last = same[_SHOWN - 1]
            same[_SHOWN - 1] = replace(last, what=f"{last.what} There are more of this kind.")
        yield from same[:_SHOWN]


def _report_unmeasured(report: LimitsReport, wall_s: float) -> Iterator[Finding]:
    what = describe_report_subject(report.node)
    if wall_s - report.wall_s > STALE_S:
        text = f"No steward has measured {what} for {humanize_duration(wall_s - report.wall_s)}."
        yield replace(build_shortage(UNKNOWN, report.node, text), since_wall_s=report.wall_s)
    elif report.problem:
        found = build_shortage(UNKNOWN, report.node, f"The steward can't measure {what}: {report.problem}")
        yield found if report.wall_s - report.problem_wall_s >= STALE_S else replace(found, level=Level.DOUBT)


def describe_report_subject(node: str) -> str:
    """Name what a report measures."""
    return f"the inodes and temporary files of {node}" if node else "PostgreSQL's resource usage"


def check_resource_limits(
    reports: Sequence[LimitsReport] | None,
    machines: Sequence[str],
    wall_s: float,
    until_wall_s: float,
    born_wall_s: float | None = None,
    heard: Collection[str] = (),
) -> Sequence[Finding]:
    """Return each problem, or else that all lasts.  `reports` is None if unreadable."""
    if reports is None:
        return [doubt("the measurements of resource usage can't be read", _REMEDY)]
    known, lines = {each.node: each for each in reports}, list[Finding]()
    for node in ("", *machines):
        if node in known:
            found = _check_limits_report(known[node], wall_s, until_wall_s)
            # A silent node has a finding of its own.
            lines += found if not node or node in heard else (_doubt_silent_node(each, node) for each in found)
            continue
        text = f"no steward has measured {describe_report_subject(node)} yet"
        if born_wall_s is not None and 0 <= wall_s - born_wall_s < STALE_S:
            lines.append(wait_for(text, born_wall_s + STALE_S))
        else:
            lines.append(doubt(text, _REMEDY, node or None))
    return lines or [_build_go_check([known[node] for node in ("", *machines)], wall_s)]


def _doubt_silent_node(found: Finding, node: str) -> Finding:
    """Its silence explains an old measurement, but not a shortage."""
    return replace(found, level=Level.DOUBT, silent_machine=node if found.code == UNKNOWN else None)


def _check_limits_report(report: LimitsReport, wall_s: float, until_wall_s: float) -> Iterator[Finding]:
    found = find_shortages(report, wall_s, until_wall_s)
    yield from found
    if not all(each.can_wait for each in found):
        return
    if report.pending:
        yield wait_for("the steward is still examining the databases", wall_s + STALE_S)
    new = [each for each in report.found.gauges if _lacks_trend(each)]
    if new:
        first = max(new, key=lambda each: each.used_fraction)
        text = f"{first.used_fraction:.0%} of {first.name} is used, and it is too early to tell the trend"
        hours = TREND_MARKS - min(len(each.hours) for each in new)
        yield wait_for(text, wall_s + hours * HOUR_S + STALE_S)


def _lacks_trend(gauge: LimitGauge) -> bool:
    high = gauge.used_fraction >= _NEEDS_TREND and gauge.used > gauge.normal
    return high and len(gauge.hours) < TREND_MARKS


def _build_go_check(reports: Sequence[LimitsReport], wall_s: float) -> Finding:
    """Say GO, and name what runs out first and which keys are never compared, if any."""
    text = "IDs, sequences, inodes, slots and passwords last until after your landing"
    gauges = [(report, each) for report in reports for each in report.found.gauges]
    first = min(gauges, key=lambda pair: exhaustion_wall_s(*pair), default=None)
    if first is not None and exhaustion_wall_s(*first) - wall_s < FAR_S:
        text += f". {describe_forecast(*first, wall_s)}"
    if gaps := [each.text for report in reports for each in report.found.gaps]:
        text = f"{text.removesuffix('.')}. Not checked ({_REMEDY}): {'; '.join(gaps)}"
    return confirm(text)
