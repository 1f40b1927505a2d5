"""Renders the files that watch the application on its machines.  Pure.

- The workers' script, which records each exit and enforces a singleton's lease, and the drop-in that calls it.
- The timer of the stall guard.
- The unit that counts failed tasks after a switch.  A worker's start pulls it in.
- The path unit that restarts a hung web server when the proxy asks for that.
- The timer that scans the application's home for files that only this machine has.
- The timer that scans the containers' layers.  An image's drop-in starts it, and a source release stops it.
"""

import inspect
import json
from dataclasses import asdict, replace
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.app_machine_selection import app_machines
from flightmode.machine import count_tasks, home_scan, layer_scan
from flightmode.model.app import app_paths, app_report, cache, task_counts
from flightmode.model.hosts.host_process_releases import RELEASE_PYTHON
from flightmode.parts.app.machines.provision.units import STOP_LINE, render_sandbox
from flightmode.parts.app.workers.rules.lease import WorkerLeaseHolder
from flightmode.program_files import render_program
from flightmode.provision.desired.desired_state import (
    PUBLIC,
    UNITS,
    DesiredFile,
    DesiredHost,
    HostBundle,
    Ownership,
    unit_files,
)
from flightmode.provision.desired.systemd_units import quote_argument, render_sandbox_options
from flightmode.shell_template import sh

_DROP_INS: Final = f"{UNITS}/{app_paths.worker_unit('')}.d"
"""systemd applies these to every unit whose name begins with `flightmode-worker-`."""
_STALL_TIMER: Final = "flightmode-stall-guard.timer"
_RESTART_TRIGGER: Final = "flightmode-web-restart.path"
_RESTART_UNIT: Final = "flightmode-web-restart.service"
_SCAN_TIMER: Final = "flightmode-files.timer"
_SCAN_UNIT: Final = "flightmode-files.service"
_SCAN_PROGRAM: Final = f"{app_paths.DIRECTORY}/scan-home"
_LAYERS_PROGRAM: Final = f"{app_paths.DIRECTORY}/scan-layers"
_TASKS_PROGRAM: Final = f"{app_paths.DIRECTORY}/count-tasks"

REMOVAL: Final = f"""set -e
for each in {_RESTART_TRIGGER} {_STALL_TIMER} {_SCAN_TIMER} {app_report.LAYERS_TIMER}; do
    [ ! -e {UNITS}/$each ] || {{ systemctl disable --quiet --now $each; rm {UNITS}/$each; }}
done
[ ! -e {UNITS}/{task_counts.UNIT} ] || {{ systemctl stop {task_counts.UNIT}; rm {UNITS}/{task_counts.UNIT}; }}
rm -f {UNITS}/{_RESTART_UNIT} {UNITS}/{app_report.STALL_UNIT} {UNITS}/{_SCAN_UNIT} {UNITS}/{app_report.LAYERS_UNIT}
rm -rf {_DROP_INS} {app_report.LEASES_AT_BOOT} {app_report.LEASES} /run/{app_report.RUNTIME}
rm -rf /run/{app_report.STALL_RUNTIME} /run/{app_report.SCAN_RUNTIME} /run/{app_report.LAYERS_RUNTIME}
"""
"""A command that removes all of it, after the workers have stopped."""


def add_worker_watch(config: Config, host: DesiredHost, _: HostBundle) -> DesiredHost:
    """Add these files and units to the desired state of one of the application's machines."""
    if host.name not in app_machines(config):
        return host
    root_owned = Ownership(0o755, "root:root")
    proxy_owned = Ownership(0o755, f"{host.proxy_user}:{host.proxy_user}")
    triggers = {_SCAN_TIMER: _SCAN_TIMER_TEXT, _RESTART_TRIGGER: _RESTART_TRIGGER_TEXT, _STALL_TIMER: _STALL_TIMER_TEXT}
    files = (
        DesiredFile(app_report.SCRIPT, WORKER_SCRIPT.encode(), root_owned),
        DesiredFile(f"{_DROP_INS}/exits.conf", _EXIT_HOOKS.encode(), PUBLIC),
        DesiredFile(_SCAN_PROGRAM, inspect.getsource(home_scan).encode(), PUBLIC),
        DesiredFile(f"{UNITS}/{_SCAN_UNIT}", _render_scan_unit(config).encode(), PUBLIC),
        DesiredFile(_LAYERS_PROGRAM, inspect.getsource(layer_scan).encode(), PUBLIC),
        DesiredFile(f"{UNITS}/{app_report.LAYERS_UNIT}", _render_layers_unit(config).encode(), PUBLIC),
        DesiredFile(f"{UNITS}/{app_report.LAYERS_TIMER}", _LAYERS_TIMER_TEXT.encode(), PUBLIC),
        DesiredFile(app_report.LEASES_AT_BOOT, _render_boot_files(host.proxy_user).encode(), PUBLIC),
        DesiredFile(f"{UNITS}/{_RESTART_UNIT}", _RESTART_UNIT_TEXT.encode(), PUBLIC),
        DesiredFile(f"{UNITS}/{app_report.STALL_UNIT}", _render_stall_unit(config).encode(), PUBLIC),
        DesiredFile(_TASKS_PROGRAM, inspect.getsource(count_tasks).encode(), PUBLIC),
        DesiredFile(f"{UNITS}/{task_counts.UNIT}", _render_tasks_unit().encode(), PUBLIC),
        *unit_files(triggers),
    )
    return replace(
        host,
        directories={**host.directories, _DROP_INS: root_owned, app_report.LEASES: proxy_owned},
        files=(*host.files, *files),
        units=(*host.units, *triggers),
    )


