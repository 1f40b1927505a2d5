"""Renders the systemd units of the web server and the workers, their sandbox, and the script that starts them.  Pure.

A unit runs `run_in_release.sh`, which executes the user's command in the current release.  The unit of a singleton (a
worker in `app.run_once`, which only one machine may run at a time) first waits for its lease, in
`workers/provision/worker_exit_lease.sh`.  systemd restarts every unit a second after any exit.
"""

import re
from math import ceil
from pathlib import Path
from typing import Final

from flightmode.config import Config, locations_of
from flightmode.model.app import app_paths, app_report, cache
from flightmode.model.app.app_report import RUNTIME
from flightmode.model.app.app_report import SCRIPT as WORKER_SCRIPT
from flightmode.model.app.image_release import IMAGE_COMMAND
from flightmode.model.app.worker_lease import STOP_S, WATCHDOG_S
from flightmode.model.cluster.member import NodeKind
from flightmode.model.hosts import host_process_releases
from flightmode.parts.app.machines.provision.staging_site_isolation import render_isolation
from flightmode.parts.app.machines.provision.temporary_files import render_disk_tmp
from flightmode.program_files import render_program
from flightmode.provision.desired.desired_state import PROXY
from flightmode.provision.desired.systemd_units import escape_specifiers, quote_argument

SLICE: Final = app_paths.PRODUCTION.slice
"""Holds all of the user's code.  Its name makes it a sibling of Flightmode's services, so their weights compete."""
MEMORY_PERCENT: Final = 40
"""The share of a database node's memory that all of the user's code may use."""
WORKER_STOP_S: Final = 600
"""How long systemd waits for a worker's tasks when it stops the unit itself, as for needrestart or a shutdown."""
WORKERS_NEED: Final = (PROXY, cache.PROXY)
"""The units that stop only after the workers, whose last tasks need them."""

# The main process gets SIGTERM alone, so that it can stop its children in order.  Then systemd sends SIGTERM to what is
# left, such as the programs of a pipeline.  A suspended process needs SIGCONT to act on it.
_STOP: Final = 'kill "$MAINPID" && kill -CONT "$MAINPID" && while kill -0 "$MAINPID"; do sleep 0.05; done'
STOP_LINE: Final = f"ExecStop=-/bin/sh -c {quote_argument(f'exec 2>/dev/null; {_STOP}')}"

_NEEDED: Final = (app_paths.RELEASES, app_paths.HOME, app_paths.RUN, "/tmp", "/var/tmp", "/run/systemd", "/var/run")
"""The sandbox never hides a directory that contains one of these."""


def render_app_units(config: Config) -> dict[str, str]:
    """Render the units of the web server and of each worker, by name."""
    instance = config.app.instance
    units = {instance.web_unit: _render_service_unit(config, instance.web_unit, "web server", config.app.command)}
    for name, command in config.app.workers.items():
        unit = instance.worker_unit_name(name)
        lease = name if name in config.app.run_once else ""
        units[unit] = _render_service_unit(config, unit, f"worker {name}", command, lease)
    return units


def _render_service_unit(config: Config, unit: str, description: str, command: str, lease: str = "") -> str:
    """Render one unit.  `lease` is the worker's name if it is a singleton.

    The unit waits only for the proxy's socket, because the application must start without a database too.
    """
    instance = config.app.instance
    is_worker = unit != instance.web_unit
    start = f"{WORKER_SCRIPT} once {lease}" if lease else f"{instance.run_script} {instance.current_link}"
    stop_s = ceil(config.app.stop_s)
    last_lines = render_lease_lines(stop_s) if lease else ""
    if instance == app_paths.STAGING and is_worker:
        # The site's one machine needs no lease, but its release is read-only too.
        last_lines = f"Environment=CELERY_BEAT_SCHEDULE={instance.home}/celerybeat-schedule\n"
    after = "flightmode-proxy.socket"
    if instance == app_paths.PRODUCTION and is_worker and not lease:
        after = " ".join((after, *WORKERS_NEED))
        stop_s = max(stop_s, WORKER_STOP_S)
    return f"""[Unit]
Description=Flightmode: your application's {escape_specifiers(description)}
After=network.target network-online.target {after}
Wants=network-online.target
ConditionPathExists={instance.current_link}
StartLimitIntervalSec=0

[Service]
Type=simple
ExecStart={start} {quote_argument(command)}
{STOP_LINE}
TimeoutStopSec={stop_s}
TimeoutStopFailureMode=kill
Restart=always
RestartSec=1
SyslogIdentifier={unit.removesuffix(".service")}
{render_sandbox(config)}{render_disk_tmp(instance)}{last_lines}
[Install]
WantedBy=multi-user.target
"""


