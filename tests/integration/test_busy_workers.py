"""The stall guard kills no real Celery that runs a task."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from flightmode.parts.app.workers import stall_guard
from flightmode.parts.app.workers.queue_survey import survey_workers
from flightmode.parts.app.workers.rules.stalls import StallHistory, WorkerLook, WorkerRestart
from flightmode.parts.app.workers.worker_processes import find_worker_programs
from flightmode.store import codec
from tests.integration.stalled_workers_setup import CELERY, Machine, run_machine
from tests.wait import WAIT_S, until_blocking

pytestmark = [pytest.mark.integration, pytest.mark.slow]


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    with run_machine(tmp_path) as running:
        yield running


def wait_for_idle_children(machine: Machine, count: int) -> None:
    def count_idle() -> list[int]:
        return [program.idle_children for program in find_worker_programs(machine.list_pids())]

    until_blocking(count_idle, "the pool waits for tasks", equals=[count])


def test_one_task_saves_a_worker_from_sigkill_even_if_it_begins_during_the_look(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    def survey_and_begin_task(*arguments: Any) -> dict[str, WorkerLook]:
        looks = survey_workers(*arguments)
        assert looks["mail"].is_pool_idle
        machine.run_code("send('long')")
        machine.wait_for("long.begun")
        return looks

    machine.start_worker("celery -A shop worker -c 2 --without-mingle")
    wait_for_idle_children(machine, 2)
    ignored_sigterm = WorkerRestart(0.0, machine.survey().process, ("task celery",), 1)
    (machine.home / "mail.history").write_bytes(codec.dump(StallHistory(restart=ignored_sigterm)))
    with monkeypatch.context() as patch:
        patch.setattr(stall_guard, "survey_workers", survey_and_begin_task)
        assert machine.look() == []
    assert machine.look() == []

    (machine.home / "release").touch()
    machine.wait_for("long.done")
    until_blocking(machine.look, "the idle worker is killed")
    assert machine.worker.wait(WAIT_S) == -signal.SIGKILL


def test_a_task_that_reads_a_fifo_of_the_main_process_is_not_idle(machine: Machine) -> None:
    def is_task_reading() -> bool:
        return [program.busy_children for program in find_worker_programs(machine.list_pids())] == [0]

    os.mkfifo(machine.home / "commands")
    machine.stack.callback(os.close, os.open(machine.home / "commands", os.O_RDWR))
    machine.variables["INHERITS_FIFO"] = "1"
    machine.start_worker(f"{CELERY} --without-mingle")
    machine.run_code("send('inherited')")
    machine.wait_for("inherited.begun")
    until_blocking(is_task_reading, "the task reads the FIFO")
    assert not machine.survey().is_pool_idle
