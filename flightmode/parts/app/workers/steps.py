"""The steps and shell commands that restart, pause and resume production's workers without killing a task.  Pure.

All but `RESUME_WORKERS` and `LIST_STILL_FINISHING` run `replace_workers.main` on the machine, as root.
"""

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
    """Return `python3 -I -c SOURCE SETTINGS ACTION`, where SOURCE is all of replace_workers.py.  Append the units."""
    return join([*module_source_argv(replace_workers), json.dumps(asdict(_SETTINGS)), action])


def _render_call_for_all(action: str) -> str:
    """Include a worker that flightmode.toml no longer names, or it would keep running its old code."""
    return f'units=$({LIST_WORKERS})\n[ -z "$units" ] || {_render_call(action)} $units'


PAUSE_WORKERS: Final = _render_call_for_all("pause")
"""Runs `replace_workers.pause_workers`."""
STOP_TASKS: Final = _render_call_for_all("stop")
"""Runs `replace_workers.stop_tasks`."""
RESTART_WORKERS: Final = _render_call_for_all("restart")
"""Runs `replace_workers.restart_workers`.  The step `Switch` (`deploy/steps.py`) has it after the link changes."""
RESUME_WORKERS: Final = f"rm -f {WORKERS_RUNTIME_DIR}/*{app_report.PAUSED}"
"""Removes the pause markers, for which `run_in_release.sh` waits.  `Switch` has it too, unless `keeps_paused`."""
LIST_STILL_FINISHING: Final = f"""for each in {WORKERS_RUNTIME_DIR}/*/intended; do
    [ ! -e "$each" ] || echo "{STILL_FINISHING}$(basename "$(dirname "$each")")"
done"""
"""Prints a line for each worker that was asked to exit, and still occupies its unit.  `Switch` ends with it."""
FINISH_TASKS: Final = _render_call_for_all("finish")
"""Runs `replace_workers.finish_before_reboot`."""


@dataclass(frozen=True, slots=True)
class PauseWorkers(LockedStep):
    """Let the workers finish their running tasks, and take no new ones.  It does not wait for the tasks."""

    def render_change(self, config: Config) -> str:
        return PAUSE_WORKERS


@dataclass(frozen=True, slots=True)
class ResumeWorkers(LockedStep):
    """Let paused workers start, with the release that is current by then."""

    def render_change(self, config: Config) -> str:
        return RESUME_WORKERS


def restart_worker(unit: str) -> str:
    """Return a command that restarts one worker, and lets its running tasks finish."""
    return f"{_render_call('restart')} {unit}"


def retire_worker(unit: str, remove: str) -> str:
    """Return a command that pauses a worker, so that its tasks finish in a scope, and then runs the command `remove`.

    `unit` is a word for the shell.
    """
    marker = f'{WORKERS_RUNTIME_DIR}/"$(basename {unit} .service)"{app_report.PAUSED}'
    return f"{_render_call('pause')} {unit}; {remove}; rm -f {marker}"
