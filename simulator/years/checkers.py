"""The rules Y1 to Y6.  They compare what the owner was told with what then happened."""

from collections.abc import Iterator
from datetime import datetime
from itertools import pairwise
from typing import Final
from zoneinfo import ZoneInfo

from simulator.years.facts import YearsHistory, format_day
from simulator.years.plan import BEGIN_S, DAY_S, Need

_NOTICE_S: Final = 3 * DAY_S
_NIGHT_S: Final = 0.75 * DAY_S
"""An outage counts as foreseeable if its alarm also had the time to wait for a morning."""
_LONGEST_SILENCE_S: Final = 8 * DAY_S
_AWAKE_HOURS: Final = range(9, 21)


def find_violations(history: YearsHistory) -> list[str]:
    checks = (_check_notice, _check_flights, _check_healthy_times, _check_nights, _check_reminders, _check_own_things)
    return [f"Y{number}: {text}" for number, check in enumerate(checks, 1) for text in check(history)]


def _list_alarms_s(history: YearsHistory, need: Need, since_s: float, until_s: float) -> list[float]:
    return [x.wall_s for x in history.messages if x.rings and need in x.needs and since_s <= x.wall_s <= until_s]


def _check_notice(history: YearsHistory) -> Iterator[str]:
    """Each foreseeable outage had an alarm at least three days before."""
    for each in history.outages:
        latest_s = each.began_s - _NOTICE_S
        is_foreseeable = each.known_s + _NIGHT_S <= latest_s
        if is_foreseeable and not _list_alarms_s(history, each.need, each.caused_s or each.known_s, latest_s):
            yield f"{each.need}: gone on {format_day(each.began_s)}, with no alarm three days before"


def _check_flights(history: YearsHistory) -> Iterator[str]:
    """No flight with a GO had an outage that could be foreseen at boarding."""
    for each in history.outages:
        for go in (x for x in history.boardings if not x.no_gos):
            if min(each.known_s, each.began_s) <= go.wall_s < each.ended_s and each.began_s <= go.until_s:
                flight = f"from {format_day(go.wall_s)} to {format_day(go.until_s)}"
                yield f"{each.need}: gone on {format_day(each.began_s)}, but the flight {flight} had a GO"


def _check_healthy_times(history: YearsHistory) -> Iterator[str]:
    """Nothing rings unless a person is needed.  A healthy cluster is green, and gets a GO."""
    for message in history.messages:
        if message.rings and not message.has_cause:
            yield f"a needless alarm: {format_day(message.wall_s)}, {message.text}"
    for each in (each for each in history.boardings if each.is_healthy):
        yield from (f"healthy but not green: {format_day(each.wall_s)}, {text}" for text in each.concerns)
        yield from (f"healthy but NO-GO: {format_day(each.wall_s)}, {text}" for text in each.no_gos)


def _check_nights(history: YearsHistory) -> Iterator[str]:
    """Nothing rings at night, until customers are about to be hurt.  Even then, a day's alarm has come first."""
    rang_s = dict[Need, float]()
    for each in (each for each in history.messages if each.rings):
        hour = datetime.fromtimestamp(each.wall_s, ZoneInfo(history.plan.zone)).hour
        was_told = any(each.wall_s - rang_s.get(need, 0.0) <= _LONGEST_SILENCE_S for need in each.needs)
        if hour in _AWAKE_HOURS:
            rang_s |= dict.fromkeys(each.needs, each.wall_s)
        elif not (each.is_nearly_gone and was_told):
            yield f"{each.needs[0]}: rang at {hour} o'clock on {format_day(each.wall_s)}, {each.text}"


def _check_reminders(history: YearsHistory) -> Iterator[str]:
    """An outage keeps ringing, whatever was acknowledged."""
    for each in history.outages:
        ended_s = min(each.ended_s, BEGIN_S + history.plan.days * DAY_S)
        times = (each.began_s, *_list_alarms_s(history, each.need, each.began_s, ended_s), ended_s)
        for from_s, to_s in pairwise(times):
            if to_s - from_s > _LONGEST_SILENCE_S:
                yield f"{each.need}: gone, and no alarm from {format_day(from_s)} to {format_day(to_s)}"


def _check_own_things(history: YearsHistory) -> Iterator[str]:
    """In a cluster's first five years, nothing of Flightmode's own ends, stays stuck or piles up."""
    for each in history.outages:
        age_days = history.plan.age_days + (each.began_s - BEGIN_S) / DAY_S
        # Work that was just repaired may be a few hours too late.
        is_unexplained = each.caused_s is None and each.ended_s - each.needed_s >= DAY_S
        if age_days <= 1826 if each.need is Need.CERTIFICATES else is_unexplained:
            yield f"{each.need}: gone on {format_day(each.began_s)}, although nothing else was wrong"
    for look in (each for each in history.boardings if each.is_healthy):
        since_s = look.wall_s - 60 * DAY_S
        had_outage = any(x.began_s <= look.wall_s and since_s <= x.ended_s for x in history.outages)
        if look.oldest_backup_s < since_s and not had_outage:
            yield f"old backups: that of {format_day(look.oldest_backup_s)} is kept on {format_day(look.wall_s)}"
