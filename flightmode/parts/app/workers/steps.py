"""Shell commands that restart, pause and resume production's workers without killing a task.  Pure."""

import json
from dataclasses import asdict, dataclass
from shlex import join
from typing import Final

from flightmode.config import Config
from flightmode.model.app import app_paths, app_report
from flightmode.parts.app.machines.provision.units import WORKER_STOP_S, WORKERS_NEED
from flightmode.parts.app.machines.steps import LockedStep
from flightmode.parts.app.machines.unit_scripts import LIST_WORKERS, STILL_FINISHING, WORKERS_RUNTIME_DIR
from flightmode.parts.app.workers import replace_workers
from flightmode.parts.app.workers import steps as worker_commands
from flightmode.remote.system_python import module_source_argv

_SETTINGS: Final = replace_workers.WorkerSettings(
    runtime_dir=WORKERS_RUNTIME_DIR,
    temporary_dir=app_paths.PRODUCTION.temporary_dir,
    slice=app_paths.PRODUCTION.slice,
    scope_prefix=app_report.FINISHING,
    paused_suffix=app_report.PAUSED,
    rebooting_suffix=app_report.REBOOTING,
    finish_s=app_report.FINISH_S,
    stop_s=WORKER_STOP_S,
    needed_units=list(WORKERS_NEED),
)


def _render_call(action: str) -> str:
    return join([*module_source_argv(replace_workers), json.dumps(asdict(_SETTINGS)), action])


def _render_call_for_all(action: str) -> str:
    """A worker that flightmode.toml does not name counts too, or it would keep its old code."""
    return f'units=$({LIST_WORKERS})\n[ -z "$units" ] || {_render_call(action)} $units'


def restart_worker(unit: str) -> str:
    """Return a command that restarts one worker."""
    return f"{_render_call('restart')} {unit}"


def retire_worker(unit: str, remove: str) -> str:
    """Return a command that lets a worker finish its tasks beside its unit, and then runs `remove`.

    `unit` is a word for the shell.
    """
    mark = f'{WORKERS_RUNTIME_DIR}/"$(basename {unit} .service)"{app_report.PAUSED}'
    return f"{_render_call('pause')} {unit}; {remove}; rm -f {mark}"


RESTART_WORKERS: Final = _render_call_for_all("restart")
PAUSE_WORKERS: Final = _render_call_for_all("pause")
RESUME_WORKERS: Final = f"rm -f {WORKERS_RUNTIME_DIR}/*{app_report.PAUSED}"
FINISH_TASKS: Final = _render_call_for_all("finish")
"""Waits until no worker has a task.  The workers stay paused for the reboot."""

LIST_STILL_FINISHING: Final = f"""for each in {WORKERS_RUNTIME_DIR}/*/intended; do
    [ ! -e "$each" ] || echo "{STILL_FINISHING}$(basename "$(dirname "$each")")"
done"""
"""Prints a line for each worker that was asked to exit, and still occupies its unit."""


@dataclass(frozen=True, slots=True)
class PauseWorkers(LockedStep):
    def render_change(self, config: Config) -> str:
        return worker_commands.PAUSE_WORKERS


@dataclass(frozen=True, slots=True)
class ResumeWorkers(LockedStep):
    def render_change(self, config: Config) -> str:
        return worker_commands.RESUME_WORKERS
