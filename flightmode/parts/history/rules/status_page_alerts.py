"""Warns when the status page can't be pushed."""

from collections.abc import Iterator
from typing import Final

from flightmode.alert.signal import AlertLevel, AlertSignal
from flightmode.errors import StatusPageNotPushed
from flightmode.model.status_page_push_report import StatusPagePush

_AWAY_S: Final = 300.0
"""A shorter outage of the storage is not worth a message."""


def status_page_signals(last: StatusPagePush | None, wall_s: float) -> Iterator[AlertSignal]:
    """Yield a warning while pushes fail.  An old report is that of a page that was turned off."""
    if last is not None and last.problem and wall_s - last.wall_s < _AWAY_S:
        yield AlertSignal(
            StatusPageNotPushed.code,
            "",
            AlertLevel.WARNING,
            "Your status page says that it is out of date, or soon will.",
            f"The status page can't be pushed: {last.problem}.",
            f"flightmode explain {StatusPageNotPushed.code}",
            after_s=_AWAY_S,
        )
