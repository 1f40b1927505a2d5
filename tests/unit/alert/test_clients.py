"""Alerts about clients that a proxy does not serve, and the cases that raise none."""

from typing import Any

import pytest

from flightmode.alert.book import Book, noted
from flightmode.alert.clients import client_signals, newest, serves
from flightmode.alert.due import Plan, due
from flightmode.alert.signal import Level
from flightmode.errors import ClientsTurnedAway
from flightmode.model.status import Status, StatusFinding
from flightmode.preflight.shortfalls import Alone, NobodyServes


def said(**changes: Any) -> dict[str, Any]:
    calm = {"turned_away": 0, "waits_s": 0.0, "served": True, "why": ""}
    return {"proxy": "web", "ago_s": 1.0, **calm, **changes}


def told_after(seconds: float, one: dict[str, Any]) -> list[tuple[str, Level]]:
    """Return the text and level of each message due once the report has lasted `seconds`."""
    signals = tuple(client_signals([one]))
    book = noted(noted(Book(), signals, 0.0), signals, seconds)
    found = due(book, Plan(("jo",)), seconds)
    return [(each.alert.signal.customers, each.alert.signal.level) for each in found]


def test_a_wait_of_seconds_is_silent() -> None:
    assert told_after(1e6, said(waits_s=9.0)) == []


def test_nobody_gets_through_is_an_alarm_once_a_failover_would_be_over() -> None:
    outage = said(turned_away=3, served=False)
    assert told_after(29, outage) == []
    assert told_after(30, outage) == [("Your customers can't save anything.", Level.ALARM)]


def test_some_who_wait_are_a_warning_that_grows() -> None:
    some = said(waits_s=25.0)
    assert told_after(119, some) == []
    assert [level for _, level in told_after(120, some)] == [Level.WARNING]
    assert [level for _, level in told_after(1800, some)] == [Level.ALARM]


def test_the_cause_names_the_proxy_and_its_reason() -> None:
    (signal,) = client_signals([said(turned_away=3, waits_s=12.0, why="timed out")])
    assert (signal.code, signal.subject) == (ClientsTurnedAway.code, "web")
    assert signal.cause == (
        "The cluster is healthy, but at the proxy on web a client has waited for 12 s and 3 "
        "clients were turned away within a minute: timed out."
    )


def test_what_a_proxy_said_last_counts() -> None:
    old, new = said(ago_s=9.0, turned_away=5), said(ago_s=1.0)
    assert newest([new, old]) == newest([old, new]) == (new,)


@pytest.mark.parametrize(
    ("status", "well"),
    [
        (Status(writes="ams", findings=()), True),
        (Status(writes="ams", findings=(StatusFinding(Alone.code),)), True),
        (Status(findings=(StatusFinding(NobodyServes.code),)), False),
    ],
)
def test_a_cluster_that_serves_nobody_has_its_own_alarm(status: Status, well: bool) -> None:
    assert serves(status) is well
