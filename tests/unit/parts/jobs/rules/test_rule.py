"""Which run may start, which were missed, and which is reported."""

from dataclasses import replace

from flightmode.model.app.jobs import KEPT_RUNS, SILENT_S, DueJobRun, JobHistory, JobRun, JobRunState, ScheduledJob
from flightmode.parts.jobs.rules.scheduling import (
    find_latest_bad_run,
    find_run_to_start,
    is_delayed_by_clock,
    list_expired_runs,
    list_missed_times,
)

H = 3600
JOB = ScheduledJob("a", "0 * * * *", "true", late_s=600)


def ran(hour: int, state: JobRunState = JobRunState.SUCCEEDED, attempt: int = 1) -> JobRun:
    return JobRun(hour * H, attempt, state, "ams", hour * H, hour * H + 10)


def history(*runs: JobRun, since_s: float = H + 1) -> JobHistory:
    return JobHistory(JOB.timetable, since_s, (), runs)


def test_a_run_is_open_from_its_due_time_until_it_is_too_late() -> None:
    assert find_run_to_start(JOB, history(), 2 * H - 0.1) is None
    assert find_run_to_start(JOB, history(), 2 * H) == DueJobRun("a", 2 * H, 1, 2 * H + 600, 2 * H + 600)
    assert [*list_missed_times(JOB, history(), 2 * H + 599)] == []
    assert find_run_to_start(JOB, history(), 2 * H + 600) is None
    assert [*list_missed_times(JOB, history(), 2 * H + 600)] == [2 * H]


def test_a_new_job_or_timetable_does_not_run_for_the_past() -> None:
    assert find_run_to_start(JOB, history(), H + 5) is None
    assert [*list_missed_times(JOB, history(ran(1), since_s=9 * H + 1), 9.9 * H)] == []
    assert find_run_to_start(replace(JOB, time_zone="Asia/Tokyo"), history(), 2 * H) is None


def test_only_the_newest_due_time_is_open() -> None:
    patient = replace(JOB, late_s=9 * H)
    assert find_run_to_start(patient, history(), 5.5 * H) == DueJobRun("a", 5 * H, 1, 6 * H, 14 * H)
    assert [*list_missed_times(patient, history(), 3 * H)] == [2 * H]


def test_nothing_starts_beside_a_run_or_again_when_the_clock_goes_back() -> None:
    assert find_run_to_start(JOB, history(ran(2, JobRunState.RUNNING)), 3 * H) is None
    assert find_run_to_start(JOB, history(ran(3)), 2 * H) is None


def test_a_run_that_was_cut_off_is_repeated_twice_if_allowed_and_not_too_late() -> None:
    safe, cut = replace(JOB, repeat_if_cut_off=True), history(ran(2, JobRunState.CUT_OFF, 2))
    assert find_run_to_start(JOB, cut, 2 * H + 20) is None
    assert find_run_to_start(safe, cut, 2 * H + 20) == DueJobRun("a", 2 * H, 3, 2 * H + 610, 2 * H + 610)
    assert find_run_to_start(safe, cut, 2 * H + 610) is None
    assert find_run_to_start(safe, history(ran(2, JobRunState.CUT_OFF, 3)), 2 * H + 20) is None


def test_only_a_long_silence_counts_as_cut_off() -> None:
    both = history(ran(1), ran(2, JobRunState.RUNNING))
    assert list_expired_runs(both, 2 * H + 10 + SILENT_S) == []
    assert list_expired_runs(both, 2 * H + 11 + SILENT_S) == [both.runs[1]]


def test_a_gap_is_missed_once_and_pruned_runs_are_no_gap() -> None:
    assert [*list_missed_times(JOB, history(ran(2), ran(6)), 6.5 * H)] == [3 * H]
    assert [*list_missed_times(JOB, history(ran(2), ran(3, JobRunState.MISSED)), 99 * H)] == []
    assert [*list_missed_times(JOB, history(*map(ran, range(9, 9 + KEPT_RUNS))), (9 + KEPT_RUNS) * H)] == []


def test_a_bad_run_is_reported_until_a_good_one_and_for_ten_minutes() -> None:
    bad = ran(2, JobRunState.FAILED)
    assert find_latest_bad_run(history(bad, ran(3, JobRunState.RUNNING)), 99 * H) == bad
    assert find_latest_bad_run(history(bad, ran(2, attempt=2)), 2 * H + 609) == bad
    assert find_latest_bad_run(history(bad, ran(2, attempt=2)), 2 * H + 610) is None


def test_a_job_is_held_only_if_a_clock_that_was_far_ahead_makes_it_skip_a_due_time() -> None:
    assert is_delayed_by_clock(JOB, history(since_s=9 * H), 2 * H)
    assert not is_delayed_by_clock(JOB, history(since_s=2.5 * H), 2 * H)
    assert not is_delayed_by_clock(JOB, history(ran(3)), 3 * H - 5)
