"""The script that records a worker's exits, and that lets a worker run only with its lease.  Pure.

It runs in the worker's own unit, as the application's user.
"""

from typing import Final

from flightmode.model.app import app_paths
from flightmode.model.app.app_report import EXITS, LEASES, RUNNING, RUNTIME, SCRIPT
from flightmode.model.app.worker_lease import STOP_S, WATCHDOG_S
from flightmode.parts.app.rules.worker_lease import WorkerLeaseHolder

WORKER_SCRIPT: Final = f"""#!/bin/sh
# Made by `flightmode provision`.  Usage: worker stopping | ended | once NAME COMMAND
# It sets no variable for the worker, and trusts no PATH: the environment is the application's.

record_exit() {{
    cd "$RUNTIME_DIRECTORY" || return
    if [ -e intended ]; then
        /bin/rm -f intended {EXITS} {RUNNING}
        return
    fi
    read -r now _ < /proc/uptime
    {{
        /usr/bin/tail -n 99 {EXITS} 2>/dev/null
        echo "$now $SERVICE_RESULT ${{EXIT_STATUS:--}}"
    }} > draft && /bin/mv -f draft {EXITS}
    /bin/rm -f {RUNNING}
}}

# Prints `here` while this machine has the lease.  Otherwise it prints who has it.
find_holder() {{
    {{ read -r ends holder < "{LEASES}/$1"; }} 2>/dev/null || ends=0 holder={WorkerLeaseHolder.NOBODY}
    read -r now _ < /proc/uptime
    if [ "${{now%.*}}" -lt "$ends" ]; then echo here; else echo "$holder"; fi
}}

tell_systemd() {{
    /usr/bin/systemd-notify WATCHDOG=1 "STATUS=lease: $1"
}}

wait_for_lease() (
    until holder=$(find_holder "$1"); tell_systemd "$holder"; [ "$holder" = here ]; do
        # With this old schedule, celery beat would repeat what another machine has sent since.
        /bin/rm -f "$RUNTIME_DIRECTORY"/celerybeat-schedule*
        /bin/sleep 2
    done
    : > "$RUNTIME_DIRECTORY/{RUNNING}"
)

# When the guard ends or hangs, systemd's watchdog kills all processes of the unit.
guard_lease() {{
    while [ "$(find_holder "$1")" = here ]; do
        tell_systemd here
        /bin/sleep 2
    done
    echo "flightmode: this machine's lease has ended, so the worker $1 stops here"
    : > "$RUNTIME_DIRECTORY/intended"
    kill $$
}}

case $1 in
stopping) [ -z "$MAINPID" ] || : > "$RUNTIME_DIRECTORY/intended" ;;
ended) record_exit ;;
once)
    wait_for_lease "$2" || exit
    (guard_lease "$2" &)
    unset NOTIFY_SOCKET WATCHDOG_PID WATCHDOG_USEC
    exec {app_paths.RUN} {app_paths.CURRENT} "$3"
    ;;
esac
"""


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


def render_lease_lines(stop_s: int) -> str:
    """Render the last [Service] lines of a worker that runs once.

    Celery's command line reads its options from such variables.  Its default for the schedule is
    the working directory, which is read-only.
    """
    return f"""TimeoutStopSec={min(stop_s, STOP_S)}
NotifyAccess=all
WatchdogSec={WATCHDOG_S}
WatchdogSignal=SIGKILL
Environment=CELERY_BEAT_SCHEDULE=/run/{RUNTIME}/%N/celerybeat-schedule
"""
