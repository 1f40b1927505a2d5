"""The page's first line.  Green needs fresh proof of everything.  Pure."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from flightmode.api.routes.alerts import Alerts, AlertStatus
from flightmode.errors import ReachTested
from flightmode.model.monitoring.status import Status
from flightmode.model.traffic.customer_verdict import CustomerVerdict

STALE_S: Final = 5.0
_ELSEWHERE: Final = "Open this page at the address of another node."
_CUSTOMERS: Final[dict[str, str]] = {
    CustomerVerdict.SERVED: "Customers are served",
    CustomerVerdict.HURT: "Customers are affected",
    CustomerVerdict.STOPPED: "Customers can't save anything",
    CustomerVerdict.MAINTENANCE: "Customers see the maintenance page",
    CustomerVerdict.UNKNOWN: "It is unknown whether customers are served",
}


class DashboardTone(StrEnum):
    """How good something is.  Each has a colour and a shape of its own."""

    GREEN = "green"
    YELLOW = "yellow"
    RED = "red"
    GREY = "grey"


@dataclass(frozen=True, slots=True)
class Headline:
    tone: DashboardTone
    title: str
    detail: str
    advice: str = ""


def is_status_fresh(status: Status | None) -> bool:
    """Whether the agent has observed the cluster just now."""
    return status is not None and status.age_s <= STALE_S


def list_open_alerts(alerts: Alerts | None) -> list[AlertStatus]:
    """Return the open alarms, then the warnings.  A test is answered on the phone that got it."""
    found = (
        each
        for each in (alerts.alerts if alerts else ())
        if each.cleared_wall_s is None and each.level != "news" and each.code != ReachTested.code
    )
    return sorted(found, key=lambda each: each.level != "alarm")


def build_headline(status: Status | None, alerts: Alerts | None, why_unseen: str) -> Headline:
    """Judge the whole cluster.  `why_unseen` explains why `alerts` is None."""
    if status is None:
        return Headline(DashboardTone.RED, "This node has not seen the cluster yet", _ELSEWHERE)
    if not is_status_fresh(status):
        return Headline(DashboardTone.RED, "This node's information is out of date", _ELSEWHERE)
    title, detail = _CUSTOMERS[status.customers], add_full_stop(status.headline)
    unseen = "" if alerts else f"The alerts can't be shown: {why_unseen}."
    levels = {each.level for each in list_open_alerts(alerts)}
    if status.customers in (CustomerVerdict.HURT, CustomerVerdict.STOPPED):
        return Headline(DashboardTone.RED, title, detail, unseen or "Act now, or call somebody who can.")
    if "alarm" in levels:
        return Headline(DashboardTone.RED, "An alarm is open", f"{title}. {detail}")
    if alerts is None:
        return Headline(DashboardTone.YELLOW, title, detail, f"It is unknown whether an alarm is open. {unseen}")
    if alerts.people and not alerts.heard:
        advice = "Nothing is checking for alerts, so no phone may ring. Tell the owner."
        return Headline(DashboardTone.YELLOW, title, detail, advice)
    if not status.green or status.customers != CustomerVerdict.SERVED:
        return Headline(DashboardTone.YELLOW, title, detail)
    if levels:
        return Headline(DashboardTone.YELLOW, title, detail, "A warning is open.")
    return Headline(DashboardTone.GREEN, title, detail)


def add_full_stop(text: str) -> str:
    """End a text with a full stop.  It is not capitalized, because it may begin with a name."""
    begun = text.capitalize()[:1] + text[1:] if text.startswith(_WORDS) else text
    return begun if begun.endswith((".", "?", "!")) else f"{begun}."


_WORDS: Final = tuple(f"{each} " for each in ("a", "an", "the", "your", "no", "nobody", "it", "there", "some"))
