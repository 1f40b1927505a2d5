"""Parses a time as a person types or copies it: "2026-12-21 14:03", "2pm", "5 minutes ago".

A misread time would restore the wrong data, so nothing is guessed: an ambiguous time is an error
that names its readings. dateutil does the parsing. Because it guesses freely, this module rejects
or rewrites the forms that it misreads, and tries every order of day, month and year.

In all functions, `zone` is the person's time zone, and results are Unix times.
"""

import re
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from typing import Final
from zoneinfo import ZoneInfo

from flightmode.errors import MomentUnclear
from flightmode.errors.base import ErrorCase

# Relative times: "1 hour and 5 minutes ago", "in 3 days", "yesterday"
_UNIT: Final = r"(?!ms)(s|sec|second|m|min|minute|h|hr|hour|d|day|w|week)s?"
_AMOUNT: Final = re.compile(rf"(\d{{1,6}}(?:\.\d+)?|an?(?= )) ?{_UNIT}(?![a-z])", re.IGNORECASE)
_AGO: Final = re.compile(rf"(?:{_AMOUNT.pattern},? ?(?:and )?)+ago", re.IGNORECASE)
_FROM_NOW: Final = re.compile(r"(?:in )?(\d{1,4}) ?(h|hour|d|day|week)s?")
_UNIT_SECONDS: Final = {"s": 1, "m": 60, "h": 3600, "d": 86400, "w": 604800}
"""The length of a unit, by its first letter."""
_DAY_OFFSETS: Final = {"yesterday": -1, "today": 0, "tomorrow": 1}
_DAY_WORD: Final = re.compile(rf"\b({'|'.join(_DAY_OFFSETS)})\b,?", re.IGNORECASE)
_VAGUE_WORDS: Final = re.compile(r"~|\b(?:around|about|last night|tonight|this morning)\b,?", re.IGNORECASE)
_NEARLY_NOW_S: Final = 900.0
"""A rough time that is at most this far in the future means now."""

# Times of day and dates
_TIME_OF_DAY: Final = re.compile(
    r"""(?: (?<![\d.:]) \d\d?:\d\d (?::\d\d (?:[.,]\d+)?)? (?:\ ?[ap]\.?m\b)?
          | (?<![\d.:]) \d\d? \ ?[ap]\.?m\b
          | (?<=\dT) \d{4} (?:\d\d (?:\.\d+)?)?
        ) (?![.:]?\d)""",
    re.IGNORECASE | re.VERBOSE,
)
"""The accepted forms. dateutil would also take "2.30pm", as 14:00, and "14:03.30", as 14:03:18."""
_MISREAD: Final = re.compile(r"\d ?(?:[AP]M )?(?![AP]M)[A-Z]{1,5}[+-]\d|^ ?\d\d?:\d\d-\d\d?:\d\d")
"""dateutil would reverse the sign of "EST-5", and take the end of "9:00-9:05" for an offset."""
_YEAR_FIRST: Final = re.compile(r"\b\d{4}(?:[-/.]\d\d?[-/.]\d|\d{4})")
_WEB_LOG_COLON: Final = re.compile(r"(?<=/\d{4}):")
"""The colon between the date and the time in a web server's log: "21/Dec/2026:14:03:00"."""
_DEFAULT_DATE: Final = datetime(2000, 1, 1)
_OTHER_DEFAULT_DATE: Final = datetime(2004, 3, 10)
"""dateutil takes what a text lacks from a default, so the parts that differ between two defaults are
not in the text. Both years are leap years, so that 29 February can be parsed."""

# Time zones
_ZONE_NAME: Final = re.compile(r" ([A-Z][a-z]+(?:/[A-Z][\w-]+)+)$")
_UTC_OFFSET: Final = re.compile(r"(?: [A-Z+-][A-Z\d]{2,4} \(| ?)(?:UTC|GMT) ?([+-][\d:]+)(?:\)| \(.*\))?$")
"""dateutil would read "UTC+1" as POSIX does, with the opposite sign, and "UTC +1" as UTC."""
_ZONE_HOURS: Final = {
    "UTC": 0,
    "GMT": 0,
    "WET": 0,
    "WEST": 1,
    "CET": 1,
    "CEST": 2,
    "EET": 2,
    "EEST": 3,
    "EST": -5,
    "EDT": -4,
    "MST": -7,
    "MDT": -6,
    "PST": -8,
    "PDT": -7,
    "JST": 9,
}
"""Well-known abbreviations. CST, IST and BST are left out, because each has several meanings."""

