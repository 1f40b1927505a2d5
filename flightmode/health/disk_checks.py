"""The rules for what the stewards measure on the disks.  Pure."""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from math import ceil
from typing import Final

from flightmode.errors import DiskFillsSoon, NoRoomForCopy, StewardSilent
from flightmode.errors.notify import RestoreRoomEnds
from flightmode.health.finding import Finding, Level, confirm, wait_for, warn
from flightmode.health.machine_load_history import TREND_HOURS, MachineReadings
from flightmode.health.reported_facts import REPORTED_S, ReportedFacts
from flightmode.model.monitoring.status import Status
from flightmode.model.postgres.old_data import DISK_ALARM_FREE, REHEARSAL_LEAST_FREE, restore_room_bytes
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.time_units import DAY_S, HOUR_S

_FULL_NOTICE_S: Final = 7 * DAY_S
_ROOM_NOTICE_S: Final = 30 * DAY_S
_STARTS_S: Final = 120.0
"""On a machine that returns, the agent reports before the steward."""
_GROWTH: Final = 0.1
"""A restore must still fit when the data has grown by this fraction."""
_SPARED: Final = REHEARSAL_LEAST_FREE / 0.95
"""The same as a fraction of `disk_size`, which lacks the twentieth that ext4 reserves."""


def check_disk_trends(facts: ReportedFacts) -> Iterator[Finding]:
    """Forecast when each disk is full.  A trend must last an hour, so that one import doesn't count."""
    for name in facts.machines:
        readings = facts.fresh_readings.get(name)
        if readings is None and name in facts.readings and name in facts.heard:
            since_s = facts.readings[name].wall_s
            text = f"the steward of {name} has been silent for {humanize_duration(facts.wall_s - since_s)}"
            text += ": it is not making backups, and can't alert anybody"
            yield warn(StewardSilent, text, node=name, since_wall_s=since_s, after_s=_STARTS_S)
        elif readings is not None and (full_s := readings.disk_full_wall_s()) is not None:
            text = f"the disk of {name} will be full in {humanize_duration(full_s - facts.wall_s)} at this rate"
            hurts_s, lasts = _forecast_disk_deadline(readings, full_s), full_s >= facts.needed_wall_s
            if hurts_s < facts.wall_s + _FULL_NOTICE_S or not lasts:
                yield warn(DiskFillsSoon, text, node=name, hurts_at_wall_s=hurts_s, can_wait=lasts, after_s=HOUR_S)
            elif name in facts.databases:
                yield confirm(text)
        elif name not in facts.databases:
            continue
        elif readings is None:
            text = f"there are no recent measurements of the disk of {name}"
            yield facts.judge_unmeasured(text, TREND_HOURS * HOUR_S, name)
        elif readings.has_trend:
            yield confirm(f"the disk of {name} is not filling up")
        else:
            text = f"it is too early to tell how fast the disk of {name} is filling up"
            hour_s = readings.hours[-1].began_wall_s if readings.hours else readings.wall_s
            yield wait_for(text, hour_s + readings.hours_until_trend * HOUR_S + REPORTED_S)


def _forecast_disk_deadline(readings: MachineReadings, full_s: float) -> float:
    """Return when the disk gets so full that it wakes people, so that they are called by day before.

    It counts from the day's emptiest hour, which has no rehearsal's copy.  Past that mark, it returns `full_s`.
    """
    size, free = readings.disk_size, readings.disk_size - readings.disk_used
    if free <= DISK_ALARM_FREE * size:
        return full_s
    left = (1 - DISK_ALARM_FREE) * size - min(each.disk_used for each in readings.hours[-24:])
    return readings.wall_s + (full_s - readings.wall_s) * min(left / free, 1.0)


def check_restore_room(facts: ReportedFacts) -> Iterator[Finding]:
    """Warn while a rehearsal still fits beside the data.  A restore needs no more.  All nodes share one alert."""
    sizes = [(each["ended_wall_s"], each["database_bytes"]) for each in (facts.backups or {}).get("backups", ())]
    for name, readings in facts.fresh_readings.items():
        if not (sizes and readings.hours and facts.pace and name in facts.databases):
            continue
        # The day's emptiest hour has no rehearsal's copy.
        days = [readings.hours[max(end - 24, 0) : end] for end in range(len(readings.hours), 0, -24)[3::-1]]
        lows = [(day[0].began_wall_s, min(each.disk_used for each in day)) for day in days]
        # Backups may be rare or failing, and other files grow too.  So the disk's growth counts as data.
        rate, used = max(_median_growth(sizes[-8:]), _median_growth(lows), 0.0), lows[-1][1]
        unseen = min(rate * (lows[-1][0] - sizes[-1][0]), used - sizes[-1][1])
        data = max(sizes[-1][1] + int(max(unseen, 0)), 1)
        free = readings.disk_size - used
        needed = restore_room_bytes(data, _SPARED * readings.disk_size)
        # New data takes its own room, and that of its copy.
        may_grow = (free - needed) / 2
        ends_s = facts.wall_s - DAY_S + may_grow / rate if rate > 0 else facts.wall_s if may_grow < 0 else None
        lasts = ends_s is None or ends_s > facts.needed_wall_s
        if lasts and may_grow > _GROWTH * data and (ends_s is None or ends_s > facts.wall_s + _ROOM_NOTICE_S):
            continue
        # The file system keeps up to a tenth for itself.
        rent_gb = 10 * ceil(1.1 * (used + 3 * data) / (1 - _SPARED) / 1e10)
        text = (
            f"{name} {'has' if may_grow < 0 else 'will soon have'} no room to rehearse a restore: that needs "
            f"{needed / 1e9:.1f} GB, and {free / 1e9:.1f} GB are free. A disk of "
            f"{rent_gb} GB lasts until the data has doubled"
        )
        yield warn(RestoreRoomEnds, text, hurts_at_wall_s=ends_s, can_wait=lasts, after_s=HOUR_S)


def _median_growth(sizes: Sequence[tuple[float, int]]) -> float:
    """Return bytes a second, from times and sizes.  The median ignores an import, and a cleanup ends a trend."""
    rates = sorted((b - a) / (b_s - a_s) for (a_s, a), (b_s, b) in pairwise(sizes) if b_s - a_s > HOUR_S)
    return rates[(len(rates) - 1) // 2] if len(rates) > 2 and sizes[-1][1] > sizes[0][1] else 0.0


def check_copy_room(status: Status) -> Iterator[Finding]:
    """It is advice, because the node still returns by itself.  Without `node`, it hides no alert of a failed copy."""
    for node in status.nodes:
        if node.heard and node.has_room_for_copy is False:
            text = (
                f"{node.name} has no room for a second copy of the data. If it needs a new one, it deletes the old "
                "one first, or waits for you if that may have commits of its own"
            )
            yield warn(NoRoomForCopy, text, level=Level.NOTE, remedy="flightmode explain FM214", after_s=HOUR_S)