WORKER_SCRIPT: Final = (
    render_program(
        __file__,
        "worker_exit_lease.sh",
        exits=app_report.EXITS,
        running=app_report.RUNNING,
        leases=app_report.LEASES,
        nobody=WorkerLeaseHolder.NOBODY,
        unknown=WorkerLeaseHolder.UNKNOWN,
        boot_hold=app_paths.BOOT_HOLD,
        run=app_paths.RUN,
        current=app_paths.CURRENT,
    )
    + "\n"
)

_EXIT_HOOKS: Final = f"""[Unit]
Wants={task_counts.UNIT}

[Service]
RuntimeDirectory={app_report.RUNTIME}/%N
RuntimeDirectoryPreserve=yes
ExecStop=
ExecStop=-{app_report.SCRIPT} stopping
{STOP_LINE}
ExecStopPost=-{app_report.SCRIPT} ended
"""
"""The drop-in for all workers.  It applies without a restart, so `upgrade` can add it.

`$MAINPID` tells an intended stop from a crash, but only before `STOP_LINE` has run.  So the drop-in clears the unit's
`ExecStop`, and repeats it after the script.
"""


def _render_boot_files(proxy_user: str) -> str:
    """Render the lines for systemd-tmpfiles.  With `!`, a line counts only during a boot."""
    owner = f"{proxy_user} {proxy_user}"
    return f"d {app_report.LEASES} 0755 {owner}\nf! {app_paths.BOOT_HOLD} 0644 {owner}\n"


_STALL_TIMER_TEXT: Final = """[Unit]
Description=Flightmode: looks for stalled workers, every minute

[Timer]
OnCalendar=minutely
AccuracySec=5

[Install]
WantedBy=timers.target
"""


def _render_stall_unit(config: Config) -> str:
    """The service starts no process on a machine without workers or without the cache."""
    command = f"exec {RELEASE_PYTHON} -I -m flightmode.daemon.stall_guard"
    return f"""[Unit]
Description=Flightmode: looks for stalled workers
ConditionPathExistsGlob={UNITS}/{app_paths.worker_unit("*")}
ConditionPathExists={UNITS}/{cache.PROXY}

[Service]
Type=oneshot
ExecStart=/bin/sh -c {quote_argument(command)}
TimeoutStartSec=50
LogLevelMax=notice
SyslogLevel=warning
{render_sandbox(config)}ReadWritePaths=
RuntimeDirectory={app_report.STALL_RUNTIME}
RuntimeDirectoryPreserve=yes
"""


def _render_tasks_unit() -> str:
    """Each switch makes a new link and starts the workers.  The unit ends when that link is old.

    A replaced worker's scope counts too: tasks that hang on a third party must not seem cured by a restart.
    The application decides how much there is to read, so the unit gets less CPU than it, and limited memory.
    """
    logs = [f"--unit={app_paths.worker_unit('*')}", f"--unit={app_report.FINISHING}*.scope"]
    count = ["/usr/bin/python3", "-I", "-S", _TASKS_PROGRAM, app_paths.CURRENT, task_counts.RESULT, *logs]
    find_new_link = sh(t"find {app_paths.CURRENT} -maxdepth 0 -mmin -{task_counts.COUNTED_S // 60}")
    command = sh(t"while {find_new_link:raw} | grep -q .; do sleep 4; {count}; done")
    return f"""[Unit]
Description=Flightmode: counts the workers' failed tasks, for some minutes after a deploy
ConditionPathExists={app_paths.CURRENT}
StartLimitIntervalSec=0

[Service]
Type=simple
ExecStart=/bin/sh -c {quote_argument(command)}
CPUWeight=20
MemoryMax=256M
OOMScoreAdjust=1000
DynamicUser=yes
SupplementaryGroups=systemd-journal
CapabilityBoundingSet=
RestrictAddressFamilies=none
ProtectHome=yes
LogLevelMax=notice
SyslogLevel=warning
RuntimeDirectory={task_counts.RUNTIME}
"""


