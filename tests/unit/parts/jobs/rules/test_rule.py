"""Which run may start, which were missed, and which is reported."""

from dataclasses import replace

from flightmode.model.jobs import KEPT_RUNS, SILENT_S, History, Job, Run, Start, State
from flightmode.parts.jobs.rules.rule import is_held, missed, silent, to_start, trouble

H = 3600
JOB = Job("a", "0 * * * *", "true", late_s=600)


def ran(hour: int, state: State = State.SUCCEEDED, attempt: int = 1) -> Run:
    return Run(hour * H, attempt, state, "ams", hour * H, hour * H + 10)


def history(*runs: Run, since_s: float = H + 1) -> History:
    return History(JOB.timetable, since_s, (), runs)


def test_a_run_is_open_from_its_due_time_until_it_is_too_late() -> None:
    assert to_start(JOB, history(), 2 * H - 0.1) is None
    assert to_start(JOB, history(), 2 * H) == Start("a", 2 * H, 1, 2 * H + 600, 2 * H + 600)
    assert [*missed(JOB, history(), 2 * H + 599)] == []
    assert to_start(JOB, history(), 2 * H + 600) is None
    assert [*missed(JOB, history(), 2 * H + 600)] == [2 * H]


def test_a_new_job_or_timetable_does_not_run_for_the_past() -> None:
    assert to_start(JOB, history(), H + 5) is None
    assert [*missed(JOB, history(ran(1), since_s=9 * H + 1), 9.9 * H)] == []
    assert to_start(replace(JOB, time_zone="Asia/Tokyo"), history(), 2 * H) is None


def test_only_the_newest_due_time_is_open() -> None:
    patient = replace(JOB, late_s=9 * H)
    assert to_start(patient, history(), 5.5 * H) == Start("a", 5 * H, 1, 6 * H, 14 * H)
    assert [*missed(patient, history(), 3 * H)] == [2 * H]


def test_nothing_starts_beside_a_run_or_again_when_the_clock_goes_back() -> None:
    assert to_start(JOB, history(ran(2, State.RUNNING)), 3 * H) is None
    assert to_start(JOB, history(ran(3)), 2 * H) is None


def test_a_run_that_was_cut_off_is_repeated_twice_if_allowed_and_not_too_late() -> None:
    safe, cut = replace(JOB, repeat_if_cut_off=True), history(ran(2, State.CUT_OFF, 2))
    assert to_start(JOB, cut, 2 * H + 20) is None
    assert to_start(safe, cut, 2 * H + 20) == Start("a", 2 * H, 3, 2 * H + 610, 2 * H + 610)
    assert to_start(safe, cut, 2 * H + 610) is None
    assert to_start(safe, history(ran(2, State.CUT_OFF, 3)), 2 * H + 20) is None


def test_only_a_long_silence_counts_as_cut_off() -> None:
    both = history(ran(1), ran(2, State.RUNNING))
    assert silent(both, 2 * H + 10 + SILENT_S) == []
    assert silent(both, 2 * H + 11 + SILENT_S) == [both.runs[1]]


def test_a_gap_is_missed_once_and_pruned_runs_are_no_gap() -> None:
    assert [*missed(JOB, history(ran(2), ran(6)), 6.5 * H)] == [3 * H]
    assert [*missed(JOB, history(ran(2), ran(3, State.MISSED)), 99 * H)] == []
    assert [*missed(JOB, history(*map(ran, range(9, 9 + KEPT_RUNS))), (9 + KEPT_RUNS) * H)] == []


def test_a_bad_run_is_reported_until_a_good_one_and_for_ten_minutes() -> None:
    bad = ran(2, State.FAILED)
    assert trouble(history(bad, ran(3, State.RUNNING)), 99 * H) == bad
    assert trouble(history(bad, ran(2, attempt=2)), 2 * H + 609) == bad
    assert trouble(history(bad, ran(2, attempt=2)), 2 * H + 610) is None


def test_a_job_is_held_only_if_a_clock_that_was_far_ahead_makes_it_skip_a_due_time() -> None:
    assert is_held(JOB, history(since_s=9 * H), 2 * H)
    assert not is_held(JOB, history(since_s=2.5 * H), 2 * H)
    assert not is_held(JOB, history(ran(3)), 3 * H - 5)
