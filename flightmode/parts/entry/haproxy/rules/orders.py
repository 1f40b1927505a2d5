"""Decides which of the nodes' orders an entry follows, and how often it reports."""

from dataclasses import dataclass
from typing import Final

from flightmode.model.web.entry import REPORT_EVERY_S, EntryOrders, EntryReport

LOWER_AFTER_S: Final = 15.0
"""A node may lag behind the others.  But a new etcd counts from 1 again, so a lower revision
counts once no node has confirmed the higher one for this long."""
HURRY_S: Final = 10.0
HURRY_EVERY_S: Final = 1.0
AWAITED_EVERY_S: Final = 0.5


@dataclass(frozen=True, slots=True)
class OrdersRevision:
    """The revision of the orders that count, and when a node last sent it."""

    revision: int
    at_s: float

    def should_accept(self, orders: EntryOrders, now_s: float) -> bool:
        """Whether these orders replace those that count now."""
        return orders.revision >= self.revision or now_s - self.at_s >= LOWER_AFTER_S


def have_orders_changed(before: EntryOrders | None, orders: EntryOrders) -> bool:
    """Whether the orders ask for something else.  etcd's revision alone rises every second."""
    return before is None or _comparable_fields(before) != _comparable_fields(orders)


def _comparable_fields(orders: EntryOrders) -> tuple[object, ...]:
    drill = orders.fault, orders.fault_ended
    return orders.wishes_revision, orders.wishes, orders.thumbprint, orders.pem, drill


def is_still_awaited(awaited_ago_s: float) -> bool:
    """Whether a node's notice that a command is waiting still applies.  The other nodes may not know of it."""
    return awaited_ago_s < REPORT_EVERY_S


def report_interval_s(report: EntryReport, news_ago_s: float, awaited_ago_s: float) -> float:
    """Return the time until the next report.  It is short while a command may be waiting."""
    if is_still_awaited(awaited_ago_s):
        return AWAITED_EVERY_S
    drained = [app for app in report.apps if app.is_drained]
    may_be_awaited = news_ago_s < HURRY_S or any(app.under_way for app in drained)
    return HURRY_EVERY_S if may_be_awaited else REPORT_EVERY_S
