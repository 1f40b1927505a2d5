"""What `provision` installs on the staging site's machine, and the commands that remove the site.  Pure.

The site's own units and its environment depend on the copy, so `deploy --staging` installs those (`site_files.py`).
"""

from dataclasses import replace
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.app_machine_selection import find_staging_machine
from flightmode.model.app.app_paths import STAGING
from flightmode.parts.app.machines.image_access import render_removal
from flightmode.parts.app.machines.provision import staging_site_isolation
from flightmode.parts.app.machines.provision.temporary_files import build_cleanup_file, render_tmp_removal
from flightmode.provision.desired.desired_state import (
    PUBLIC,
    ROOT_OWNED,
    UNITS,
    DesiredFile,
    DesiredHost,
    HostBundle,
    Ownership,
    unit_files,
)

LIST_UNITS: Final = f"ls {UNITS} | sed -n '/^{STAGING.prefix}-.*[.]service$/p'"
"""Prints the site's units.  The staging copy's units don't match, because no dash follows their prefix."""

REMOVE_UNITS: Final = f"""systemctl stop {STAGING.slice}
[ -z "$units" ] || systemctl disable --quiet --now $units
systemctl reset-failed '{STAGING.prefix}-*' 2>/dev/null || true
(cd {UNITS} && rm -f $units)"""
"""Ends all of the site's processes, and removes the units in `$units`."""

SITE_REMOVAL: Final = f"""set -e
units=$({LIST_UNITS})
{REMOVE_UNITS}
{render_removal(STAGING)}{render_tmp_removal(STAGING)}rm -f {UNITS}/{STAGING.slice}
systemctl daemon-reload
rm -rf --one-file-system {STAGING.root} {STAGING.home} {STAGING.deploy_dir}
! getent passwd {STAGING.user} >/dev/null || userdel {STAGING.user}
rm -rf {STAGING.directory}
"""
"""Deletes the whole site.  Its directory goes last, so that the next run finishes an interrupted removal."""


def add_staging_site(config: Config, host: DesiredHost, _: HostBundle) -> DesiredHost:
    """Add the site's directories, its firewall and its limits."""
    if host.name != find_staging_machine(config):
        return host
    files = (
        *unit_files({staging_site_isolation.FIREWALL_UNIT: staging_site_isolation.render_firewall_unit(config)}),
        DesiredFile(
            staging_site_isolation.RULES,
            staging_site_isolation.render_firewall_rules(config).encode(),
            PUBLIC,
            (staging_site_isolation.FIREWALL_UNIT,),
        ),
        DesiredFile(f"{UNITS}/{STAGING.slice}", staging_site_isolation.SLICE_UNIT.encode(), PUBLIC),
        build_cleanup_file(STAGING),
    )
    cache_packages = () if config.cache.memory_mb is None else (f"{config.cache.server}-server",)
    return replace(
        host,
        packages=tuple(dict.fromkeys((*host.packages, *cache_packages))),
        directories={
            **host.directories,
            **dict.fromkeys((STAGING.directory, STAGING.root, STAGING.releases_dir), ROOT_OWNED),
            STAGING.home: Ownership(0o770, f"{STAGING.user}:{STAGING.user}"),
        },
        files=(*host.files, *files),
        units=(*host.units, staging_site_isolation.FIREWALL_UNIT),
    )
