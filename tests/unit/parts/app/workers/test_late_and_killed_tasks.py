"""A queue rings only if it can't catch up, and a task is set aside only after it was killed twice."""

import json
import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from flightmode.model.app import app_report
from flightmode.model.app.app_report import KilledTaskState
from flightmode.parts.app.workers.queue_watch import is_question_due
from flightmode.parts.app.workers.rules.backlogs import Backlog, QueueLook, extend_backlog
from flightmode.parts.app.workers.rules.memory_kills import (
    MOST_ASIDE,
    MOST_PER_LOOK,
    CeleryTask,
    KillHistory,
    ReturnedTask,
    TaskMoves,
    decide_moves,
)
from flightmode.parts.app.workers.worker_processes import read_loss_counter
from tests.unit.health.workers_setup import HOLDER, build_status
from tests.unit.parts.app.workers.application_setup import FakeRoot

BIG = CeleryTask("big", "1", "shop.export")
INNOCENT = CeleryTask("innocent", "2", "shop.mail")


def find_first_alarm(arrive: Callable[[int], int], take: Callable[[int], int], *, is_due: bool = True) -> int | None:
    """Run a queue for ten hours, and return the minute of its first alarm."""
    backlog: Backlog | None = None
    waiting: list[int] = []
    for minute in range(600):
        del waiting[: take(minute)]
        survivors = len(waiting)
        waiting += [minute] * arrive(minute)
        look = QueueLook(len(waiting), str(minute), survivors, is_due)
        backlog = extend_backlog(backlog, look, 60.0 * minute) if waiting else None
        if backlog is not None:
            assert backlog.age_s == 60 * (minute - waiting[0])
            if backlog.is_behind:
                return minute
    return None


@pytest.mark.parametrize(
    ("arrive", "take", "alarm_minute"),
    [
        pytest.param(lambda minute: 50 if minute else 100_000, lambda _: 400, None, id="a nightly batch"),
        pytest.param(lambda minute: 2500 * (minute < 40), lambda _: 600, None, id="a batch that is queued slowly"),
        pytest.param(lambda minute: 100_000 * (minute in (0, 90)), lambda _: 600, None, id="a second batch"),
        pytest.param(lambda minute: 3 * (not minute), lambda minute: minute % 90 == 0, None, id="three long reports"),
        pytest.param(lambda minute: 100 if minute else 500, lambda _: 100, None, id="a steady wait of five minutes"),
        pytest.param(lambda minute: 100_000 * (not minute), lambda _: 60, 10, id="a batch that takes a day"),
        pytest.param(lambda _: 600, lambda _: 10, 10, id="far too slow"),
        pytest.param(lambda _: 200, lambda _: 100, 119, id="half as fast as needed"),
        pytest.param(lambda _: 1, lambda _: 0, 60, id="a task hangs"),
        pytest.param(lambda minute: not minute, lambda _: 0, 360, id="one task waits for ever"),
    ],
)
def test_when_a_queue_rings(arrive: Callable[[int], int], take: Callable[[int], int], alarm_minute: int | None) -> None:
    assert find_first_alarm(arrive, take) == alarm_minute


def test_tasks_that_are_not_due_do_not_ring() -> None:
    assert find_first_alarm(lambda _: 1, lambda _: 0, is_due=False) is None


def run_looks(*looks: list[ReturnedTask], every_s: float = 60) -> list[TaskMoves]:
    history = KillHistory()
    moves = []
    for number, returned in enumerate(looks):
        history, move = decide_moves(history, returned, [], number * every_s)
        moves.append(move)
    return moves


@pytest.mark.parametrize(
    ("takings", "is_set_aside"),
    [(["1", "2"], True), (["", ""], True), (["1", ""], True), (["1", "1", "1"], False), (["", "1", "1"], False)],
)
def test_only_a_second_return_sets_a_task_aside(takings: list[str], *, is_set_aside: bool) -> None:
    moves = run_looks(*([ReturnedTask(BIG, taken_at)] for taken_at in takings))
    assert [move.set_aside for move in moves if move.set_aside] == [(BIG,)] * is_set_aside