def render_lease_lines(stop_s: int) -> str:
    """Render the last [Service] lines of a singleton.

    The guard of its lease feeds systemd's watchdog, and needs `NotifyAccess=all` because it is not the main process.
    No other unit of the application has that line, so `health_check.py` and `workers/replace_workers.py` recognize a
    singleton by it.  Celery beat would keep its schedule in the working directory, which is read-only.
    """
    return f"""TimeoutStopSec={min(stop_s, STOP_S)}
NotifyAccess=all
WatchdogSec={WATCHDOG_S}
WatchdogSignal=SIGKILL
Environment=CELERY_BEAT_SCHEDULE=/run/{RUNTIME}/%N/celerybeat-schedule
"""


def parse_unit_command(unit: str) -> str:
    """Return the user's command from the text of one of `render_app_units`.  Empty if it has none."""
    start = re.search(r'(?m)^ExecStart=[^"\n]* (?:"(.*)"|(\S+))$', unit)
    word = "" if start is None else start[1] or start[2] or ""
    word = re.sub(r"\\x(..)|\\(.)", lambda escape: escape[2] or chr(int(escape[1], 16)), word)
    return word.replace("$$", "$").replace("%%", "%")


def render_run_script(memory_percent: int) -> str:
    """Render `run_in_release.sh`, which a machine keeps as `app_paths.RUN`."""
    script = render_program(
        __file__,
        "run_in_release.sh",
        workers_runtime=RUNTIME,
        boot_hold=app_paths.BOOT_HOLD,
        first_start=app_paths.PRODUCTION.first_start_marker,
        paused=app_report.PAUSED,
        rebooting=app_report.REBOOTING,
        project_link=app_paths.PROJECT_LINK,
        memory_percent=memory_percent,
        image_command=IMAGE_COMMAND,
        own_python=host_process_releases.RELEASE_PYTHON,
    )
    return f"{script}\n"


RUN_SCRIPT: Final = render_run_script(MEMORY_PERCENT)


def render_sandbox(config: Config, environment_file: str = "") -> str:
    """Render the [Service] lines for everything that runs the user's code.

    Each line is also a property for `systemd-run`.  Add `ReadWritePaths=` to open a directory.
    `environment_file` replaces the installed one.  Source: systemd.exec(5).
    """
    hidden = "".join(f"InaccessiblePaths={_quote_path(f'-{path}')}\n" for path in _list_hidden_dirs(config))
    instance = config.app.instance
    return f"""User={instance.user}
Group={instance.user}
Slice={instance.slice}
Environment=HOME={instance.home} LANG=C.UTF-8 PYTHONUNBUFFERED=1
EnvironmentFile={environment_file or instance.environment_file}
OOMScoreAdjust=600
OOMPolicy=continue
LimitNOFILE=65536
NoNewPrivileges=yes
CapabilityBoundingSet=
ProtectSystem=strict
ReadWritePaths={instance.home}
ProtectHome=yes
PrivateTmp=yes
PrivateDevices=yes
ProtectProc=invisible
ProtectKernelTunables=yes
ProtectKernelModules=yes
ProtectKernelLogs=yes
ProtectControlGroups=yes
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
LockPersonality=yes
{hidden}{render_isolation(config) if instance == app_paths.STAGING else ""}"""


def _list_hidden_dirs(config: Config) -> list[Path]:
    """Return the nodes' directories.  File modes protect the secrets in them, but not every log."""
    paths = {Path("/run/postgresql")}
    for name, node in config.nodes.items():
        if node.kind is NodeKind.DATABASE:
            places = locations_of(config, name)
            paths |= {places.tls_dir, places.secrets_dir, places.state_dir, places.run_dir, places.socket_dir}
    needed = [Path(path) for path in (*_NEEDED, config.proxy.socket_dir) if path is not None]
    return sorted(path for path in paths if not any(inner.is_relative_to(path) for inner in needed))


def _quote_path(path: str) -> str:
    """Quote a path for a list of paths, in which `$` is not special."""
    return quote_argument(path).replace("$$", "$")


def render_slice_unit(*, beside_database: bool) -> str:
    """Render the limits that all of the user's code shares.  PostgreSQL's weights are 100."""
    limits = f"CPUWeight=50\nIOWeight=50\nMemoryMax={MEMORY_PERCENT}%\nTasksMax=25%\n"
    return f"""[Unit]
Description=Flightmode: your application

[Slice]
{limits if beside_database else ""}"""
