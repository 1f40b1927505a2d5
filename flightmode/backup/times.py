"""Parses a time as a person writes it: "2026-12-21 14:03", "5 minutes ago".

Nothing is guessed.  An ambiguous time is an error that names both readings.
"""

import re
from datetime import UTC, datetime, tzinfo
from typing import Final

from flightmode.errors import MomentUnclear

_AGO: Final = re.compile(r"(\d{1,6}) ?(s|sec|second|min|minute|h|hour|d|day|week)s? ago")
_IN: Final = re.compile(r"(?:in )?(\d{1,4}) ?(h|hour|d|day|week)s?")
_SECONDS: Final = {"s": 1, "m": 60, "h": 3600, "d": 86400, "w": 604800}
_FULL: Final = re.compile(
    r"(\d{4}-\d\d-\d\d[ T]\d\d:\d\d(?::\d\d(?:\.\d{1,6})?)?) ?(Z|[+-]\d\d:?\d\d)?"
)
_CLOCK: Final = re.compile(r"\d\d:\d\d(:\d\d)?")


def moment(text: str, now_s: float, zone: tzinfo) -> float:
    """A past moment as unix time.  `zone`: that of the person.  Raises MomentUnclear."""
    found_s = _read(text.strip(), now_s, zone)
    if found_s > now_s:
        raise MomentUnclear(f"{told(found_s, zone)} is in the future")
    return found_s


def moment_ahead(text: str, now_s: float, zone: tzinfo) -> float:
    """A moment that is still to come.  Raises MomentUnclear."""
    ahead = _IN.fullmatch(text.strip())
    if ahead is not None:
        return now_s + int(ahead[1]) * _SECONDS[ahead[2][0]]
    found_s = _read(text.strip(), now_s, zone)
    if found_s <= now_s:
        raise MomentUnclear(f"{told(found_s, zone)} is in the past")
    return found_s


def _read(text: str, now_s: float, zone: tzinfo) -> float:
    ago, full = _AGO.fullmatch(text), _FULL.fullmatch(text)
    if ago is not None:
        found_s = now_s - int(ago[1]) * _SECONDS[ago[2][0]]
    elif _CLOCK.fullmatch(text):
        today = datetime.fromtimestamp(now_s, zone).date().isoformat()
        found_s = _in_zone(f"{today} {text}", zone)
    elif full is not None:
        found_s = _in_zone(f"{full[1]}{full[2] or ''}", zone)
    else:
        examples = '"2026-12-21 14:03", "14:03" (today) or "5 minutes ago"'
        raise MomentUnclear(f"{text!r} is not a valid time: write it like {examples}")
    return found_s


def _in_zone(text: str, zone: tzinfo) -> float:
    """Raises MomentUnclear: the clocks were changed, and the hour came twice or never."""
    try:
        found = datetime.fromisoformat(text)
    except ValueError as wrong:
        raise MomentUnclear(f"{text!r} is not a valid time: {wrong}") from None
    if found.tzinfo is not None:
        return found.timestamp()
    first, second = (found.replace(tzinfo=zone, fold=fold) for fold in (0, 1))
    if first.utcoffset() == second.utcoffset():
        return first.timestamp()
    back = datetime.fromtimestamp(first.timestamp(), UTC).astimezone(zone).replace(tzinfo=None)
    if back != found:
        raise MomentUnclear(f"{text} does not exist: the clocks were set forward and skipped it")
    both = " or ".join(f'"{each.isoformat(" ", "seconds")}"' for each in (first, second))
    raise MomentUnclear(f"{text} is ambiguous because the clocks were set back: write {both}")


def told(wall_s: float, zone: tzinfo) -> str:
    """In full, with the zone: nobody has to guess which hour is meant."""
    found = datetime.fromtimestamp(wall_s, zone)
    return f"{found:%A %Y-%m-%d %H:%M:%S} {found.tzname()} (UTC{found:%z})"
