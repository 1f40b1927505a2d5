"""A site's workers and their logs.  The program that counts the logged tasks is the real one."""

import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final

from flightmode.machine.count_tasks import TaskRun, count_tasks
from flightmode.model.app.task_counts import COUNTED_S, TaskReport
from flightmode.model.monitoring.status import StatusAppMachine
from flightmode.parts.app.workers.rules.task_results import parse_task_result
from simulator.releases.site import NEW, OLD

TASKS: Final = ("shop.send_mail", "shop.resize", "shop.export")
_WEIGHTS: Final = (6, 3, 1)
_COUNT_EVERY_S: Final = 4.0
_REPORT_DELAY_S: Final = 4.0

RunTask = Callable[[str, str, float], TaskRun]
"""Takes the task, the release and the time of its start."""


@dataclass(slots=True)
class _Machine:
    release: str = OLD
    switched_s: float = -1e6
    log: list[TaskRun] = field(default_factory=list)
    result: dict[str, Any] = field(default_factory=dict)
    reports: list[tuple[float, str, TaskReport | None]] = field(default_factory=lambda: [(-1e6, OLD, None)])

    def read_runs(self, since_s: float, until_s: float) -> list[TaskRun]:
        return [run for run in self.log if since_s <= run.wall_s < until_s]


class Workers:
    """While the machines differ, only those with the new release take tasks."""

    def __init__(self, machines: Sequence[str], random: Random, run_task: RunTask, *, logs_successes: bool) -> None:
        self._machines = {name: _Machine() for name in machines}
        self._random = random
        self._run_task = run_task
        self._logs_successes = logs_successes

    def switch(self, machine: str, release: str, now_s: float) -> None:
        self._machines[machine].release = release
        self._machines[machine].switched_s = now_s

    def run(self, began_s: float, now_s: float, per_s: float) -> None:
        """Run the tasks of that period, and then count them if that is due."""
        machines = list(self._machines.values())
        working = [machine for machine in machines if machine.release == NEW] or machines
        at_s = began_s
        while per_s and (at_s := at_s + self._random.expovariate(per_s)) < now_s:
            machine = self._random.choice(working)
            (name,) = self._random.choices(TASKS, _WEIGHTS)
            run = self._run_task(name, machine.release, at_s)
            if run.has_failed or self._logs_successes:
                machine.log.append(run)
        for machine in machines:
            if now_s - machine.reports[-1][0] >= _COUNT_EVERY_S:
                machine.reports = [*machine.reports[-2:], (now_s, machine.release, self._count(machine, now_s))]

    def _count(self, machine: _Machine, now_s: float) -> TaskReport | None:
        if now_s - machine.switched_s >= COUNTED_S:
            return None
        machine.result = count_tasks(machine.read_runs, machine.switched_s, now_s, machine.result)
        return parse_task_result(json.dumps({"at_s": now_s, **machine.result}), machine.switched_s, now_s)

    def describe(self, now_s: float) -> tuple[StatusAppMachine, ...]:
        """Return what has reached the nodes."""
        described = []
        for name, machine in self._machines.items():
            arrived = [report for report in machine.reports if now_s - report[0] >= _REPORT_DELAY_S]
            _, release, tasks = (arrived or machine.reports)[-1]
            described.append(StatusAppMachine(name, True, release, (), None, tasks))
        return tuple(described)
