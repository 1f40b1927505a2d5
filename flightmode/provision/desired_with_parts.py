"""The whole desired state of a host: its base, and the optional parts of flightmode.toml."""

from dataclasses import replace
from typing import Final

from flightmode.config import Config
from flightmode.model.postgres.extension_catalog import extension_packages
from flightmode.provision.desired.desired_state import DesiredHost, HostBundle, HostRole, build_base_host
from flightmode.provision.desired.proxy_files_units import add_proxy_file_units
from flightmode.provision.desired.referenced_files_plan import with_named_files
from flightmode.provision.hooks import AddToState, StateStage, load_host_hooks
from flightmode.provision.packages.block_automatic_restarts import add_auto_update_guards
from flightmode.provision.packages.proxy_library_steps import add_library
from flightmode.provision.steps.proxy_socket_dir import add_socket_dir
from flightmode.provision.steps.user_separation import separate_users
from flightmode.provision.steps.witness_wal_units import add_wal_units


def add_extension_packages(config: Config, host: DesiredHost, _bundle: HostBundle) -> DesiredHost:
    """Add the packages of `postgres.extensions` to a database node."""
    more = extension_packages(config.postgres.extensions, config.cluster.postgres_major)
    return replace(host, packages=(*host.packages, *more)) if host.role is HostRole.DATABASE else host


_ORDER: Final[tuple[AddToState | StateStage, ...]] = (
    StateStage.BASE,
    separate_users,
    add_extension_packages,
    add_library,
    StateStage.WEB,
    add_socket_dir,
    StateStage.BACKGROUND,
    StateStage.SERVICES,
    with_named_files,
    add_proxy_file_units,
    add_wal_units,
    StateStage.LAST,
    add_auto_update_guards,
)
"""Files are written, and units start, in the order in which they are added."""


def build_desired_host(config: Config, name: str, bundle: HostBundle) -> DesiredHost:
    """Return the desired state of this node or application host."""
    host, parts = build_base_host(config, name, bundle), load_host_hooks(config)
    for turn in _ORDER:
        if isinstance(turn, StateStage):
            for add in (add for part in parts for add in part.add_to_state.get(turn, ())):
                host = add(config, host, bundle)
        else:
            host = turn(config, host, bundle)
    return host
