"""A machine's job runner: `python -m flightmode.daemon.jobs SETTINGS`.

With `--supervise` it is the supervisor of one run, and reads the job's name from standard input.
Both reach the database at `DATABASE_URL`.
"""

import argparse
import asyncio
import os
import signal
import subprocess
import sys
import time
import uuid
from collections.abc import Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

from flightmode.daemon.startup.drop_annotations import drop_function_annotations

if __name__ == "__main__":
    drop_function_annotations()

from flightmode.agent.clock import SystemClock
from flightmode.daemon.startup.json_logging import configure_json_logging
from flightmode.errors import FlightmodeError
from flightmode.model.app.app_paths import BOOT_HOLD, PRODUCTION
from flightmode.model.app.database_url import strip_sqlalchemy_driver
from flightmode.model.app.jobs import JobRunnerSettings, ScheduledJob
from flightmode.parts.jobs.postgres.claims import PostgresJobClaims
from flightmode.parts.jobs.runner.command import start_job_command
from flightmode.parts.jobs.runner.runner import ScheduledJobRunner
from flightmode.parts.jobs.runner.single_run_supervisor import JobSupervisor
from flightmode.process.background_tasks import start_reported_task
from flightmode.process.python_module import module_argv
from flightmode.process.systemd_watchdog import feed_watchdog
from flightmode.signals import reset_signals
from flightmode.store import codec

WATCH_S: Final = 5.0


def _file_ctimes_ns(paths: Sequence[str]) -> list[int]:
    return [os.lstat(path).st_ctime_ns for path in paths]


async def wait_for_file_change(paths: Sequence[str], every_s: float = WATCH_S) -> None:
    """Return when the environment or Flightmode's release is not that of this process."""
    at_start = _file_ctimes_ns(paths)
    # A file that is this new may have come after systemd read it.
    is_doubtful = any(0 <= time.time() - each / 1e9 < every_s for each in at_start)
    while True:
        await asyncio.sleep(every_s)
        if is_doubtful or _file_ctimes_ns(paths) != at_start:
            return


async def _supervise_in_systemd_unit(socket: str, job: ScheduledJob) -> None:
    """Have systemd start a supervisor in a unit of its own, and wait for its end."""
    reader, writer = await asyncio.open_unix_connection(socket)
    with closing(writer):
        writer.write(f"{job.name}\n".encode())
        await reader.read()


async def _supervise_in_subprocess(path: Path, job: ScheduledJob) -> None:
    """Start a supervisor that outlives this process, and wait for its end."""
    argv = [*module_argv("flightmode.daemon.jobs"), str(path), "--supervise"]
    # asyncio would kill a child of its own when this process ends.
    child = await asyncio.to_thread(subprocess.Popen, argv, stdin=subprocess.PIPE, start_new_session=True)
    assert child.stdin is not None
    with child.stdin:
        child.stdin.write(f"{job.name}\n".encode())
    while child.poll() is None:  # noqa: ASYNC110 - it is no child of asyncio's
        await asyncio.sleep(0.2)


def has_usable_release(
    settings: JobRunnerSettings, hold_file: str = BOOT_HOLD, first_start_marker: str = PRODUCTION.first_start_marker
) -> bool:
    """Whether jobs may start here.

    After a boot, the release must first be known as the wanted one.  A new image's start script may be migrating.
    """
    return os.path.isdir(settings.release) and not any(map(os.path.exists, (hold_file, first_start_marker)))


async def run_job_runner(path: Path, settings: JobRunnerSettings, claims: PostgresJobClaims) -> None:
    """Run the runner until SIGTERM or SIGINT, or until a watched file is replaced."""
    start = (
        partial(_supervise_in_systemd_unit, settings.socket)
        if settings.socket
        else partial(_supervise_in_subprocess, path)
    )
    runner = ScheduledJobRunner(settings, claims, start, partial(has_usable_release, settings))
    running = asyncio.create_task(runner.run())
    watching = start_reported_task(wait_for_file_change(settings.watched))
    watching.add_done_callback(lambda _: running.cancel())
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, running.cancel)
    with feed_watchdog(), suppress(asyncio.CancelledError):
        await running
    await claims.close()


async def supervise_job(job: ScheduledJob, settings: JobRunnerSettings, claims: PostgresJobClaims) -> None:
    """Supervise one run.  SIGTERM and SIGINT cut it off.  Raises PostgresError."""
    token, start = uuid.uuid4().hex, partial(start_job_command, settings)
    supervisor = JobSupervisor(job, settings.machine, token, claims, start, SystemClock().now_s)
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, supervisor.stop)
    await supervisor.run()
    await claims.close()


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command line, and return its exit status."""
    parser = argparse.ArgumentParser(prog="python -m flightmode.daemon.jobs")
    parser.add_argument("settings", type=Path, help="the file that `provision` has written")
    parser.add_argument("--supervise", action="store_true", help="claim and run one job")
    asked = parser.parse_args(argv)
    if "DATABASE_URL" not in os.environ:
        parser.error("DATABASE_URL is not set")
    configure_json_logging()
    try:
        settings = codec.load(JobRunnerSettings, asked.settings.read_bytes())
        claims = PostgresJobClaims(strip_sqlalchemy_driver(os.environ["DATABASE_URL"]))
        if not asked.supervise:
            asyncio.run(run_job_runner(asked.settings, settings, claims))
            return 0
        name = sys.stdin.readline().strip()
        # `provision` may have removed the job a moment ago.
        for job in (each for each in settings.jobs if each.name == name):
            asyncio.run(supervise_job(job, settings, claims))
    except (FlightmodeError, OSError) as failure:
        print(failure, file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    reset_signals()
    sys.exit(main())
