"""The shell commands that list the application's units on a machine, and check their health.  Pure.

They change nothing.  `deploy/steps.py` and `workers/steps.py` have the commands that restart the units.
"""

import json
from collections.abc import Sequence
from dataclasses import asdict
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import health_check_path, site_of
from flightmode.model.app import app_paths, app_report
from flightmode.model.web.nginx_paths import SERVED, STATIC
from flightmode.parts.app.machines import health_check
from flightmode.parts.app.machines.image_access import list_drop_ins
from flightmode.provision.desired.desired_state import UNITS
from flightmode.remote.system_python import module_source_argv
from flightmode.shell_template import sh

WORKERS_RUNTIME_DIR: Final = f"/run/{app_report.RUNTIME}"
"""Has a directory for each of production's workers, and beside those the markers that pause them."""
LIST_WORKERS: Final = f"cd {UNITS} && ls -d {app_paths.worker_unit('*')} 2>/dev/null || true"
"""Prints the installed units of production's workers, whether or not flightmode.toml still names them."""
INSPECT_WORKERS: Final = f"""[ -z "$({LIST_WORKERS})" ] || echo workers installed
for each in {WORKERS_RUNTIME_DIR}/*{app_report.PAUSED}; do [ ! -e "$each" ] || echo workers paused; done"""
"""Its last line says whether the machine has workers, and whether they are paused."""
INSPECT_LAYERS: Final = f"""[ ! -e {list_drop_ins(app_paths.PRODUCTION)[0]} ] ||
    [ ! -e {app_paths.PRODUCTION.containers_dir}/userns ] || echo layers writable"""
"""Says whether the machine runs an image with podman."""
STILL_FINISHING: Final = "still finishing: "
"""Begins a line of a switch's output that names a worker whose unit still runs the previous release."""
_STEADY_S: Final = 5.0


def list_app_units(config: Config) -> list[str]:
    """Return the web server's unit, and then those of the workers in flightmode.toml."""
    instance = config.app.instance
    return [instance.web_unit, *map(instance.worker_unit_name, config.app.workers)] if config.app.command else []


def check_health(
    config: Config,
    *,
    within_s: float,
    is_steady: bool,
    units: Sequence[str] | None = None,
    since: str = "$(($(date +%s) - 60))",
    checks_assets: bool = False,
    takes_any_answer: bool = False,
    defers_wait: bool = False,
    resumes_wait: bool = False,
) -> str:
    """Run `health_check.py`, which exits with `UNHEALTHY` unless the application is healthy within `within_s`.

    With `is_steady`, the units of an application with workers must also stay up for `_STEADY_S`.  `units` replaces
    those of [app].  `since` is a shell word for the Unix time from which a failed unit's log is printed.
    A check that `defers_wait` returns as soon as all is healthy.  One that `resumes_wait` waits for the rest.
    """
    wait_file = f"{config.app.instance.deploy_dir}/steady"
    site = site_of(config)
    units = list_app_units(config) if units is None else units
    has_workers = len(units) > 1
    check = health_check.AppHealthCheck(
        port=config.entry.port,
        host=site.host if site else "localhost",
        path=health_check_path(config),
        status=None if config.app.check_path else config.entry.health_status,
        units=list(units),
        within_s=within_s,
        steady_s=_STEADY_S if is_steady and has_workers else 0.0,
        # Without an entry, the user's own web server may serve the files.
        checks_assets=checks_assets and site is not None,
        static_tree=f"{config.app.instance.root}/{STATIC}/{SERVED}",
        static_prefixes=list(config.app.static),
        takes_any_answer=takes_any_answer,
        defers_wait_to=wait_file if defers_wait else "",
        resumes_wait_from=wait_file if resumes_wait else "",
    )
    return sh(t"{[*module_source_argv(health_check), json.dumps(asdict(check))]} {since:raw}")
