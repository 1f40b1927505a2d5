"""Removes the application and its staging site from a host.  Pure."""

from collections.abc import Collection

from flightmode.model.app import app_paths
from flightmode.parts.app.deploy.provision.settings_scripts import STOP_ALL
from flightmode.parts.app.deploy.staging.provision import SITE_REMOVAL
from flightmode.parts.app.machines.image_access import render_removal
from flightmode.parts.app.machines.provision import firewall, runner_units
from flightmode.parts.app.machines.provision.temporary_files import render_tmp_removal
from flightmode.parts.app.machines.provision.units import SLICE
from flightmode.parts.app.workers.provision import monitoring
from flightmode.provision.desired.desired_state import PROXY, PROXY_SOCKET, UNITS, DesiredHost
from flightmode.provision.desired.systemd_units import PROXY_HOME
from flightmode.provision.facts.host_facts import HostFacts
from flightmode.provision.step import HostPlan, ProvisionStep
from flightmode.provision.uninstall import stop_units_command

REMOVE_SITE = ProvisionStep("remove the staging site", SITE_REMOVAL, lasts=True)
_STOP_APP = ProvisionStep(
    "stop the application",
    runner_units.REMOVAL
    + STOP_ALL
    + monitoring.REMOVAL
    + firewall.REMOVAL
    + render_removal(app_paths.PRODUCTION)
    + render_tmp_removal(app_paths.PRODUCTION),
    lasts=True,
)


def plan_site_removal(wanted: DesiredHost, facts: HostFacts) -> list[ProvisionStep]:
    """Remove a site that flightmode.toml no longer names on this host."""
    return [REMOVE_SITE] if facts.app.has_staging_site and not wanted.has_staging_site else []


def plan_app_removal(wanted: DesiredHost) -> HostPlan:
    """Plan to remove the application's units and secrets, and the proxy that came with it.

    The releases and the application's own files stay.  The record and the link to the current release
    are deleted, because a machine that returns months later must not start with outdated code.
    """
    proxy_units = () if wanted.has_proxy else (PROXY_SOCKET, PROXY)
    files = " ".join((app_paths.CURRENT, app_paths.RECORD, *(f"{UNITS}/{name}" for name in (SLICE, *proxy_units))))
    proxy_home = f"{PROXY_HOME} " if proxy_units else ""
    # The directory goes last, so that the next run finishes an interrupted removal.
    delete_command = f"rm -f {files} && systemctl daemon-reload && rm -rf {proxy_home}{app_paths.DIRECTORY}"
    stop_proxy = [ProvisionStep("stop the proxy", stop_units_command(proxy_units))] if proxy_units else []
    return HostPlan(wanted.name, (), (_STOP_APP, *stop_proxy, ProvisionStep("remove the application", delete_command)))


def plan_full_removal(wanted: DesiredHost, existing_paths: Collection[str]) -> list[ProvisionStep]:
    """In an uninstall, remove the site and the application, even if flightmode.toml no longer names them."""
    return (
        [REMOVE_SITE, *plan_app_removal(wanted).steps] if wanted.app_files or app_paths.ROOT in existing_paths else []
    )
