"""Decides what `provision` does about the staging site, besides its files.  Pure."""

from typing import Final

from flightmode.config import Config
from flightmode.parts.app.provision.staging_site_state import REMOVAL
from flightmode.provision.desired_state import DesiredHost
from flightmode.provision.host_facts import HostFacts
from flightmode.provision.step import ProvisionStep

REMOVE_SITE: Final = ProvisionStep("remove the staging site", REMOVAL, lasts=True)


def list_units_to_mask(config: Config, wanted: DesiredHost, facts: HostFacts) -> list[str]:
    """Return Debian's unit of the cache's server, if only the site brings that package."""
    package = f"{config.cache.server}-server"
    is_new = wanted.has_staging_site and package in {*wanted.packages} - facts.packages
    return [f"{package}.service"] if is_new and config.cache.memory_mb is not None else []


def plan_removal(wanted: DesiredHost, facts: HostFacts) -> list[ProvisionStep]:
    """Remove a site that flightmode.toml no longer names on this host."""
    return [REMOVE_SITE] if facts.app.has_staging_site and not wanted.has_staging_site else []
