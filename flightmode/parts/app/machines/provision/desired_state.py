"""Adds the application to the desired state of its machines.  Pure."""

from dataclasses import replace
from pathlib import Path

from flightmode.config import Config
from flightmode.config.derived.app_machine_selection import app_machines
from flightmode.model.app import app_paths
from flightmode.parts.app.machines.image_access import render_image_programs
from flightmode.parts.app.machines.provision.environment import build_app_environment, render_environment_file
from flightmode.parts.app.machines.provision.temporary_files import build_cleanup_file
from flightmode.parts.app.machines.provision.units import RUN_SCRIPT, SLICE, render_app_units, render_slice_unit
from flightmode.provision.desired.desired_state import (
    PROXY,
    PUBLIC,
    ROOT_OWNED,
    UNITS,
    DesiredFile,
    DesiredHost,
    HostBundle,
    HostRole,
    Ownership,
)


def add_environment(config: Config, home: Path, machine: str, bundle: HostBundle) -> HostBundle:
    """Add the application's variables.  Only its machines get them."""
    if machine not in app_machines(config):
        return bundle
    return replace(bundle, environment=build_app_environment(config, home))


def add_app(config: Config, host: DesiredHost, bundle: HostBundle) -> DesiredHost:
    """Add the packages, the directories, the scripts, the units and the environment file."""
    if host.name not in app_machines(config):
        return host
    is_node = host.role is not HostRole.APP
    slice_file = DesiredFile(f"{UNITS}/{SLICE}", render_slice_unit(beside_database=is_node).encode(), PUBLIC)
    units = render_app_units(config).items()
    return replace(
        host,
        # `flightmode run` needs D-Bus, which a minimal image lacks.
        packages=tuple(dict.fromkeys((*host.packages, "dbus", "python3-venv", *config.app.packages))),
        directories={
            **host.directories,
            **dict.fromkeys((app_paths.DIRECTORY, app_paths.ROOT, app_paths.RELEASES), ROOT_OWNED),
            app_paths.HOME: Ownership(0o770, f"{app_paths.USER}:{app_paths.USER}"),
        },
        files=(
            *host.files,
            slice_file,
            build_cleanup_file(app_paths.PRODUCTION),
            DesiredFile(app_paths.RUN, RUN_SCRIPT.encode(), ROOT_OWNED),
            *(
                DesiredFile(path, text.encode(), ROOT_OWNED)
                for path, text in render_image_programs(app_paths.PRODUCTION).items()
            ),
        ),
        app_files=(
            DesiredFile(
                app_paths.ENVIRONMENT, render_environment_file(bundle.environment), Ownership(0o600, "root:root")
            ),
            *(DesiredFile(f"{UNITS}/{name}", text.encode(), PUBLIC) for name, text in units),
        ),
        # A node that runs the application gets a proxy, even without an entry.
        entry_ports={**host.entry_ports, config.proxy.port: PROXY} if is_node else host.entry_ports,
    )
