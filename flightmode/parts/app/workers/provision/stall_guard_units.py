"""Renders the timer and the service that look for stalled workers.  Pure."""

from typing import Final

from flightmode.config import Config
from flightmode.model.app import app_paths, app_report, cache
from flightmode.model.hosts.host_process_releases import RELEASE_PYTHON
from flightmode.parts.app.machines.provision.units import render_sandbox
from flightmode.provision.desired.desired_state import UNITS
from flightmode.provision.desired.systemd_units import quote_argument

STALL_TIMER: Final = "flightmode-stall-guard.timer"
STALL_UNIT: Final = "flightmode-stall-guard.service"
_PROGRAM: Final = f"exec {RELEASE_PYTHON} -I -m flightmode.daemon.stall_guard"

STALL_TIMER_TEXT: Final = """[Unit]
Description=Flightmode: looks for stalled workers, every minute

[Timer]
OnCalendar=minutely
AccuracySec=5

[Install]
WantedBy=timers.target
"""


def render_stall_unit(config: Config) -> str:
    """Render the service.  It starts no process on a machine without workers or without the cache."""
    return f"""[Unit]
Description=Flightmode: looks for stalled workers
ConditionPathExistsGlob={UNITS}/{app_paths.worker_unit("*")}
ConditionPathExists={UNITS}/{cache.PROXY}

[Service]
Type=oneshot
ExecStart=/bin/sh -c {quote_argument(_PROGRAM)}
TimeoutStartSec=50
LogLevelMax=notice
SyslogLevel=warning
{render_sandbox(config)}ReadWritePaths=
RuntimeDirectory={app_report.STALL_RUNTIME}
RuntimeDirectoryPreserve=yes
"""