def test_an_old_return_is_forgotten() -> None:
    assert not run_looks([ReturnedTask(BIG)], [ReturnedTask(BIG)], every_s=86400)[-1].set_aside


def test_tasks_that_die_together_are_put_back_one_at_a_time() -> None:
    together = [ReturnedTask(BIG), ReturnedTask(INNOCENT)]
    assert run_looks(together, together)[-1] == TaskMoves((BIG, INNOCENT), is_alone=False)
    kept = (CeleryTask("kept", "3", "shop.video"), KilledTaskState.STAYS_ASIDE)
    aside = [kept, (BIG, KilledTaskState.ASIDE), (INNOCENT, KilledTaskState.ASIDE)]
    history = KillHistory()
    put_back = {}
    for minute in range(60):
        history, moves = decide_moves(history, [], aside, 60.0 * minute)
        if moves.put_back:
            put_back[minute] = aside.pop(1)[0]
    assert put_back == {5: BIG, 11: INNOCENT}


def test_a_task_is_not_blamed_alone_if_another_dies_with_it_for_the_first_time() -> None:
    moves = run_looks([ReturnedTask(INNOCENT)], [ReturnedTask(INNOCENT), ReturnedTask(BIG)])
    assert moves[-1] == TaskMoves((INNOCENT,), is_alone=False)


def test_the_number_of_moves_is_limited() -> None:
    many = [ReturnedTask(CeleryTask(str(number), "", "")) for number in range(50)]
    assert len(run_looks(many, many)[-1].set_aside) == MOST_PER_LOOK
    history, _ = decide_moves(KillHistory(), many, [], 0)
    assert not decide_moves(history, many, [(BIG, KilledTaskState.STAYS_ASIDE)] * MOST_ASIDE, 60)[1].set_aside


@pytest.mark.parametrize(
    ("queues", "expected"),
    [
        (
            {"late": [{"queue": "mail", "age_s": 660.0, "length": 900}]},
            ["alarm FM897 the queue mail falls behind: it has 900 tasks, and the oldest has waited 11 min"],
        ),
        (
            {"killed": [{"queue": "mail", "name": "shop.export", "id": "7", "state": "failed"}]},
            [
                "alarm FM898 the task shop.export (7) of the queue mail was killed when memory ran out: "
                "RQ keeps it among its failed jobs"
            ],
        ),
        ({"late": [{"queue": "mail", "age_s": float("nan"), "length": 1}]}, []),
        ({"late": 7}, []),
        (None, []),
    ],
)
def test_the_report_on_queues_reaches_the_status(tmp_path: Path, queues: object, expected: list[str]) -> None:
    machine = FakeRoot(tmp_path)
    text = json.dumps({"at_s": machine.watcher.read_uptime_s(), "workers": {}, "queues": queues})
    machine.write(f"/run/{app_report.STALL_RUNTIME}/{app_report.STALLS}", text)
    findings = build_status(HOLDER, machine.watcher.read_report()).findings
    new = (finding for finding in findings if finding.code in ("FM897", "FM898"))
    assert [f"{finding.level} {finding.code} {finding.what}" for finding in new] == expected


def test_a_child_that_only_exits_is_no_loss_where_the_cgroup_counts_kills(tmp_path: Path) -> None:
    machine = FakeRoot(tmp_path)
    pid = os.getpid()
    machine.write(f"/proc/{pid}/cgroup", "0::/app.slice/mail.service\n")

    def is_changed_by_an_exit() -> bool:
        before = read_loss_counter(pid, tmp_path)
        subprocess.run(["/bin/true"], check=True)
        return read_loss_counter(pid, tmp_path) != before

    assert is_changed_by_an_exit()
    machine.write("/sys/fs/cgroup/app.slice/mail.service/memory.events", "oom 5\noom_kill 2\noom_group_kill 0\n")
    assert not is_changed_by_an_exit()
    assert read_loss_counter(pid, tmp_path) == 2


def test_a_silent_celery_is_asked_ever_less_often() -> None:
    assert [look for look in range(1, 200) if is_question_due(look)] == [1, 2, 3, 4, 8, 16, 32, 64, 128]
