"""Chooses the symptom for which a watched release gets a trial: errors, failing tasks or slow pages.  Pure."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from flightmode.health.reported_facts import DependencyState
from flightmode.model.app.release_watch import ReleaseWatch, Suspicion, Symptom, is_watched
from flightmode.model.app.task_counts import TaskReport
from flightmode.model.monitoring.status import Status
from flightmode.model.web.entry_overview import EntryOverview
from flightmode.parts.app.deploy.rules.release_comparison import (
    find_lasting_slowness,
    find_trial_reason,
    has_other_cause,
)
from flightmode.parts.app.deploy.rules.task_comparison import find_failing_tasks, have_failures_returned

_RETURNS_WITHIN_S: Final = 70.0
"""A symptom that comes back later than this after its release is more likely another outage."""


def read_task_reports(status: Status, release: str) -> dict[str, TaskReport | None]:
    """Return each machine's counts, or None if it has none for this release."""
    return {machine.name: machine.tasks if machine.release == release else None for machine in status.app or ()}


def find_suspicion(
    watch: ReleaseWatch | None,
    overview: EntryOverview,
    status: Status,
    wall_s: float,
    dependencies: Iterable[DependencyState] = (),
) -> Suspicion | None:
    """Return why the previous release should be tried now, or None."""
    if watch is None or not is_watched(watch, wall_s) or has_other_cause(status, wall_s, dependencies):
        return None
    if reason := find_trial_reason(watch, overview, status, wall_s):
        return Suspicion(Symptom.ERRORS, reason)
    reports = [report for report in read_task_reports(status, watch.release).values() if report is not None]
    slowness = find_lasting_slowness(watch, overview, wall_s)
    earlier = watch.suspicion
    if earlier and watch.awaits_repeat and abs(wall_s - watch.started_wall_s) < _RETURNS_WITHIN_S:
        # Another symptom's trial must wait, because it would restart the application.
        return _find_repeat(earlier, slowness, reports)
    suspicions = (find_failing_tasks(reports, watch.release, for_trial=True), slowness)
    return next((each for each in suspicions if each and each.symptom not in watch.tried_symptoms), None)


def _find_repeat(earlier: Suspicion, slowness: Suspicion | None, reports: Sequence[TaskReport]) -> Suspicion | None:
    if earlier.symptom is Symptom.FAILED_TASKS:
        return replace(earlier, is_repeated=True) if have_failures_returned(earlier, reports) else None
    pages = tuple(page for page in earlier.pages if slowness and page in slowness.pages)
    return replace(earlier, pages=pages, is_repeated=True) if pages else None
