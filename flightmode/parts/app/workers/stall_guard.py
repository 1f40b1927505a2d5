"""Checks this machine's workers once, and signals those that have stalled, so that systemd starts them again.

`worker_processes.py` and `queue_survey.py` collect the evidence, and `rules/stalls.py` decides.

A timer runs `daemon/stall_guard.py` every minute, as the application's user and in its sandbox.  That user has the
cache's password and may signal its own processes, so no new privilege is needed.  The proxy reads the report, and does
not trust it.
"""

import json
import os
import signal
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from flightmode.model.app import app_report
from flightmode.parts.app.workers.queue_survey import survey_workers
from flightmode.parts.app.workers.rules.stalls import Remedy, StallHistory, WorkerLook, decide_remedy, describe_stall
from flightmode.parts.app.workers.worker_processes import WorkerProgram, find_worker_programs
from flightmode.parts.cache.blocking_connection import connect_blocking
from flightmode.path_exists import path_exists
from flightmode.pki.private_files import write_public
from flightmode.store import codec

_ANSWER_S: Final = 10.0
_SIGNALS: Final = {Remedy.TERMINATE: signal.SIGTERM, Remedy.KILL: signal.SIGKILL}


def guard_workers(cache_url: str, pids: Mapping[str, Collection[int]], directory: Path, now_s: float) -> list[str]:
    """Check each worker, and apply the remedy.  `now_s` is the uptime.  Returns lines for the log.  Raises OSError."""
    programs = {program.name: program for program in find_worker_programs(pids)}
    log = []
    try:
        looks = _look_at_workers(cache_url, list(programs.values())) if programs else {}
    except OSError as failure:
        looks = {}
        log.append(f"the workers are not judged, because the cache does not serve: {failure}")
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
    write_public(directory / app_report.STALLS, json.dumps({"at_s": now_s, "workers": stalls}))
    return log


def _look_at_workers(cache_url: str, programs: list[WorkerProgram]) -> dict[str, WorkerLook]:
    address = urlsplit(cache_url)
    with connect_blocking(address.hostname or "", address.port or 0) as connection:
        connection.link.settimeout(_ANSWER_S)
        connection.send_command("AUTH", address.password or "")
        return survey_workers(connection, programs)


def _read_history(path: Path) -> StallHistory:
    history = codec.load_if_readable(StallHistory, path.read_bytes()) if path_exists(path) else None
    return history or StallHistory()
