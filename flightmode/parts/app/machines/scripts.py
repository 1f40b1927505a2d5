"""The shell commands with which a deploy changes one machine.  Each may be repeated.  Pure."""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import health_check_path, site_of
from flightmode.model.app import app_paths, app_report
from flightmode.model.app.app_paths import PRODUCTION, AppInstance
from flightmode.model.hosts.durable_shell import (
    render_durable_move,
    render_durable_write,
)
from flightmode.model.web.nginx_paths import SERVED, STATIC
from flightmode.parts.app.machines import health_check
from flightmode.parts.app.machines.sandbox import SPARE_MB, measure_free_mb
from flightmode.program_files import render_program
from flightmode.provision.desired.desired_state import UNITS
from flightmode.remote.system_python import module_source_argv
from flightmode.shell_template import sh

STEADY_S: Final = 5.0
"""How long workers must stay up."""
_CACHE_MB: Final = 2048


def list_app_units(config: Config) -> list[str]:
    """Return the web server's unit, and then those of the workers."""
    at = config.app.instance
    return [at.web_unit, *map(at.worker_unit_name, config.app.workers)] if config.app.command else []


def inspect_machine(config: Config) -> str:
    """Print a line `key value` for each fact."""
    at = config.app.instance
    units = [f"{UNITS}/{each}" for each in list_app_units(config)]
    needed = [at.run_script, *units] if config.app.command else []
    inspect_workers = INSPECT_WORKERS if at == PRODUCTION else ""
    return render_program(__file__, "inspect_machine.sh", needed=needed, at=at, inspect_workers=inspect_workers)


def hash_archives(at: AppInstance) -> str:
    """Print a line `digest  release` for each archive."""
    return f"cd {at.archives_dir} && sha256sum -- *"


def compare_digests(digests: Mapping[str, str]) -> str:
    """Print the paths whose content has another SHA-256."""
    lines = [f"{digest}  {path}" for path, digest in digests.items()]
    return sh(t"printf '%s\\n' {lines} | sha256sum --check --quiet 2>/dev/null | cut -d : -f 1")


def save_record(at: AppInstance, record: str) -> str:
    """Replace the machine's copy of the record."""
    return f"mkdir -p {at.root}\n{write_atomically(at, at.deploy_record_file, record)}"


def prune_releases(at: AppInstance, keep: Iterable[str]) -> str:
    """Delete the other releases, unless a process uses them.

    The release before the last switch stays too: a job may be starting from it at this moment.
    """
    return render_program(
        __file__,
        "prune_releases.sh",
        at=at,
        keep=list(keep),
        prune_pythons=prune_pythons(at.root, at.built_markers_dir),
    )


def free_disk_space(at: AppInstance, keep: Iterable[str], archive_bytes: int) -> str:
    """Prune, and fail unless another release fits.  uv's cache holds its packages once more.

    uv keeps each version that it has ever installed, so the cache starts over when it has outgrown the release.
    """
    return render_program(
        __file__,
        "free_disk_space.sh",
        prune_releases=prune_releases(at, keep),
        at=at,
        extra_mb=4 * archive_bytes // 2**20 + SPARE_MB,
        cache_mb=_CACHE_MB,
        free_mb=measure_free_mb(at),
    )


def receive_file(at: AppInstance, directory: str, name: str, sha256: str) -> str:
    """Store an archive or a chunk from standard input, if all of it arrives."""
    return sh(t"""set -e
draft=$(mktemp {at.archives_dir}/.coming.XXXXXX)
trap 'rm -f "$draft"' EXIT
cat > "$draft"
echo {sha256}"  $draft" | sha256sum --check --quiet
chgrp {at.user} "$draft"
chmod 640 "$draft"
{render_durable_move('"$draft"', sh(t"{directory}/{name}")):raw}""")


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


def write_atomically(at: AppInstance, path: str, text: str) -> str:
    return render_durable_write(sh(t"printf '%s\\n' {text}"), path, f"{at.root}/draft")


def prune_pythons(root: str, built: str) -> str:
    """Delete each Python that no file in `built` names, and the packages compiled for it."""
    return f"""for each in {root}/pythons/*; do
    [ -e "$each" ] || continue
    grep -rqF "$each/" {built} || {{
        rm -f "$each/.complete"
        rm -rf "$each" "{root}/cache/${{each##*/}}"
    }}
done"""


WORKERS_RUNTIME_DIR: Final = f"/run/{app_report.RUNTIME}"

LIST_WORKERS: Final = f"cd {UNITS} && ls -d {app_paths.worker_unit('*')} 2>/dev/null || true"

STILL_FINISHING: Final = "still finishing: "

INSPECT_WORKERS: Final = f"""[ -z "$({LIST_WORKERS})" ] || echo workers installed
for each in {WORKERS_RUNTIME_DIR}/*{app_report.PAUSED}; do [ ! -e "$each" ] || echo workers paused; done"""
"""Its last line says whether the machine has workers, and whether they are paused."""