_EXAMPLES: Final = '"2026-12-21 14:03", "yesterday 2pm", "14:03" (today) or "5 minutes ago"'


def parse_past_time(text: str, now_s: float, zone: tzinfo) -> float:
    """Parse an exact moment in the past. Raises MomentUnclear."""
    moment_s = _parse_time_text(text, now_s, zone, ahead=False)
    if moment_s <= now_s:
        return moment_s
    problem = f"{format_full_time(moment_s, zone)} is in the future"
    if _TIME_OF_DAY.fullmatch(text.strip()):
        problem += f'. A time without a day means today. For the day before, write "yesterday {text.strip()}"'
    raise MomentUnclear(problem)


def parse_future_time(text: str, now_s: float, zone: tzinfo) -> float:
    """Parse a moment in the future, or a duration from now such as "in 3 days". Raises MomentUnclear."""
    duration = _FROM_NOW.fullmatch(text.strip())
    if duration is not None:
        count, unit = duration.groups()
        return now_s + int(count) * _UNIT_SECONDS[unit[0]]
    moment_s = _parse_time_text(text, now_s, zone, ahead=True)
    if moment_s <= now_s:
        raise MomentUnclear(f"{format_full_time(moment_s, zone)} is in the past")
    return moment_s


def parse_last_occurrence(text: str, now_s: float, zone: tzinfo) -> float:
    """Parse a rough moment in the past. A time without a day means its last occurrence.

    At 02:58, "3 am" means now. Raises MomentUnclear.
    """
    says_last_night = "last night" in text.lower()
    # Words such as "around" add little to the last occurrence of a time of day.
    text = _VAGUE_WORDS.sub(" ", text).strip() or text
    text = re.sub(r"\bmidnight\b", "0:00", text, flags=re.IGNORECASE)

    moment_s = _parse_time_text(text, now_s, zone, ahead=False)
    # "11 pm last night" is yesterday, even if it is 11 pm now.
    is_last_evening = says_last_night and datetime.fromtimestamp(moment_s, zone).hour >= 12
    if not is_last_evening and 0 < moment_s - now_s <= _NEARLY_NOW_S:
        return now_s
    if _DAY_WORD.search(text) is None and (is_last_evening or moment_s > now_s):
        # Go back one calendar day. A day may have 23 hours, so 24 hours ago may be the day before yesterday.
        yesterday = datetime.fromtimestamp(now_s, zone) - timedelta(days=1)
        moment_s = _parse_time_text(text, yesterday.timestamp(), zone, ahead=False)
        if moment_s <= now_s:
            return moment_s
    return parse_past_time(text, now_s, zone)


def parse_since(text: str, now_s: float, zone: tzinfo) -> float:
    """Parse the start of a period, such as "10m", "1 hour ago", a time or a day. Raises MomentUnclear."""
    normalized = " ".join(text.lower().split()).removeprefix("-")
    for duration in (normalized, f"{normalized} ago"):
        if _AGO.fullmatch(duration):
            return parse_past_time(duration, now_s, zone)
    if _TIME_OF_DAY.search(text) or re.search(r"\b(now|noon|midnight)\b", normalized):
        return parse_last_occurrence(text, now_s, zone)
    # A day without a time means the start of that day.
    if _DAY_WORD.fullmatch(normalized) or re.search(r"[a-z]{3}|\d[-/.]\d+[-/.]\d", normalized):
        try:
            return parse_past_time(f"{text} 00:00", now_s, zone)
        except MomentUnclear as unclear:
            # If it is no time at all, the examples below fit a period better.
            if unclear.case != ErrorCase.NOT_A_TIME:
                raise
    examples = '10m, "1 hour ago", yesterday, 2026-12-21 or "2026-12-21 14:03"'
    raise MomentUnclear(f"{text!r} is not a valid time: write it like {examples}")


