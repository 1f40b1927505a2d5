"""The whole desired state of a host: its base, and the optional parts of flightmode.toml."""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from flightmode.config import Config
from flightmode.model.extensions import extension_packages
from flightmode.parts.app.provision.desired_state import add_app
from flightmode.parts.app.provision.firewall import add_app_firewall
from flightmode.parts.app.provision.staging_site_state import add_staging_site
from flightmode.parts.app.provision.worker_monitoring import add_worker_watch
from flightmode.parts.cache.provision.desired_state import add_cache
from flightmode.parts.drills.provision.fault_units import add_fault_runners
from flightmode.parts.entry.provision.nginx_unit import add_nginx
from flightmode.parts.jobs.provision.units import add_job_runner
from flightmode.provision.automatic_updates import add_auto_update_guards
from flightmode.provision.desired_state import DesiredHost, HostBundle, HostRole, build_base_host
from flightmode.provision.proxy_files_units import add_proxy_file_units
from flightmode.provision.proxy_socket_dir import add_socket_dir
from flightmode.provision.referenced_files_plan import with_named_files
from flightmode.provision.user_separation import separate_users

Part = Callable[[Config, DesiredHost, HostBundle], DesiredHost]
"""Adds a part's packages, files and units.  It returns a host without that part unchanged."""


def add_extension_packages(config: Config, host: DesiredHost, _bundle: HostBundle) -> DesiredHost:
    """Add the packages of `postgres.extensions` to a database node."""
    more = extension_packages(config.postgres.extensions, config.cluster.postgres_major)
    return replace(host, packages=(*host.packages, *more)) if host.role is HostRole.DATABASE else host


PARTS: Final[tuple[Part, ...]] = (
    separate_users,
    add_extension_packages,
    add_nginx,
    add_app,
    add_worker_watch,
    add_socket_dir,
    add_job_runner,
    add_cache,
    add_staging_site,
    add_fault_runners,
    add_auto_update_guards,
    with_named_files,
    add_proxy_file_units,
    add_app_firewall,
)


def build_desired_host(config: Config, name: str, bundle: HostBundle) -> DesiredHost:
    """Return the desired state of this node or application host."""
    host = build_base_host(config, name, bundle)
    for part in PARTS:
        host = part(config, host, bundle)
    return host
