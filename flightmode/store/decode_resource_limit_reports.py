"""Decodes the stewards' reports on what runs out, as GET /limits passes them on."""

from collections.abc import Mapping
from typing import Any

from flightmode.errors import RecordUnreadable
from flightmode.model.resource_limits import LimitsReport
from flightmode.store import codec


def decode_limit_reports(answer: Mapping[str, Any] | None) -> tuple[LimitsReport, ...] | None:
    """Return the reports.  None without an answer, or if this version can't read them."""
    if answer is None:
        return None
    try:
        return tuple(codec.from_data(LimitsReport, each) for each in answer["reports"])
    except RecordUnreadable:
        return None
