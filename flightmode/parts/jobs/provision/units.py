"""Adds the runner of [jobs] to the application's machines, and removes it again.  Pure."""

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.app_machine_selection import app_machines
from flightmode.config.derived.derived_values import jobs_of
from flightmode.model.app import app_paths
from flightmode.model.app.app_paths import JOB_SETTINGS
from flightmode.model.app.jobs import GRACE_S, JobRunnerSettings
from flightmode.model.hosts.host_process_releases import CURRENT, RELEASE_PYTHON
from flightmode.parts.app.machines.provision.temporary_files import render_disk_tmp
from flightmode.parts.app.machines.provision.units import render_sandbox
from flightmode.provision.desired.desired_state import (
    PROXY,
    UNITS,
    DesiredFile,
    DesiredHost,
    HostBundle,
    Ownership,
    unit_files,
)
from flightmode.provision.desired.systemd_units import WATCHED, quote_argument
from flightmode.provision.facts.host_facts import HostFacts
from flightmode.provision.step import ProvisionStep
from flightmode.store import codec

RUNNER: Final = "flightmode-jobs.service"
SOCKET_UNIT: Final = "flightmode-job.socket"
SUPERVISOR: Final = f"{app_paths.JOB_RUN_PREFIX}.service"
SOCKET: Final = "/run/flightmode-job.sock"

_PROGRAM: Final = f"exec {RELEASE_PYTHON} -I -m flightmode.daemon.jobs"
"""It names the release itself: through the link, a process could import from a later release."""

_SOCKET_UNIT: Final = f"""[Unit]
Description=Flightmode: starts a unit for each run of a job

[Socket]
ListenStream={SOCKET}
SocketUser={app_paths.USER}
SocketMode=0600
Accept=yes
MaxConnections=256
RemoveOnStop=yes

[Install]
WantedBy=sockets.target
"""


def _render_runner_unit(config: Config) -> str:
    return f"""[Unit]
Description=Flightmode: starts your jobs when they are due
After=network.target {SOCKET_UNIT}
Wants={SOCKET_UNIT}
StartLimitIntervalSec=0

[Service]
Type=simple
ExecStart=/bin/sh -c {quote_argument(f"{_PROGRAM} {JOB_SETTINGS}")}
{WATCHED}Restart=always
RestartSec=1
SyslogIdentifier=flightmode-jobs
{render_sandbox(config)}
[Install]
WantedBy=multi-user.target
"""


def _render_supervisor_unit(config: Config) -> str:
    """Render the unit of one run.  It is bound to no other unit, so no restart ends it.

    When the supervisor dies, systemd kills the command, which nobody would stop otherwise.
    """
    return f"""[Unit]
Description=Flightmode: one run of a job
After=network.target {PROXY}
CollectMode=inactive-or-failed

[Service]
ExecStart=/bin/sh -c {quote_argument(f"{_PROGRAM} {JOB_SETTINGS} --supervise")}
StandardInput=socket
StandardOutput=journal
StandardError=journal
KillMode=mixed
TimeoutStopSec={GRACE_S + 15:.0f}
SyslogIdentifier=flightmode-jobs
{render_sandbox(config)}{render_disk_tmp(config.app.instance, is_unique=True)}"""


def add_job_runner(config: Config, host: DesiredHost, _: HostBundle) -> DesiredHost:
    """Add the runner, and the units that it starts."""
    if not config.jobs or host.name not in app_machines(config):
        return host
    settings = JobRunnerSettings(
        host.name, jobs_of(config), app_paths.CURRENT, app_paths.RUN, SOCKET, (app_paths.ENVIRONMENT, CURRENT)
    )
    units = {SOCKET_UNIT: _SOCKET_UNIT, RUNNER: _render_runner_unit(config)}
    files = (
        DesiredFile(JOB_SETTINGS, codec.dump(settings), Ownership(0o640, f"root:{app_paths.USER}"), (RUNNER,)),
        *unit_files({**units, SUPERVISOR: _render_supervisor_unit(config)}),
    )
    return replace(host, files=(*host.files, *files), units=(*host.units, *units))


def plan_removal(wanted: DesiredHost, facts: HostFacts) -> list[ProvisionStep]:
    """A run that is going on may end by itself, unless the application leaves too."""
    if JOB_SETTINGS not in facts.held or RUNNER in wanted.units:
        return []
    return [ProvisionStep("remove the runner of the jobs", removal_command(ends_runs=not wanted.app_files))]


def plan_stop(wanted: DesiredHost, _found: Collection[str]) -> list[ProvisionStep]:
    """End all runs, for an uninstall."""
    return [ProvisionStep("stop the jobs", removal_command(ends_runs=True))] if RUNNER in wanted.units else []


def removal_command(*, ends_runs: bool) -> str:
    """Return a command that removes the runner.  The settings go last, and mark the work."""
    runs = f"systemctl stop '{SUPERVISOR.replace('@', '@*')}'\n" if ends_runs else ""
    return f"""set -e
for unit in {RUNNER} {SOCKET_UNIT}; do
    [ ! -e "{UNITS}/$unit" ] || systemctl disable --quiet --now "$unit"
done
{runs}rm -f {UNITS}/{RUNNER} {UNITS}/{SOCKET_UNIT} {UNITS}/{SUPERVISOR}
systemctl daemon-reload
rm -f {JOB_SETTINGS}
"""
