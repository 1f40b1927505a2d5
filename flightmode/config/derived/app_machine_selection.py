"""Derives which machines run the application, its staging site, and clients of the cache."""

from flightmode.config.derived.derive_entry_site import candidate_app_machines
from flightmode.config.schema import Config


def app_machines(config: Config) -> tuple[str, ...]:
    """Return the machines on which Flightmode runs the application."""
    return candidate_app_machines(config) if config.app.command else ()


def find_staging_machine(config: Config) -> str | None:
    """Return the machine of the staging site, if there is one.

    The first machine usually has the primary.  The last one changes when a machine is added.
    """
    table = config.app.staging
    return (table.machine or candidate_app_machines(config)[:2][-1]) if table.domain else None


def cache_client_machines(config: Config) -> tuple[str, ...]:
    """Return the machines that have the cache's local address."""
    if config.cache.memory_mb is None:
        return ()
    return tuple(dict.fromkeys((*candidate_app_machines(config), *config.provision.apps)))
