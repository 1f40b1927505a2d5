"""Adds the runner of releases to the application's machines, and removes it again."""

from dataclasses import replace
from pathlib import Path
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.app_machine_selection import app_machines
from flightmode.model.app.app_report import RUNNER_REFUSES, RUNNER_TOKEN, RUNNER_WANTED
from flightmode.pki.passwords import HEARTBEAT_KEY, read_secret
from flightmode.pki.revoked_serials import REVOKED, read_serials, render_serials
from flightmode.pki.runner_token import derive_runner_token
from flightmode.provision.desired.desired_state import (
    PUBLIC,
    TOML,
    UNITS,
    DesiredFile,
    DesiredHost,
    HostBundle,
    Ownership,
    unit_files,
)
from flightmode.provision.desired.systemd_units import ALWAYS, quote_argument, render_python_command

RUNNER_TRIGGER: Final = "flightmode-release-runner.path"
RUNNER_UNIT: Final = "flightmode-release-runner.service"

_TRIGGER: Final = f"""[Unit]
Description=Flightmode: waits for the proxy to ask for the runner of releases

[Path]
PathExists={RUNNER_WANTED}

[Install]
WantedBy=paths.target
"""

REMOVAL: Final = f"""set -e
[ ! -e {UNITS}/{RUNNER_TRIGGER} ] || systemctl disable --quiet --now {RUNNER_TRIGGER}
! systemctl is-active --quiet {RUNNER_UNIT} || systemctl stop {RUNNER_UNIT}
rm -f {UNITS}/{RUNNER_TRIGGER} {UNITS}/{RUNNER_UNIT}
"""
"""A command that removes both units.  It must run before the application is stopped, or a step could restart that."""


def _render_runner_unit(machine: str) -> str:
    """Render the runner's unit.  It has no sandbox, because its steps install packages and start units.

    The proxy's request file is removed when the runner exits, for whatever reason.  If a call still waits then, the
    proxy creates it again.  A start rate limit would disable the trigger permanently.  `User=` sets `HOME`.
    """
    command = render_python_command("-I", "-m", "flightmode.daemon.release_runner")
    return f"""[Unit]
Description=Flightmode: runs the steps of a release
CollectMode=inactive-or-failed
{ALWAYS}
[Service]
Type=simple
User=root
ExecStart={command} --config {TOML} --machine {quote_argument(machine)}
ExecStopPost=/bin/rm -f {RUNNER_WANTED}
SyslogIdentifier=flightmode-release-runner
OOMPolicy=continue
TimeoutStopSec=20
"""


def add_runner_credentials(config: Config, home: Path, machine: str, bundle: HostBundle) -> HostBundle:
    """Add the runner's token, and the certificates that it must refuse.  Raises FileMissing, FileUnsafe.

    A node's runner needs no token, and finds those certificates among the node's secrets.
    """
    if machine in config.nodes or machine not in app_machines(config):
        return bundle
    token = derive_runner_token(read_secret(home / "secrets", HEARTBEAT_KEY), machine)
    return replace(bundle, runner_token=token, revoked=tuple(sorted(read_serials(home / "secrets" / REVOKED))))


def add_release_runner(config: Config, host: DesiredHost, bundle: HostBundle) -> DesiredHost:
    """Add the runner and its trigger.  No change restarts the runner, because a step may be running."""
    if host.name not in app_machines(config):
        return host
    runner = DesiredFile(f"{UNITS}/{RUNNER_UNIT}", _render_runner_unit(host.name).encode(), PUBLIC)
    files = [*host.files, runner, *unit_files({RUNNER_TRIGGER: _TRIGGER})]
    if bundle.runner_token:
        files.append(DesiredFile(RUNNER_TOKEN, f"{bundle.runner_token}\n".encode(), Ownership(0o600, "root:root")))
    if bundle.revoked and host.name not in config.nodes:
        files.append(DesiredFile(RUNNER_REFUSES, render_serials(bundle.revoked).encode(), PUBLIC))
    return replace(host, files=tuple(files), units=(*host.units, RUNNER_TRIGGER))