def format_full_time(wall_s: float, zone: tzinfo) -> str:
    """Format a moment with its weekday and time zone, so that nobody has to guess which hour is meant."""
    local = datetime.fromtimestamp(wall_s, zone)
    return f"{local:%A %Y-%m-%d %H:%M:%S} {local.tzname()} (UTC{local:%z})"


def _parse_time_text(typed: str, now_s: float, zone: tzinfo, *, ahead: bool) -> float:
    """Return the one moment that the text means. With `ahead`, a weekday is the next one instead of the last."""
    text = " ".join(typed.split()).strip("\"'“”‘’[] ")  # noqa: RUF001
    if text.lower() == "now":
        return now_s
    if _AGO.fullmatch(text):
        return now_s - sum(_amount_seconds(count, unit) for count, unit in _AMOUNT.findall(text.lower()))

    text = re.sub(r"\bnoon\b", "12:00", text, flags=re.IGNORECASE)
    try:
        zone_name = _ZONE_NAME.search(text)
        if zone_name is not None:
            zone = ZoneInfo(zone_name[1])
            text = text[: zone_name.start()]
        text = _UTC_OFFSET.sub(r" \1", text)
        text = _WEB_LOG_COLON.sub(" ", text)
        readings = _list_readings(text, now_s, zone, ahead=ahead)
        if len(readings) == 1:
            return _to_unambiguous_timestamp(readings[0], zone)
    except ValueError, OverflowError, KeyError, OSError:
        advice = f"{typed!r} is not a valid time: write it like {_EXAMPLES}"
        raise MomentUnclear(advice, case=ErrorCase.NOT_A_TIME) from None
    choices = " or ".join(f'"{reading.isoformat(" ")}" ({reading.day} {reading:%B})' for reading in readings)
    raise MomentUnclear(f"{typed!r} is ambiguous: write {choices}")


def _amount_seconds(count: str, unit: str) -> float:
    """Return the length of an amount such as "5 minutes" or "an hour"."""
    number = 1 if count.startswith("a") else float(count)
    return number * _UNIT_SECONDS[unit[0]]


def _list_readings(text: str, now_s: float, zone: tzinfo, *, ahead: bool) -> list[datetime]:
    """Return every time that the text can mean, in order. Raises ValueError if there is none."""
    day_word = _DAY_WORD.search(text)
    text = _DAY_WORD.sub("", text, count=1)

    # A time without a date is on the current day of its own zone: "00:30 UTC" comes from tonight's
    # log, even where it is still the evening before.
    local_today = datetime.fromtimestamp(now_s, zone).date()
    written_zone = _parse_time_of_day(text, zone, local_today).tzinfo or zone
    day = datetime.fromtimestamp(now_s, written_zone).date()
    if day_word is not None:
        if day != local_today:
            raise MomentUnclear(f"{day_word[1]!r} is another day in that time zone: write the date")
        day += timedelta(days=_DAY_OFFSETS[day_word[1].lower()])

    # Each order is a pair of dateutil's options `dayfirst` and `yearfirst`.
    orders = [(False, True)] if _YEAR_FIRST.search(text) else [(False, False), (True, False), (False, True)]
    readings: set[datetime] = set()
    for dayfirst, yearfirst in orders:
        parsed = _parse_with_dateutil(text, _DEFAULT_DATE, zone, day, dayfirst=dayfirst, yearfirst=yearfirst)
        control = _parse_with_dateutil(text, _OTHER_DEFAULT_DATE, zone, day, dayfirst=dayfirst, yearfirst=yearfirst)
        readings.add(_fill_missing_date_parts(parsed, control, day, ahead=ahead))
    if day_word is not None and any(reading.date() != day for reading in readings):
        raise ValueError("two dates")
    return sorted(readings)


