"""Checks this machine's workers once, and signals those that have stalled, so that systemd starts them again.

`worker_processes.py` and `queue_survey.py` collect the evidence, and `rules/stalls.py` decides.  Each run, called a
*look*, also calls `queue_watch.py`, which finds the queues, their age, and the tasks that exhaust the memory.

A timer runs `daemon/stall_guard.py` every minute, as the application's user and in its sandbox.  That user has the
cache's password and may signal its own processes, so no new privilege is needed.  The proxy reads the report, and does
not trust it.
"""

import json
import os
import signal
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final, override
from urllib.parse import urlsplit

from flightmode.model.app import app_report
from flightmode.parts.app.workers.queue_survey import read_primary_info, survey_workers
from flightmode.parts.app.workers.queue_watch import QueueWatch, update_queues, update_workers
from flightmode.parts.app.workers.rules.stalls import Remedy, StallHistory, WorkerLook, decide_remedy, describe_stall
from flightmode.parts.app.workers.worker_processes import WorkerProgram, count_memory_kills, find_worker_programs
from flightmode.parts.cache.blocking_connection import BlockingCacheConnection, connect_blocking
from flightmode.path_exists import path_exists
from flightmode.pki.private_files import write_public
from flightmode.store import codec

WATCH_FILE: Final = "queues.json"
_ANSWER_S: Final = 10.0
_LOOK_S: Final = 35.0
"""The time for all commands of one look.  systemd ends the guard after 50 s, and it must act before that."""
_SIGNALS: Final = {Remedy.TERMINATE: signal.SIGTERM, Remedy.KILL: signal.SIGKILL}


@dataclass(frozen=True, slots=True)
class _ConnectionWithDeadline(BlockingCacheConnection):
    deadline_s: float

    @override
    def send_command(self, *words: str) -> Any:
        left_s = self.deadline_s - time.monotonic()
        if left_s <= 0:
            raise TimeoutError(f"the look has taken {_LOOK_S:g} s")
        self.link.settimeout(min(_ANSWER_S, left_s))
        return super().send_command(*words)


def guard_workers(cache_url: str, pids: Mapping[str, Collection[int]], directory: Path, now_s: float) -> list[str]:
    """Check each worker, and apply the remedy.  `now_s` is the uptime.  Returns lines for the log.  Raises OSError."""
    programs = {program.name: program for program in find_worker_programs(pids)}
    log: list[str] = []
    watch, looks = _look_at_workers(cache_url, read_watch(directory), pids, programs, now_s, log)
    write_public(directory / WATCH_FILE, codec.dump(watch).decode())
    stalls = {}
    for name in sorted({*programs, *(path.stem for path in directory.glob("*.history"))}):
        path = directory / f"{name}.history"
        history, remedy = decide_remedy(_read_history(path), looks.get(name), now_s)
        # Written before the signal, so that a crash here can't bypass the limit on restarts.
        write_public(path, codec.dump(history).decode())
        if stall := describe_stall(history, now_s):
            stalls[name] = stall
        # The survey may have taken seconds, in which a task may have begun.
        if remedy is Remedy.KILL and find_worker_programs({name: pids[name]}) != [programs[name]]:
            continue
        if remedy is not Remedy.NONE:
            log.append(f"the worker {name} is idle, but takes no tasks: sending {_SIGNALS[remedy].name}")
            with suppress(ProcessLookupError):
                os.kill(programs[name].pid, _SIGNALS[remedy])
    report = {"at_s": now_s, "workers": stalls, "queues": codec.to_data(watch.report)}
    write_public(directory / app_report.STALLS, json.dumps(report))
    return log


def read_watch(directory: Path) -> QueueWatch:
    """Return what the earlier looks have learned about the queues."""
    path = directory / WATCH_FILE
    watch = codec.load_if_readable(QueueWatch, path.read_bytes()) if path_exists(path) else None
    return watch or QueueWatch()


def _look_at_workers(
    cache_url: str,
    before: QueueWatch,
    names: Collection[str],
    programs: Mapping[str, WorkerProgram],
    now_s: float,
    log: list[str],
) -> tuple[QueueWatch, dict[str, WorkerLook]]:
    """If the cache fails midway, return what is known by then."""
    address = urlsplit(cache_url)
    watch = replace(before, memory_kills=count_memory_kills())
    looks: dict[str, WorkerLook] = {}
    deadline_s = time.monotonic() + _LOOK_S
    try:
        with connect_blocking(address.hostname or "", address.port or 0, within_s=_ANSWER_S) as unlimited:
            connection = _ConnectionWithDeadline(unlimited.link, unlimited.replies, deadline_s)
            connection.send_command("AUTH", address.password or "")
            read_primary_info(connection)
            watch = update_workers(connection, watch, names, programs, now_s)
            looks = survey_workers(connection, list(programs.values()), watch.layouts)
            watch = update_queues(connection, before, watch, now_s, log)
    except OSError as failure:
        log.append(f"the queues are not judged, because the cache does not serve: {failure}")
    return watch, looks


def _read_history(path: Path) -> StallHistory:
    history = codec.load_if_readable(StallHistory, path.read_bytes()) if path_exists(path) else None
    return history or StallHistory()
