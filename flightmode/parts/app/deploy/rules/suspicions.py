"""Chooses the symptom for which a watched release gets a trial: errors, failing tasks or slow pages.  Pure."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from flightmode.health.reported_facts import DependencyState
from flightmode.model.app.release_watch import ReleaseWatch, RollbackRisk, Suspicion, Symptom, is_watched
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
_APPEARS_WITHIN_S: Final = 120.0
"""The same for the first sign of slow pages or failing tasks.  Later ones only raise the alarm."""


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
    since_start_s = abs(wall_s - watch.started_wall_s)
    if since_start_s >= _APPEARS_WITHIN_S:
        return None
    reports = [report for report in read_task_reports(status, watch.release).values() if report is not None]
    may_try_for_speed = _may_try_for_speed(watch.rollback_risk, status)
    slowness = find_lasting_slowness(watch, overview, wall_s) if may_try_for_speed else None
    if watch.suspicion and watch.awaits_repeat and since_start_s < _RETURNS_WITHIN_S:
        # Another symptom's trial must wait, because it would restart the application.
        return _find_repeat(watch.suspicion, slowness, reports)
    failures = None if watch.rollback_risk else find_failing_tasks(reports, watch.release, for_trial=True)
    suspicions = filter(None, (failures, slowness))
    return next((suspicion for suspicion in suspicions if suspicion.symptom not in watch.tried_symptoms), None)


def _may_try_for_speed(rollback_risk: RollbackRisk | None, status: Status) -> bool:
    """While another machine keeps the new release, a trial runs no old workers.

    That is not enough if tasks are known to be new.  Their load may be what slows the pages.  The trial's machine
    takes no tasks, so it would seem cured, and the rollback would discard them.
    """
    if rollback_risk is RollbackRisk.UNKNOWN_TASKS:
        return sum(machine.known and bool(machine.release) for machine in status.app or ()) > 1
    return rollback_risk is None


def _find_repeat(earlier: Suspicion, slowness: Suspicion | None, reports: Sequence[TaskReport]) -> Suspicion | None:
    if earlier.symptom is Symptom.FAILED_TASKS:
        return replace(earlier, is_repeated=True) if have_failures_returned(earlier, reports) else None
    pages = tuple(page for page in earlier.pages if slowness and page in slowness.pages)
    return replace(earlier, pages=pages, is_repeated=True) if pages else None
