"""The script that records a worker's exits, and that lets a worker run only with its lease.  Pure.

It runs in the worker's own unit, as the application's user.
"""

from typing import Final

from flightmode.model.app import app_paths
from flightmode.model.app.app_report import EXITS, LEASES, RUNNING, RUNTIME, SCRIPT
from flightmode.parts.app.workers.rules.lease import WorkerLeaseHolder
from flightmode.program_files import render_program

WORKER_SCRIPT: Final = (
    render_program(
        __file__,
        "worker_exit_lease.sh",
        exits=EXITS,
        running=RUNNING,
        leases=LEASES,
        nobody=WorkerLeaseHolder.NOBODY,
        unknown=WorkerLeaseHolder.UNKNOWN,
        boot_hold=app_paths.BOOT_HOLD,
        run=app_paths.RUN,
        current=app_paths.CURRENT,
    )
    + "\n"
)


def render_exit_hooks(stop_line: str) -> str:
    """Render the drop-in for all workers.  It applies without a restart, so `upgrade` can add it.

    `$MAINPID` tells an intended stop from a crash, but only before `stop_line` has run.
    """
    return f"""[Service]
RuntimeDirectory={RUNTIME}/%N
RuntimeDirectoryPreserve=yes
ExecStop=
ExecStop=-{SCRIPT} stopping
{stop_line}
ExecStopPost=-{SCRIPT} ended
"""
