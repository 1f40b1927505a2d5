"""Adds the units that send a node's proxy the files that flightmode.toml names for it.  Pure.

A file that only the host has may be open only to PostgreSQL's user.  See `process/send_files.py`.
"""

from dataclasses import replace
from pathlib import Path
from typing import Final

from flightmode.config import Config
from flightmode.model.hosts.config_referenced_file import FileReader
from flightmode.model.node_users import PROXY_FILES_SOCKET, PROXY_FILES_UNIT, PROXY_USER
from flightmode.provision.desired.desired_state import (
    ETC,
    PUBLIC,
    UNITS,
    DesiredFile,
    DesiredHost,
    HostBundle,
    HostRole,
    unit_files,
)
from flightmode.provision.desired.referenced_files_plan import locate_on_host
from flightmode.provision.desired.systemd_units import (
    NO_PRIVILEGES,
    OPENS_SECRETS,
    PROXY_HOME,
    escape_specifiers,
    render_python_command,
    render_sandbox_options,
)

SOCKET_UNIT: Final = f"{PROXY_FILES_UNIT}.socket"
FILES_SERVICE: Final = f"{UNITS}/{PROXY_FILES_UNIT}@.service"
PATHS: Final = (f"{UNITS}/sockets.target.wants/{SOCKET_UNIT}", f"{UNITS}/{SOCKET_UNIT}", FILES_SERVICE)

_SOCKET: Final = f"""[Unit]
Description=Flightmode: sends the proxy the files that flightmode.toml names

[Socket]
ListenStream={PROXY_FILES_SOCKET}
SocketUser={PROXY_USER}
SocketMode=0600
Accept=yes
RemoveOnStop=yes
TriggerLimitIntervalSec=0

[Install]
WantedBy=sockets.target
"""


def add_proxy_file_units(config: Config, host: DesiredHost, bundle: HostBundle) -> DesiredHost:
    """Add the units if the proxy has its own user, and flightmode.toml names a file for it."""
    if host.role is not HostRole.DATABASE:
        return host
    named = {locate_on_host(each) for each in bundle.named if each.reader is FileReader.PROXY}
    # For `tls/node.key` the proxy has a key of its own.  It must never get the node's.
    own = {each.path.replace(PROXY_HOME, ETC, 1) for each in host.files if PROXY_HOME in each.path}
    paths = sorted(named - own - {f"{ETC}/tls/node.key"})
    if host.proxy_user != PROXY_USER or not paths:
        return replace(host, unwanted=(*host.unwanted, *PATHS))
    service = DesiredFile(FILES_SERVICE, _render_service_unit(config, paths).encode(), PUBLIC)
    files = (*host.files, *unit_files({SOCKET_UNIT: _SOCKET}), service)
    return replace(host, files=files, units=(SOCKET_UNIT, *host.units))


def _render_service_unit(config: Config, paths: list[str]) -> str:
    return f"""[Unit]
Description=Flightmode: sends the proxy the files that flightmode.toml names
CollectMode=inactive-or-failed

[Service]
User={escape_specifiers(config.postgres.user)}
ExecStart={render_python_command("-I", "-m", "flightmode.process.send_files", *paths)}
StandardOutput=socket
StandardError=journal
RuntimeMaxSec=60
{render_sandbox_options(map(Path, paths))}{NO_PRIVILEGES}{OPENS_SECRETS}"""
