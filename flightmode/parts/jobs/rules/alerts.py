"""Turns what is wrong with the jobs into signals."""

from collections.abc import Iterator
from typing import Final

from flightmode.alert.signal import ATTENTION, AlertLevel, AlertSignal
from flightmode.errors import JobsUnknown
from flightmode.model.jobs import JobsReport
from flightmode.parts.jobs.rules.findings import list_job_findings

_UNKNOWN_AFTER_S: Final = 600.0


def job_signals(report: JobsReport | None, wall_s: float) -> Iterator[AlertSignal]:
    """Yield one warning for each job, however many of its runs go wrong."""
    for each in list_job_findings(report, wall_s):
        after_s = _UNKNOWN_AFTER_S if each.code == JobsUnknown.code else 0.0
        yield AlertSignal(each.code, each.job, AlertLevel.WARNING, ATTENTION, each.text, each.remedy, after_s)
