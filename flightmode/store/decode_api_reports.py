"""Decodes the stewards' reports, as GET /limits and GET /readings pass them on."""

from collections.abc import Mapping
from typing import Any

from flightmode.errors import RecordUnreadable
from flightmode.health.reported_facts import ReportedReadings
from flightmode.model.monitoring.resource_limits import LimitsAnswer, LimitsReport
from flightmode.store import codec


def decode_limit_reports(answer: Mapping[str, Any] | None) -> tuple[LimitsReport, ...] | None:
    """Return the reports.  None without an answer, or if this version can't read them."""
    try:
        return codec.from_data(LimitsAnswer, answer).reports
    except RecordUnreadable:
        return None


def decode_readings(answer: Mapping[str, Any] | None) -> ReportedReadings | None:
    """Return the readings.  None without an answer, or if this version can't read it."""
    try:
        return codec.from_data(ReportedReadings, answer)
    except RecordUnreadable:
        return None
