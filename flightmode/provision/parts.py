"""The whole desired state of a host: its base, and the optional parts of flightmode.toml."""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from flightmode.config import Config
from flightmode.model.extensions import packages_of
from flightmode.parts.app.provision.firewall import add_app_firewall
from flightmode.parts.app.provision.host import with_app
from flightmode.parts.app.provision.staging_site_part import with_staging_site
from flightmode.parts.app.provision.worker_part import add_worker_watch
from flightmode.parts.cache.provision.host_part import with_cache
from flightmode.parts.drills.provision.fault_units import with_faults
from flightmode.parts.entry.provision.nginx_part import with_nginx
from flightmode.parts.jobs.provision.units import with_jobs
from flightmode.provision.automatic_updates import with_automatic_updates
from flightmode.provision.desired import Bundle, Role, Wanted, without_parts
from flightmode.provision.named_files_plan import with_named_files
from flightmode.provision.node_users import separate_users
from flightmode.provision.proxy_files_units import add_proxy_files
from flightmode.provision.proxy_socket_dir import with_socket_dir

Part = Callable[[Config, Wanted, Bundle], Wanted]
"""Adds a part's packages, files and units.  It returns a host without that part unchanged."""


def with_extensions(config: Config, host: Wanted, _bundle: Bundle) -> Wanted:
    """Add the packages of `postgres.extensions` to a database node."""
    more = packages_of(config.postgres.extensions, config.cluster.postgres_major)
    return replace(host, packages=(*host.packages, *more)) if host.role is Role.DATABASE else host


PARTS: Final[tuple[Part, ...]] = (
    separate_users,
    with_extensions,
    with_nginx,
    with_app,
    add_worker_watch,
    with_socket_dir,
    with_jobs,
    with_cache,
    with_staging_site,
    with_faults,
    with_automatic_updates,
    with_named_files,
    add_proxy_files,
    add_app_firewall,
)


def wanted(config: Config, name: str, bundle: Bundle) -> Wanted:
    """Return the desired state of this node or application host."""
    host = without_parts(config, name, bundle)
    for part in PARTS:
        host = part(config, host, bundle)
    return host
