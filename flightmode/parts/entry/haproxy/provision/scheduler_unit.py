"""Adds the scheduler to each host that has a web entry.  Pure."""

from dataclasses import replace
from typing import Final

from flightmode.config import Config
from flightmode.model.hosts.host_process_releases import CURRENT
from flightmode.model.web import scheduler
from flightmode.model.web.entry_controller_settings import DIRECTORY, HAPROXY, USER
from flightmode.parts.entry.haproxy.provision.units import RUN_DIR
from flightmode.provision.desired.desired_state import DesiredHost, HostBundle, unit_files
from flightmode.provision.desired.systemd_units import NO_PRIVILEGES, render_sandbox_options

_PROGRAM: Final = f"{CURRENT}/bin/{scheduler.PROGRAM}"


def add_scheduler(_config: Config, host: DesiredHost, _bundle: HostBundle) -> DesiredHost:
    """Add the unit, before HAProxy's.  It idles while the protection is off, so that a reload can turn that on."""
    if not host.has_entry:
        return host
    at = host.units.index(HAPROXY)
    return replace(
        host,
        files=(*host.files, *unit_files({scheduler.UNIT: render_scheduler_unit()})),
        units=(*host.units[:at], scheduler.UNIT, *host.units[at:]),
    )


def render_scheduler_unit() -> str:
    """Render the unit.  The scheduler shares HAProxy's user for the sockets.

    A stop ends only the main process, and the worker finishes its requests beside the next scheduler (KillMode).
    The main process replaces a worker that has run out of memory (OOMPolicy).

    It stops with HAProxy (PartOf), and starts only while its program and the entry exist.  So a release that
    does not know this unit can still remove the entry and its user.
    """
    return f"""[Unit]
Description=Flightmode: the scheduler, which protects the application from overload
After=network.target
Before={HAPROXY}
PartOf={HAPROXY}
ConditionFileIsExecutable={_PROGRAM}
ConditionPathIsDirectory={DIRECTORY}
StartLimitIntervalSec=0

[Service]
Type=simple
ExecStart={_PROGRAM} {RUN_DIR}
KillMode=process
TimeoutStopSec=5
Restart=always
RestartSec=1
User={USER}
RuntimeDirectory={USER}
RuntimeDirectoryMode=0700
RuntimeDirectoryPreserve=yes
# The entry's keys are in these two places.
InaccessiblePaths={DIRECTORY}
TemporaryFileSystem=/var/lib:ro
LimitNOFILE=262144
MemoryMax=20%
OOMPolicy=continue
OOMScoreAdjust=-500
CPUWeight=500
{render_sandbox_options()}{NO_PRIVILEGES}# An empty value resets the list above.
RestrictAddressFamilies=
RestrictAddressFamilies=AF_UNIX AF_INET
ProtectProc=invisible

[Install]
WantedBy=multi-user.target
"""
