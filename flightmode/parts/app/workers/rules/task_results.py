"""Reads the result of `machine/count_tasks.py`.  Pure.

The application's log decides what is in it, so each field gets a bound.
"""

import json
from typing import Any, Final

from flightmode.model.app.task_counts import MOST_TASKS, TaskCounts, TaskReport
from flightmode.parts.app.workers.rules.layers import UNTRUSTED_JSON_FAULTS

_MAX_AGE_S: Final = 20.0
_MOST_RUNS: Final = 10**9


def parse_task_result(text: str, switched_wall_s: float, uptime_s: float) -> TaskReport | None:
    """Return the counts, if they are recent and belong to the switch at `switched_wall_s`."""
    try:
        result = json.loads(text)
        if result["switched_s"] != switched_wall_s or uptime_s - result["at_s"] >= _MAX_AGE_S:
            return None
        return TaskReport(float(result["counted_s"]), tuple(map(_parse_counts, result["tasks"][:MOST_TASKS])))
    except UNTRUSTED_JSON_FAULTS:
        return None


def _parse_counts(task: Any) -> TaskCounts:
    return TaskCounts(
        str(task["name"]).encode(errors="replace").decode()[:80],
        min(abs(int(task["succeeded"])), _MOST_RUNS),
        min(abs(int(task["failed"])), _MOST_RUNS),
        min(abs(int(task["failed_slices"])), _MOST_RUNS),
        min(_MOST_RUNS, abs(float(task["earlier_failed"]))),
        bool(task["worked_earlier"]),
        bool(task["has_worked"]),
        bool(task["fails_remotely"]),
    )
