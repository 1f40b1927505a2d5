"""Adds nginx to each host that has a web entry.  Pure."""

from dataclasses import replace
from typing import Final

from flightmode.config import Config
from flightmode.model.app import app_paths
from flightmode.model.web import entry_controller_settings, nginx_paths
from flightmode.model.web.entry_controller_settings import HAPROXY
from flightmode.parts.entry.haproxy.provision.units import RUN_DIR
from flightmode.parts.entry.haproxy.rules.nginx_config import render_nginx_config
from flightmode.provision.desired.desired_state import ETC, PUBLIC, DesiredFile, DesiredHost, HostBundle, unit_files
from flightmode.provision.desired.systemd_units import render_sandbox_options

CONFIG: Final = f"{ETC}/nginx.conf"


def add_nginx(_config: Config, host: DesiredHost, _bundle: HostBundle) -> DesiredHost:
    """Add the package, the configuration and the unit.  It starts before HAProxy."""
    if not host.has_entry:
        return host
    text = render_nginx_config(RUN_DIR, nginx_paths.BODIES_DIR, app_paths.ROOT, app_paths.STAGING.root)
    at = host.units.index(HAPROXY)
    return replace(
        host,
        packages=(*host.packages, nginx_paths.PACKAGE),
        files=(
            *host.files,
            DesiredFile(CONFIG, text.encode(), PUBLIC, (nginx_paths.UNIT,)),
            *unit_files({nginx_paths.UNIT: render_nginx_unit()}),
        ),
        units=(*host.units[:at], nginx_paths.UNIT, *host.units[at:]),
    )


def render_nginx_unit() -> str:
    """Render the unit.  nginx shares HAProxy's user for the sockets, but has no network.

    It counts as started only when it listens.  It finishes its requests when it stops, and HAProxy
    holds new ones meanwhile.
    """
    user = entry_controller_settings.USER
    last_socket = f"{RUN_DIR}/{nginx_paths.FILES_SOCKET}"
    return f"""[Unit]
Description=Flightmode: nginx, for static files and request bodies of unknown length
Before={HAPROXY}
StartLimitIntervalSec=0

[Service]
Type=simple
ExecStartPre=/usr/bin/find {RUN_DIR} -name nginx-*.sock -delete
ExecStart={nginx_paths.PROGRAM} -c {CONFIG}
ExecStartPost=/bin/sh -c 'until [ -S {last_socket} ]; do sleep 0.05; done'
TimeoutStartSec=30
KillMode=mixed
KillSignal=SIGQUIT
TimeoutStopSec=8
Restart=always
RestartSec=1
User={user}
StateDirectory={nginx_paths.BODIES_DIR.removeprefix("/var/lib/")}
StateDirectoryMode=0700
RuntimeDirectory={user}
RuntimeDirectoryMode=0700
RuntimeDirectoryPreserve=yes
# The entry's keys are in these two places.
InaccessiblePaths={entry_controller_settings.DIRECTORY}
TemporaryFileSystem=/var/lib:ro
BindPaths={nginx_paths.BODIES_DIR}
LimitNOFILE=32768
MemoryMax=20%
CapabilityBoundingSet=
PrivateDevices=yes
RestrictNamespaces=yes
RestrictAddressFamilies=AF_UNIX
{render_sandbox_options()}
[Install]
WantedBy=multi-user.target
"""
