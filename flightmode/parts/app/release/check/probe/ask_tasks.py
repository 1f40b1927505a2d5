"""Lists the Celery tasks that a release's workers know, and those of them that its code calls."""

from __future__ import annotations

import inspect
import re
from typing import Any
from zlib import crc32

from .loaded_process import LoadedProcess
from .project_files import list_files

_CALL = re.compile(
    r"(\w+)\.(?:(?:delay|apply_async)(?:_on_commit)?|si?|signature|subtask|(?:star)?map|chunks)\b"
    r"""|\b(?:send_task|signature)\(\s*["']([^"']+)"""
)
"""Finds a task's function, or its name."""


def ask_tasks(process: LoadedProcess) -> None:
    """Import the modules that a worker would.  That runs more of the project's code, so this question is the last."""
    apps = process.find_instances("celery.app.base", "Celery")
    apps = [app for app in apps if app.main != "default" and not app.conf.task_always_eager]
    if not apps or process.facts.load_error:
        return
    tasks = {}
    calls = _find_calls(process.given["PWD"])
    for app in apps:
        app.loader.import_default_modules()
        tasks.update({name: task for name, task in app.tasks.items() if not name.startswith("celery.")})
        calls.update(entry.get("task") for entry in (app.conf.beat_schedule or {}).values())
    process.facts.called_tasks = sorted(name for name, task in tasks.items() if name in calls or task.__name__ in calls)
    process.facts.tasks = sorted(tasks)
    process.facts.task_signatures = sorted(_hash_signature(name, task) for name, task in tasks.items())


def _hash_signature(name: str, task: Any) -> int:
    return crc32(" ".join((name, *inspect.signature(task.run).parameters)).encode())


def _find_calls(directory: str) -> set[str]:
    """The project's tests call tasks too, but never in production."""
    calls: set[str] = set()
    for path in list_files(directory):
        if path.endswith(".py") and not re.search(r"/(\.venv/|tests?[/_.])", path[len(directory) :]):
            with open(path, encoding="utf-8", errors="replace") as source:
                calls.update(function or name for function, name in _CALL.findall(source.read()))
    return calls
