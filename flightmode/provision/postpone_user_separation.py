"""Leaves out what a node can't use while it keeps a release without separate users.  Pure.

`config apply` and its kin install no release, and must work before `flightmode upgrade` too.
"""

from dataclasses import replace
from typing import Final

from flightmode.model.app import app_report
from flightmode.model.node_users import CLOSED
from flightmode.provision.desired import proxy_files_units
from flightmode.provision.desired.desired_state import PROXY, UNITS, DesiredHost, HostRole
from flightmode.provision.desired.systemd_units import PROXY_HOME
from flightmode.provision.facts.host_facts import HostFacts
from flightmode.provision.steps import proxy_socket_dir
from flightmode.provision.steps.user_separation import OF_POSTGRES

_ADDED: Final = (PROXY_HOME, OF_POSTGRES, *proxy_files_units.PATHS)
_OF_THE_PROXY: Final = frozenset(
    (f"{UNITS}/{PROXY}", proxy_socket_dir.SCRIPT, proxy_socket_dir.AT_BOOT, app_report.LEASES_AT_BOOT)
)
"""These files name the proxy's user, so the host keeps those that it has."""


def postpone_separation(wanted: DesiredHost, facts: HostFacts) -> tuple[DesiredHost, tuple[str, ...]]:
    """Return the state without new users, and why that is impossible, if the host lacks a file."""
    if wanted.role is not HostRole.DATABASE:
        return wanted, ()
    user = wanted.postgres_user
    paths = {each.path for each in wanted.files}
    kept = paths & _OF_THE_PROXY if wanted.proxy_user != user else set()
    directories = {
        path: replace(owned, owner=f"{user}:{user}") if path == app_report.LEASES else owned
        for path, owned in wanted.directories.items()
        if not path.startswith(_ADDED) and path not in CLOSED
    }
    wanted = replace(
        wanted,
        files=tuple(e for e in wanted.files if not (e.path.startswith(_ADDED) or e.path in kept)),
        units=tuple(each for each in wanted.units if each != proxy_files_units.SOCKET_UNIT),
        directories=directories,
        proxy_user=user,
    )
    if facts.held.keys() >= kept:
        return wanted, ()
    return wanted, ("runs a release that is too old for this change: run `flightmode upgrade`",)
