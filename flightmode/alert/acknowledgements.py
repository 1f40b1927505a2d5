"""Whose acknowledgements count, and how the audit log records them."""

import math
from collections.abc import Callable, Mapping
from dataclasses import replace

from flightmode.alert.alert_book import Alert, AlertBook
from flightmode.model.cluster.audit_log import BY_TOKEN, AuditEntry

Counts = Callable[[str, float], bool]
"""Whether an acknowledgement by this name at this time counts."""


def is_valid_acknowledgement(since_wall_s: Mapping[str, float], by: str, wall_s: float) -> bool:
    """A `Counts`, given each name that is admitted now, and since when."""
    return by.startswith(BY_TOKEN) or wall_s >= since_wall_s.get(by, math.inf)


def drop_void_acks(book: AlertBook, is_valid: Counts) -> AlertBook:
    """Let the open alerts ring again that a removed person has acknowledged.

    The finder of a lost phone may have silenced them.
    """

    def checked(alert: Alert) -> Alert:
        by = alert.acknowledged_by
        if by is None or not alert.is_open or is_valid(by, alert.acknowledged_wall_s or 0.0):
            return alert
        return replace(alert, acknowledged_by=None, acknowledged_wall_s=None)

    return replace(book, alerts=tuple(e if e.signal.person else checked(e) for e in book.alerts))


def build_ack_audit_entry(alert: Alert, by: str, wall_s: float) -> AuditEntry:
    """Return the record of one acknowledgement."""
    return AuditEntry(by, f"acknowledge {alert.id} ({alert.signal.code})", wall_s)


def list_ack_audit_entries(book: AlertBook) -> tuple[AuditEntry, ...]:
    """Return the acknowledgements that the book knows, including those made on a phone."""
    return tuple(
        build_ack_audit_entry(each, each.acknowledged_by, each.acknowledged_wall_s)
        for each in book.alerts
        if each.acknowledged_by is not None and each.acknowledged_wall_s is not None
    )
