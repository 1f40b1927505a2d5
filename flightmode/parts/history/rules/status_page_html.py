"""Renders the status page for customers: one HTML file that loads nothing else.

It is public.  So it gets only a title, a verdict and seconds, and never a text of the cluster.
"""

import hashlib
import html
import math
from base64 import b64encode
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from typing import Final

from flightmode.model.hosts.api_and_ssh_address import STALE_S
from flightmode.model.monitoring.history_record import UptimePage
from flightmode.model.monitoring.status import Status
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.plural import format_count
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.parts.history.rules.availability import Availability, availability_by_day
from flightmode.parts.history.rules.status_page_assets import SCRIPT, STYLE

DAYS: Final = 90
_DAY_S: Final = 86400
_NOTICED_S: Final = 60.0
_MAJOR_S: Final = 1800.0
_HEADLINES: Final = {
    CustomerVerdict.SERVED: "Everything is working",
    CustomerVerdict.UNKNOWN: "The status is unknown",
    CustomerVerdict.MAINTENANCE: "Planned maintenance",
    CustomerVerdict.HURT: "Some requests are slow or fail",
    CustomerVerdict.STOPPED: "The service is disrupted",
}
_KINDS: Final = {
    "up": "Working",
    "minor": "Interrupted",
    "major": "Outage",
    "partly": "Partly measured",
    "unknown": "Unknown",
}


def current_verdict(status: Status | None) -> CustomerVerdict:
    """Return what to show.  The API of a hung agent repeats its last verdict."""
    is_fresh = status is not None and status.age_s <= STALE_S
    return CustomerVerdict.parse(status.customers) if status is not None and is_fresh else CustomerVerdict.UNKNOWN


def first_day_start_s(wall_s: float) -> float:
    """Return when the page's first day begins.  Its days are those of UTC."""
    return (wall_s // _DAY_S - DAYS + 1) * _DAY_S


def outdated_after_s(every_s: float) -> float:
    """Return the age at which the page says so.  It allows for two failed pushes and a failover."""
    return 3 * every_s + 120


def render_status_page(
    title: str, verdict: CustomerVerdict, uptimes: Sequence[UptimePage], wall_s: float, every_s: float
) -> str:
    """Return the page.

    It is grey until its script has seen that it is fresh.  So without scripts it is never green.
    """
    known = availability_by_day(uptimes, UTC, first_day_start_s(wall_s), wall_s)
    days, name = list(_list_days(known, wall_s)), html.escape(title)
    bars = "".join(f'<li class="{kind}" title="{day}: {text}"></li>' for day, kind, text in days)
    legend = "".join(f'<li><i class="{kind}"></i>{word}</li>' for kind, word in _KINDS.items())
    troubles = "".join(
        f'<li><i class="{kind}"></i><b>{day}</b><span>{text}</span></li>'
        for day, kind, text in reversed(days)
        if kind in ("minor", "major")
    )
    digest = b64encode(hashlib.sha256(SCRIPT.encode()).digest()).decode()
    policy = f"style-src 'unsafe-inline'; script-src 'sha256-{digest}'; connect-src 'self'"
    updated = datetime.fromtimestamp(wall_s, UTC)
    return f"""<!doctype html>
<html lang="en"><meta charset="utf-8">
<meta name="viewport" content="width=device-width,initial-scale=1">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; {policy}">
<title>{name}</title><style>{STYLE}</style>
<main><h1>{name}</h1>
<section id="now" role="status" data-verdict="{verdict}" data-updated="{wall_s:.0f}"
 data-lasts="{outdated_after_s(every_s):.0f}">
<h2><span id="then">At the last update: </span><span id="said">{_HEADLINES[verdict]}</span></h2>
<p id="late" hidden>This page has stopped getting updates. The service may be disrupted.</p>
<p>Updated <time>{updated.day} {updated:%b %Y, %H:%M} UTC</time></p></section>
<section><header><h2>Last {format_count(DAYS, "day")}</h2><p>{_format_uptime_percent(known, wall_s)}</p></header>
<ol id="days" role="img" aria-label="One bar a day. The interruptions are listed below.">{bars}</ol>
<p id="axis"><span>{days[0][0]}</span><span>Today</span></p>
<p id="day" hidden>Touch a day, or point at it.</p><ul id="legend">{legend}</ul></section>
<section><h2>Interruptions</h2>
<ul id="troubles">{troubles or "<li>None of a minute or more in a day was recorded.</li>"}</ul>
</section><footer>Days are in UTC. Planned maintenance counts as an interruption.</footer></main>
<script>{SCRIPT}</script></html>
"""


def _list_days(known: Sequence[Availability], wall_s: float) -> Iterator[tuple[str, str, str]]:
    """Yield the name, the kind and the description of each day."""
    by_number = {each.from_s // _DAY_S: each for each in known}
    for index in range(DAYS):
        from_s = first_day_start_s(wall_s) + index * _DAY_S
        date, day = datetime.fromtimestamp(from_s, UTC), by_number.get(from_s // _DAY_S)
        yield f"{date.day} {date:%b}", *_describe_day(day, min(wall_s - from_s, _DAY_S))


def _describe_day(day: Availability | None, lasted_s: float) -> tuple[str, str]:
    if day is None or day.share is None:
        return "unknown", "not measured"
    unknown_s = lasted_s - day.up_s - day.down_s
    # While all nodes are down, none measures.  So a gap is as notable as an interruption.
    has_gap = unknown_s > min(_NOTICED_S, day.up_s)
    said = [f"interrupted for {humanize_duration(day.down_s)}"] if day.down_s else []
    said += [f"not measured for {humanize_duration(unknown_s)}"] if has_gap else []
    text = ", ".join(said) or "no interruption"
    if day.down_s >= _NOTICED_S:
        return "major" if day.down_s >= _MAJOR_S else "minor", text
    return "partly" if has_gap else "up", text


def _format_uptime_percent(known: Sequence[Availability], wall_s: float) -> str:
    """Round down, so that a short outage does not become 100 %."""
    up_s, down_s = sum(each.up_s for each in known), sum(each.down_s for each in known)
    if not up_s + down_s:
        return "Not measured yet"
    percent = math.floor(10000 * up_s / (up_s + down_s)) / 100 if down_s else 100
    is_whole = wall_s - first_day_start_s(wall_s) - up_s - down_s <= _NOTICED_S
    return f"<b>{percent:g} %</b> available{'' if is_whole else ' while measured'}"