_RESTART_TRIGGER_TEXT: Final = f"""[Unit]
Description=Flightmode: waits for the proxy to report a hung web server

[Path]
PathExists={app_report.RESTART_ASKED}

[Install]
WantedBy=paths.target
"""

_RESTART_UNIT_TEXT: Final = f"""[Unit]
Description=Flightmode: restarts your application's web server, which hangs

[Service]
Type=oneshot
ExecStart=/bin/mv -fT {app_report.RESTART_ASKED} {app_report.RESTART_BEGUN}
ExecStart=/bin/systemctl try-restart {app_paths.WEB_UNIT}
CapabilityBoundingSet=CAP_DAC_OVERRIDE
{render_sandbox_options()}"""


_SCAN_TIMER_TEXT: Final = """[Unit]
Description=Flightmode: looks for files that only this machine has, every ten minutes

[Timer]
OnActiveSec=1
OnUnitInactiveSec=10min
AccuracySec=5

[Install]
WantedBy=timers.target
"""


def _render_scan_unit(config: Config) -> str:
    """Only the application's user can read its home.  The scan gets no secret and no network."""
    result = f"/run/{app_report.SCAN_RUNTIME}/{app_report.SCAN}"
    return f"""[Unit]
Description=Flightmode: looks for files that only this machine has

[Service]
Type=oneshot
ExecStart=/usr/bin/python3 -I -S {_SCAN_PROGRAM} {app_paths.HOME} {result}
TimeoutStartSec=120
Nice=19
IOSchedulingClass=idle
LogLevelMax=notice
SyslogLevel=warning
{render_sandbox(config)}EnvironmentFile=
ReadWritePaths=
RestrictAddressFamilies=none
RuntimeDirectory={app_report.SCAN_RUNTIME}
RuntimeDirectoryPreserve=yes
"""


_LAYERS_TIMER_TEXT: Final = """[Unit]
Description=Flightmode: looks into the containers' layers, every two minutes

[Timer]
OnCalendar=*:0/2
RandomizedDelaySec=110
FixedRandomDelay=yes
AccuracySec=5
"""
"""The delay differs between machines, which would otherwise restart their full web servers at the same moment."""


def build_layer_scan_settings(config: Config) -> layer_scan.ScanSettings:
    """Return the settings of `layer_scan.py`."""
    return layer_scan.ScanSettings(
        app_paths.PRODUCTION.containers_dir,
        app_report.LAYERS_RESULT,
        config.app.start_s,
        [] if config.app.image is None else list(config.app.image.disposable_volumes),
        home_scan.NO_DATA.pattern,
        home_scan.NO_DATA_BELOW.pattern,
    )


def build_layer_scan_argv(program: str, settings: layer_scan.ScanSettings) -> list[str]:
    """Return a command that enters the containers' user namespace, and keeps only the right to read their files."""
    enter = ["/usr/bin/nsenter", "--preserve-credentials", f"--user={settings.containers_dir}/userns"]
    only_read = ["/usr/bin/setpriv", "--bounding-set=-all,+dac_read_search"]
    return [*enter, *only_read, "/usr/bin/python3", "-I", "-S", program, json.dumps(asdict(settings))]


def _render_layers_unit(config: Config) -> str:
    """The scan gets no secret and no network.  It has fewer rights than podman, which `ProtectProc` would hide."""
    argv = build_layer_scan_argv(_LAYERS_PROGRAM, build_layer_scan_settings(config))
    return f"""[Unit]
Description=Flightmode: looks into the containers' layers
After={app_paths.PRODUCTION.containers_unit}
ConditionPathExists={app_paths.PRODUCTION.containers_dir}/userns
StartLimitIntervalSec=0

[Service]
Type=oneshot
ExecStart={" ".join(map(quote_argument, argv))}
TimeoutStartSec=100
LogLevelMax=notice
SyslogLevel=warning
{render_sandbox(config)}EnvironmentFile=
ReadWritePaths=
RestrictAddressFamilies=none
RestrictNamespaces=user
ProtectProc=default
RuntimeDirectory={app_report.LAYERS_RUNTIME}
RuntimeDirectoryPreserve=yes
"""
