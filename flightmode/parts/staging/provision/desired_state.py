"""Prepares each database node for a staging copy, and removes all of that again.  Pure."""

from collections.abc import Collection
from dataclasses import replace

from flightmode.config import Config
from flightmode.model.backups.staging_copy_record import STAGING_USER
from flightmode.parts.staging.provision import units
from flightmode.parts.staging.provision.units import RULES, STAGING, STAGING_SOCKET, TABLE
from flightmode.provision.commands.symlink_safe_commands import render_in_data_parent
from flightmode.provision.desired.desired_state import (
    LOGROTATE,
    PUBLIC,
    STEWARD,
    UNITS,
    DesiredFile,
    DesiredHost,
    HostBundle,
    HostRole,
    unit_files,
)
from flightmode.provision.step import ProvisionStep
from flightmode.shell_template import sh


def add_staging_copy(config: Config, host: DesiredHost, _: HostBundle) -> DesiredHost:
    """Add the units and the rules.  The socket starts before the steward, and a copy restarts with the steward."""
    if host.role is not HostRole.DATABASE:
        return host
    rules = units.render_staging_firewall(config).encode()
    before = {
        f"{UNITS}/{STEWARD}": unit_files({STAGING_SOCKET: units.render_staging_socket(config)}),
        LOGROTATE: [
            DesiredFile(
                f"{UNITS}/{STAGING}", units.render_staging_unit(config, host.name).encode(), PUBLIC, (STEWARD,)
            ),
            DesiredFile(RULES, rules, PUBLIC, (STAGING_SOCKET,), judge="nft -c -f -"),
        ],
    }
    files = tuple(file for each in host.files for file in (*before.get(each.path, ()), each))
    at = host.units.index(STEWARD)
    return replace(host, files=files, units=(*host.units[:at], STAGING_SOCKET, *host.units[at:]))


def plan_copy_removal(wanted: DesiredHost, _found: Collection[str]) -> list[ProvisionStep]:
    """In an uninstall, remove a staging copy, with its unit, rules and system user.

    A user that flightmode.toml has named is the operator's, and stays.
    """
    if not wanted.data_dir:
        return []
    remove = 'rm -rf "$data.staging" "$data.staging.json" "$data.staging.lock"'
    command = sh(t"""set -e
systemctl stop {STAGING.replace("@", "@*")}
{render_in_data_parent(wanted.data_dir, wanted.postgres_user, remove):raw}
rm -f {UNITS}/{STAGING}
! nft list table {TABLE:raw} >/dev/null 2>&1 || nft delete table {TABLE:raw}
! getent passwd {STAGING_USER} >/dev/null || userdel {STAGING_USER}
""")
    return [ProvisionStep("remove the staging copy", command)]
