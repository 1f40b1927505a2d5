"""Counts the tasks that this machine's workers have logged as succeeded or failed.

A machine keeps this file, and the system's Python runs it every few seconds after a switch.  So it imports only the
standard library.  Its result has the fields of `model/app/task_counts.py`, and what the next run must remember.

The log is the only place where both Celery and RQ, with their default settings and any broker, tell of each failure.
A task's arguments, result and exception never leave this program.
"""

import json
import re
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

_MINUTE_S = 60.0
_SLICE_S = 5.0
_EARLIER_MINUTES = 10
_WORKING_SLICES = 4
"""A replaced worker finishes its last tasks after the switch, but those end in fewer slices."""
_REMEMBERED_TASKS = 200
_NAME = r"([\w.:<>-]{1,80})"
_CELERY_TASK = rf"\bTask {_NAME}\[[^\]\s]+\]"
_FAILURES = (
    rf"{_CELERY_TASK} raised unexpected: ",
    rf"\bReceived unregistered task of type '{_NAME}'",
    rf": exception raised while executing \({_NAME}\)",
)
_SUCCESSES = (rf"{_CELERY_TASK} succeeded in ", rf"\bSuccessfully completed {_NAME}\(")
_OUTCOME = re.compile("|".join((*_FAILURES, *_SUCCESSES)), re.ASCII)
_CALL = re.compile(r"\w\(", re.ASCII)
"""Begins a job's arguments or an exception's, which a visitor may have written.  RQ logs them for each job."""
_REMOTE_FAULT = re.compile(
    r"\w*(?:Connect|Timeout|HTTP|SMTP|SSL|URLError|gaierror|RateLimit|Unavailable|ServerError|APIError)\w*\("
)
"""Matches the class of an exception that tells of another service.  Celery has it on the same line, but RQ does not."""


@dataclass(frozen=True)
class TaskRun:
    """One task that has ended."""

    name: str
    has_failed: bool
    wall_s: float
    is_remote: bool = False
    """Whether it has failed because another service has."""


ReadRuns = Callable[[float, float], list[TaskRun]]
"""Returns the runs between two Unix times."""


def parse_run(line: str, wall_s: float) -> TaskRun | None:
    """Return the run whose end this line of a worker's log tells, if it tells one."""
    outcome = _OUTCOME.search(line)
    if outcome is None or outcome.lastindex is None or _CALL.search(line, 0, outcome.start()):
        return None
    has_failed = outcome.lastindex <= len(_FAILURES)
    is_remote = has_failed and _REMOTE_FAULT.match(line, outcome.end()) is not None
    return TaskRun(outcome[outcome.lastindex], has_failed, wall_s, is_remote)


def read_journal(options: list[str], since_s: float, until_s: float) -> list[TaskRun]:
    """Return the runs in the part of the journal that these options of journalctl choose.  Raises OSError."""
    command = ["journalctl", "--quiet", "--all", "--output=json", "--output-fields=MESSAGE", *options]
    command += [f"--since=@{since_s:.6f}", f"--until=@{until_s:.6f}", f"--grep={_OUTCOME.pattern}"]
    runs = []
    # Its status is 1 without a match too.  Other failures reach this unit's log through stderr.
    with subprocess.Popen(command, stdout=subprocess.PIPE) as journal:
        for entry in map(json.loads, journal.stdout or ()):
            message = entry.get("MESSAGE") or ""
            # journalctl gives a message with colours as a list of bytes.
            line = message if isinstance(message, str) else bytes(message).decode(errors="replace")
            if run := parse_run(line, int(entry["__REALTIME_TIMESTAMP"]) / 1e6):
                runs.append(run)
    return runs


def _group_by_name(runs: Iterable[TaskRun]) -> dict[str, list[TaskRun]]:
    by_name = defaultdict(list)
    for run in runs:
        by_name[run.name].append(run)
    return by_name


def _summarize_earlier(read_runs: ReadRuns, switched_s: float) -> dict[str, tuple[float, bool]]:
    """Return each task's failures per minute before the switch, and whether it has succeeded then."""
    earlier = {}
    for name, runs in _group_by_name(read_runs(switched_s - _EARLIER_MINUTES * _MINUTE_S, switched_s)).items():
        failures = [run for run in runs if run.has_failed]
        latest = sum(run.wall_s > switched_s - _MINUTE_S for run in failures)
        earlier[name] = (max(latest, len(failures) / _EARLIER_MINUTES), len(failures) < len(runs))
    return dict(sorted(earlier.items(), key=lambda item: item[1], reverse=True)[:_REMEMBERED_TASKS])


def _mark_slices(runs: Iterable[TaskRun], wall_s: float) -> int:
    return sum({1 << int(max(0.0, wall_s - run.wall_s) // _SLICE_S) for run in runs})


def count_tasks(read_runs: ReadRuns, switched_s: float, wall_s: float, last_result: dict[str, Any]) -> dict[str, Any]:
    """Return the result for the last minute.  `last_result` is that of the previous call, or empty."""
    if last_result.get("switched_s") != switched_s:
        last_result = {"earlier": _summarize_earlier(read_runs, switched_s), "working": []}
    earlier = last_result["earlier"]
    working = list(last_result["working"])
    since_s = min(wall_s, max(switched_s, wall_s - _MINUTE_S))
    tasks = []
    for name, runs in _group_by_name(read_runs(since_s, wall_s)).items():
        failures = [run for run in runs if run.has_failed]
        successes = [run for run in runs if not run.has_failed]
        is_steady = _mark_slices(successes, wall_s).bit_count() >= _WORKING_SLICES
        if is_steady and len(successes) > 4 * len(failures) and name not in working:
            working.append(name)
        earlier_failed, worked_earlier = earlier.get(name, (0.0, False))
        counts = {"succeeded": len(successes), "failed": len(failures), "failed_slices": _mark_slices(failures, wall_s)}
        history = {"earlier_failed": earlier_failed, "worked_earlier": worked_earlier, "has_worked": name in working}
        fails_remotely = 2 * sum(run.is_remote for run in failures) > len(failures)
        tasks.append({"name": name, **counts, **history, "fails_remotely": fails_remotely})
    tasks.sort(key=lambda task: (task["failed"], task["succeeded"]), reverse=True)
    memory = {"switched_s": switched_s, "earlier": earlier, "working": working[:_REMEMBERED_TASKS]}
    return {"counted_s": round(wall_s - since_s, 1), "tasks": tasks[: _REMEMBERED_TASKS // 4], **memory}


def main() -> None:
    """The arguments are the link to the current release, the result's file, and options for journalctl."""
    link, path = map(Path, sys.argv[1:3])
    switched_s = link.lstat().st_mtime
    last_result = json.loads(path.read_text()) if path.exists() else {}
    result = count_tasks(partial(read_journal, sys.argv[3:]), switched_s, time.time(), last_result)
    draft = path.with_suffix(".draft")
    draft.write_text(json.dumps({"at_s": time.clock_gettime(time.CLOCK_BOOTTIME), **result}))
    draft.replace(path)


if __name__ == "__main__":
    main()
