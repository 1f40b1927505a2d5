"""Compares the failures of each task with those before the deploy, and with those of the previous release.  Pure.

Celery logs no successes by default, so a share of failures is often unknown.  The rules therefore compare failures
per minute, and take successes as further evidence where there are any.

A trial restarts all machines twice, and lets the previous release's workers take the queued tasks.  So
tasks get no trial if they have already run well with the new release, or if their exceptions tell of another service.
A third party is then the likelier cause.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.model.app.release_watch import Suspicion, Symptom, TrialVerdict
from flightmode.model.app.task_counts import MOST_TASKS, TaskCounts, TaskReport
from flightmode.model.text.plural import format_count
from flightmode.model.text.printable import escape_unprintable
from flightmode.parts.app.deploy.rules.page_comparison import ENOUGH_ERRORS
from flightmode.parts.app.deploy.rules.release_comparison import weigh_improvement

_CLEAR_GROWTH: Final = 4
_ENOUGH_FAILURES: Final = 5
"""For tasks that were seen to succeed before the deploy.  Others need `ENOUGH_ERRORS`."""
_LASTING_SLICES: Final = 4
_RECENT_SLICES: Final = 0b111
_FEW_RUNS: Final = 3
_ENOUGH_SPARED: Final = 4
_REPORT_DELAY_S: Final = 10.0
"""A line of the log takes about this long to reach the nodes."""
_LONGEST_TRIAL_S: Final = 60.0
_BLIND_TRIAL_S: Final = 45.0
"""The last trial takes this long if it sees no success.  The release is gone meanwhile, so waiting costs nothing."""
_MOST_RUNS: Final = 2**32


@dataclass(frozen=True, slots=True)
class _TaskSum:
    """Some tasks on some machines."""

    succeeded: int
    failed: int
    failed_slices: int
    earlier_failed: float


def _is_plausible(task: TaskCounts) -> bool:
    """Whether the numbers are in range.  A machine may lie, and that must not break the arithmetic."""
    numbers = (task.succeeded, task.failed, task.failed_slices, task.earlier_failed)
    return all(0 <= number < _MOST_RUNS for number in numbers) and len(task.name) <= 80


def _list_counts(reports: Iterable[TaskReport], names: Collection[str] | None = None) -> list[TaskCounts]:
    tasks = (task for report in reports for task in report.tasks[:MOST_TASKS])
    return [task for task in tasks if _is_plausible(task) and (names is None or task.name in names)]


def _add_up(tasks: Sequence[TaskCounts]) -> _TaskSum:
    slices = 0
    for task in tasks:
        slices |= task.failed_slices
    succeeded = sum(task.succeeded for task in tasks)
    return _TaskSum(succeeded, sum(task.failed for task in tasks), slices, sum(task.earlier_failed for task in tasks))


def _describe_names(names: Sequence[str]) -> str:
    more = f" and {format_count(len(names) - 1, 'other task')}" if len(names) > 1 else ""
    return f"the task {escape_unprintable(names[0])}{more}"


def _describe_runs(runs: _TaskSum) -> str:
    of_all = f" in {format_count(runs.failed + runs.succeeded, 'run')}" if runs.succeeded else ""
    return f"failed {format_count(runs.failed, 'time')}{of_all}"


def _list_suspect_tasks(reports: Sequence[TaskReport]) -> list[str]:
    """Return the tasks that mostly fail, and far more often than before the switch.  The worst comes first."""
    by_name = defaultdict(list)
    for task in _list_counts(reports):
        by_name[task.name].append(task)
    failures = {}
    for name, tasks in by_name.items():
        runs = _add_up(tasks)
        # If it works on one machine, their common release isn't the cause.
        works_somewhere = any(task.succeeded >= max(_FEW_RUNS, _CLEAR_GROWTH * task.failed) for task in tasks)
        if runs.failed > max(runs.succeeded, _CLEAR_GROWTH * runs.earlier_failed) and not works_somewhere:
            failures[name] = runs.failed
    return sorted(failures, key=lambda name: -failures[name])[:MOST_TASKS]


def find_failing_tasks(reports: Sequence[TaskReport], release: str, *, for_trial: bool) -> Suspicion | None:
    """Return the tasks that clearly fail since the deploy.  `reports` are from the machines with that release."""
    excused = {task.name for task in _list_counts(reports) if task.has_worked or task.fails_remotely}
    names = [name for name in _list_suspect_tasks(reports) if not (for_trial and name in excused)]
    tasks = _list_counts(reports, names)
    runs = _add_up(tasks)
    enough = _ENOUGH_FAILURES if any(task.worked_earlier for task in tasks) else ENOUGH_ERRORS
    if runs.failed < enough + _CLEAR_GROWTH * runs.earlier_failed:
        return None
    if runs.failed_slices.bit_count() < _LASTING_SLICES or not runs.failed_slices & _RECENT_SLICES:
        return None
    counted_s = min(60.0, max(1.0, *(report.counted_s for report in reports)))
    text = f"{_describe_names(names)} {_describe_runs(runs)} within a minute, far more than before the deploy of"
    per_minute = round(runs.failed * 60 / counted_s, 1)
    return Suspicion(Symptom.FAILED_TASKS, f"{text} {release}", tasks=tuple(names), failures_per_minute=per_minute)


def have_failures_returned(suspicion: Suspicion, reports: Sequence[TaskReport]) -> bool:
    """Whether those tasks fail again, since the machines have returned to the new release."""
    runs = _add_up(_list_counts(reports, suspicion.tasks))
    is_enough = runs.failed >= max(_FEW_RUNS, suspicion.failures_per_minute / 6)
    return is_enough and runs.failed > runs.succeeded and runs.failed_slices.bit_count() > 1


def judge_tasks(
    suspicion: Suspicion, reports: Mapping[str, TaskReport | None], elapsed_s: float
) -> TrialVerdict | None:
    """Return whether the tasks do better since all machines have the previous release, or None if it is too early.

    `reports` has None for a machine that has yet to report about that release.
    """
    known = [report for report in reports.values() if report is not None]
    runs = _add_up(_list_counts(known, suspicion.tasks))
    rate = f"{format_count(suspicion.failures_per_minute, 'time')} a minute"
    figures = f"with the previous release, {_describe_names(suspicion.tasks)} {_describe_runs(runs)}"
    figures += f" in {elapsed_s:.0f} s, against {rate} with the new one"
    expected = suspicion.failures_per_minute * min(60.0, elapsed_s - _REPORT_DELAY_S) / 60
    has_succeeded = runs.succeeded >= _FEW_RUNS
    is_patient = has_succeeded or not suspicion.is_repeated or elapsed_s >= _BLIND_TRIAL_S
    is_enough = elapsed_s > _REPORT_DELAY_S and (has_succeeded or expected >= _ENOUGH_SPARED)
    if len(known) == len(reports) and is_enough and is_patient and runs.failed <= max(runs.succeeded, expected) / 5:
        return weigh_improvement(suspicion, figures)
    # A replaced worker's last tasks fail just after the switch, in one or two slices.
    # The counted failures may come from the whole time, so they are compared with the most that it could bring.
    most_expected = suspicion.failures_per_minute * min(60.0, elapsed_s) / 60
    if runs.failed > max(runs.succeeded, most_expected / 2) and runs.failed_slices.bit_count() >= _LASTING_SLICES:
        return TrialVerdict(False, f"the previous release fails too: {figures}")
    return None if elapsed_s < _LONGEST_TRIAL_S else TrialVerdict(False, f"it did not clearly help: {figures}")
