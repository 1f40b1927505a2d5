"""The setup that `test_status_page.py` shares with other tests."""

import re

from flightmode.model.monitoring.history_record import HistoryEvent, UptimePage, VerdictSpan
from flightmode.model.traffic.customer_verdict import CustomerVerdict

DAY_S = 86400
TODAY_S = 20605.0 * DAY_S
NOW_S = TODAY_S + 7200


def history() -> UptimePage:
    """Six days: measured, an hour's outage, not measured, half measured, 2 minutes, 3 seconds."""
    first_s = TODAY_S - 5 * DAY_S
    spans = (
        (0, DAY_S + 100, CustomerVerdict.SERVED),
        (DAY_S + 100, DAY_S + 3700, CustomerVerdict.STOPPED),
        (DAY_S + 3700, 2 * DAY_S, CustomerVerdict.SERVED),
        (3.5 * DAY_S, 4 * DAY_S + 100, CustomerVerdict.SERVED),
        (4 * DAY_S + 100, 4 * DAY_S + 220, CustomerVerdict.HURT),
        (4 * DAY_S + 220, 5 * DAY_S + 100, CustomerVerdict.SERVED),
        (5 * DAY_S + 100, 5 * DAY_S + 103, CustomerVerdict.STOPPED),
        (5 * DAY_S + 103, 5 * DAY_S + 7200, CustomerVerdict.SERVED),
    )
    term = HistoryEvent(first_s, "term", "internal reason", "internal_node", term=1)
    moved = tuple(VerdictSpan(first_s + a, first_s + b, verdict) for a, b, verdict in spans)
    return UptimePage("internal_node", NOW_S, spans=moved, events=(term,))


def bars(text: str) -> list[str]:
    return re.findall(r'<li class="(\w+)" title', text)
