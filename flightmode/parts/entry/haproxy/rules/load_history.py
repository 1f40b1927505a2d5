"""Adds to a scheduler's report what one minute can't show: what is usual, and how long a strain has lasted."""

import math
from collections import deque
from dataclasses import replace
from typing import Final

from flightmode.model.web.scheduler_report import HeavyTraffic, SchedulerReport
from flightmode.parts.entry.haproxy.rules.overload import is_calm

_SAMPLES_EVERY_S: Final = 60.0
_SAMPLES: Final = 24 * 60
_LEAST_REQUESTS: Final = 10
"""An idle minute says nothing about the site's customers."""
_USUAL_SHARE: Final = 0.1
"""A name is usual if it was the heaviest in this share of the calm minutes.  An office is busy only by day."""


class LoadHistory:
    """One controller's memory of the last day's calm minutes."""

    def __init__(self) -> None:
        self._calm_pages: deque[str] = deque(maxlen=_SAMPLES)
        self._calm_clients: deque[str] = deque(maxlen=_SAMPLES)
        self._sampled_s = -math.inf
        self._strained_since_s: float | None = None

    def add_report(self, report: SchedulerReport, now_s: float) -> SchedulerReport:
        """Return the report with `strained_s` and `is_usual`."""
        if is_calm(report):
            self._strained_since_s = None
        elif self._strained_since_s is None:
            self._strained_since_s = now_s
        is_due = now_s - self._sampled_s >= _SAMPLES_EVERY_S
        if is_due and report.page and report.client and report.requests >= _LEAST_REQUESTS and is_calm(report):
            self._sampled_s = now_s
            self._calm_pages.append(report.page.name)
            self._calm_clients.append(report.client.name)
        return replace(
            report,
            page=_mark_usual(report.page, self._calm_pages),
            client=_mark_usual(report.client, self._calm_clients),
            strained_s=0.0 if self._strained_since_s is None else round(now_s - self._strained_since_s, 3),
        )


def _mark_usual(heavy: HeavyTraffic | None, calm_names: deque[str]) -> HeavyTraffic | None:
    if heavy is None or not calm_names:
        return heavy
    return replace(heavy, is_usual=calm_names.count(heavy.name) >= _USUAL_SHARE * len(calm_names))
