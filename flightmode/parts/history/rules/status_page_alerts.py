"""Warns when the status page can't be pushed."""

from collections.abc import Iterator
from typing import Final

from flightmode.errors import StatusPageNotPushed
from flightmode.health.finding import Finding, warn
from flightmode.model.monitoring.status_page_push_report import StatusPagePush

_AWAY_S: Final = 300.0
"""A shorter outage of the storage is not worth a message."""


def check_status_page(last: StatusPagePush | None, wall_s: float) -> Iterator[Finding]:
    """Yield a warning while pushes fail.  An old report is that of a page that was turned off."""
    if last is not None and last.problem and wall_s - last.wall_s < _AWAY_S:
        text, remedy = (
            f"The status page can't be pushed: {last.problem}.",
            f"flightmode explain {StatusPageNotPushed.code}",
        )
        customers = "Your status page says that it is out of date, or soon will."
        yield warn(StatusPageNotPushed, text, remedy=remedy, customers=customers, after_s=_AWAY_S)
