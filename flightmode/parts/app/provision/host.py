"""Adds the application to the desired state of its machines.  Pure."""

from dataclasses import replace

from flightmode.config import Config
from flightmode.config.app import app_machines
from flightmode.model import app
from flightmode.parts.app.provision.environment import environment_file
from flightmode.parts.app.provision.units import RUN_SCRIPT, SLICE, app_units, slice_unit
from flightmode.provision.desired import PROXY, PUBLIC, UNITS, Bundle, File, Owned, Role, Wanted

_ROOT_S = Owned(0o755, "root:root")


def with_app(config: Config, host: Wanted, bundle: Bundle) -> Wanted:
    """Add the user, the packages, the units and the environment."""
    if host.name not in app_machines(config):
        return host
    is_node = host.role is not Role.APP
    limits = File(f"{UNITS}/{SLICE}", slice_unit(beside_database=is_node).encode(), PUBLIC)
    units = app_units(config).items()
    return replace(
        host,
        # `flightmode run` needs D-Bus, which a minimal image lacks.
        packages=tuple(dict.fromkeys((*host.packages, "dbus", *config.app.packages))),
        directories={
            **host.directories,
            **dict.fromkeys((app.DIRECTORY, app.ROOT, app.RELEASES), _ROOT_S),
            app.HOME: Owned(0o700, f"{app.USER}:{app.USER}"),
        },
        files=(*host.files, limits, File(app.RUN, RUN_SCRIPT.encode(), _ROOT_S)),
        app_files=(
            File(app.ENVIRONMENT, environment_file(bundle.environment), Owned(0o600, "root:root")),
            *(File(f"{UNITS}/{name}", text.encode(), PUBLIC) for name, text in units),
        ),
        # A node's proxy comes with the application, also without an entry.
        entry_ports={**host.entry_ports, config.proxy.port: PROXY} if is_node else host.entry_ports,
    )