def _parse_time_of_day(text: str, zone: tzinfo, today: date) -> time:
    """Return the only time of day in the text. Raises ValueError.

    dateutil lets any later number overwrite the time, such as a second time or a process ID. So the
    time is also parsed alone, and both results must agree.
    """
    written = _TIME_OF_DAY.search(text)
    if written is None or _MISREAD.search(text):
        raise ValueError("no clear time of day")
    in_context = _parse_with_dateutil(text, _DEFAULT_DATE, zone, today)
    alone = _parse_with_dateutil(f"2000-01-01T{written[0]}", _DEFAULT_DATE, zone, today)
    if in_context.time() != alone.time():
        raise ValueError("two times of day")
    return in_context.timetz()


def _parse_with_dateutil(
    text: str, default: datetime, zone: tzinfo, today: date, *, dayfirst: bool = False, yearfirst: bool = False
) -> datetime:
    # Imported here, because every command loads this module and few of them parse a time.
    from dateutil.parser import parse

    def resolve_zone(name: str | None, offset_s: int | None) -> tzinfo | None:
        if offset_s is not None:
            return timezone(timedelta(seconds=offset_s))
        return None if name is None else _resolve_abbreviation(name, zone, today.year)

    return parse(text, default=default, dayfirst=dayfirst, yearfirst=yearfirst, tzinfos=resolve_zone)


def _resolve_abbreviation(name: str, zone: tzinfo, year: int) -> timezone:
    """Return the offset that an abbreviation such as "CET" stands for. Raises MomentUnclear.

    The names of the person's own winter and summer time take precedence over the well-known ones.
    """
    for month in (1, 7):
        local = datetime(year, month, 1, tzinfo=zone)
        offset = local.utcoffset()
        if local.tzname() == name and offset is not None:
            return timezone(offset)
    if name not in _ZONE_HOURS:
        raise MomentUnclear(f"the time zone {name} is unclear: write its offset, like +02:00")
    return timezone(timedelta(hours=_ZONE_HOURS[name]))


def _fill_missing_date_parts(parsed: datetime, control: datetime, today: date, *, ahead: bool) -> datetime:
    """Complete a date, given how it was parsed with the two default dates. Raises ValueError."""
    if parsed == control:
        return parsed

    # Only the year is missing: take the nearest.
    if parsed.month == control.month and parsed.day == control.day:
        nearby = [parsed.replace(year=year) for year in (today.year - 1, today.year, today.year + 1)]
        return min(nearby, key=lambda candidate: abs(candidate.date() - today))

    # The text has no date at all.
    if parsed.date() == _DEFAULT_DATE.date() and control.date() == _OTHER_DEFAULT_DATE.date():
        return datetime.combine(today, parsed.timetz())

    # The text has only a weekday. Today's own weekday means today.
    if parsed.weekday() == control.weekday() and parsed.day != control.day and parsed.year != control.year:
        if parsed.month == control.month:
            raise ValueError("a month without a day")
        days = (parsed.weekday() - today.weekday()) % 7
        if days and not ahead:
            days -= 7
        return datetime.combine(today + timedelta(days=days), parsed.timetz())
    raise ValueError("an incomplete date")


def _to_unambiguous_timestamp(reading: datetime, zone: tzinfo) -> float:
    """Convert a reading to Unix time. Raises MomentUnclear if a change of the clocks repeated or skipped it."""
    if reading.tzinfo is not None:
        return reading.timestamp()
    first = reading.replace(tzinfo=zone, fold=0)
    second = reading.replace(tzinfo=zone, fold=1)
    if first.utcoffset() == second.utcoffset():
        return first.timestamp()

    # A time that was skipped does not survive the conversion to UTC and back.
    round_trip = datetime.fromtimestamp(first.timestamp(), UTC).astimezone(zone).replace(tzinfo=None)
    if round_trip != reading:
        raise MomentUnclear(f"{reading} does not exist: the clocks were set forward and skipped it")
    choices = f'"{first.isoformat(" ")}" or "{second.isoformat(" ")}"'
    raise MomentUnclear(f"{reading} is ambiguous because the clocks were set back: write {choices}")
