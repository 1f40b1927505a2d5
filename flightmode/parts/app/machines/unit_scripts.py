"""The shell commands that examine the application's units.  Pure."""

import json
from collections.abc import Sequence
from dataclasses import asdict
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import health_check_path, site_of
from flightmode.model.app import app_paths, app_report
from flightmode.model.web.nginx_paths import SERVED, STATIC
from flightmode.parts.app.machines import health_check
from flightmode.provision.desired.desired_state import UNITS
from flightmode.remote.system_python import module_source_argv
from flightmode.shell_template import sh

STEADY_S: Final = 5.0
"""How long workers must stay up."""


def list_app_units(config: Config) -> list[str]:
    """Return the web server's unit, and then those of the workers."""
    at = config.app.instance
    return [at.web_unit, *map(at.worker_unit_name, config.app.workers)] if config.app.command else []


def check_health(
    config: Config,
    *,
    within_s: float,
    is_steady: bool,
    units: Sequence[str] | None = None,
    since: str = "$(($(date +%s) - 60))",
    checks_assets: bool = False,
) -> str:
    """Wait until the application is healthy, or exit with `health_check.UNHEALTHY`."""
    site, units = site_of(config), list_app_units(config) if units is None else units
    wanted = health_check.AppHealthCheck(
        config.entry.port,
        site.host if site else "localhost",
        health_check_path(config),
        None if config.app.check_path else config.entry.health_status,
        list(units),
        within_s,
        STEADY_S if is_steady and units[1:] else 0.0,
        # Without an entry, a web server of the user's may have the files.
        checks_assets=checks_assets and site is not None,
        static_tree=f"{config.app.instance.root}/{STATIC}/{SERVED}",
        static_prefixes=list(config.app.static),
    )
    return sh(t"{[*module_source_argv(health_check), json.dumps(asdict(wanted))]} {since:raw}")


WORKERS_RUNTIME_DIR: Final = f"/run/{app_report.RUNTIME}"

LIST_WORKERS: Final = f"cd {UNITS} && ls -d {app_paths.worker_unit('*')} 2>/dev/null || true"

STILL_FINISHING: Final = "still finishing: "

INSPECT_WORKERS: Final = f"""[ -z "$({LIST_WORKERS})" ] || echo workers installed
for each in {WORKERS_RUNTIME_DIR}/*{app_report.PAUSED}; do [ ! -e "$each" ] || echo workers paused; done"""
"""Its last line says whether the machine has workers, and whether they are paused."""
