"""Adds the web entry to a host's desired state.  Pure."""

import inspect
from dataclasses import replace
from shlex import join

from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import entry_machines, site_of
from flightmode.config.derived.derived_values import api_url
from flightmode.model.cluster.member import NodeKind
from flightmode.model.web.entry_controller_settings import (
    CONTROLLER,
    DIRECTORY,
    HAPROXY,
    RULES,
    SETTINGS,
    USER,
    EntrySettings,
)
from flightmode.parts.entry.floating.provision import hook_packages
from flightmode.parts.entry.haproxy.provision import compare_health_checks
from flightmode.parts.entry.haproxy.provision.units import (
    render_controller_unit,
    render_firewall_rules,
    render_haproxy_unit,
)
from flightmode.provision.desired.desired_state import (
    PROXY,
    PUBLIC,
    DesiredFile,
    DesiredHost,
    HostBundle,
    HostRole,
    Ownership,
    choose_ownership,
    unit_files,
)
from flightmode.store import codec


def add_web_entry(config: Config, host: DesiredHost, bundle: HostBundle) -> DesiredHost:
    """Add the web entry.  Its files restart only the controller, which then reloads HAProxy."""
    site = site_of(config)
    if site is None or host.name not in entry_machines(config):
        return host
    nodes = tuple(api_url(config, node) for node in config.nodes)
    witnesses = tuple(api_url(config, name) for name, node in config.nodes.items() if node.kind is NodeKind.WITNESS)
    settings = codec.dump(
        EntrySettings(host.name, site, nodes, staging=bundle.staging, revoked=bundle.revoked, witnesses=witnesses)
    )
    path = f"{DIRECTORY}/{SETTINGS}"
    units = {
        HAPROXY: render_haproxy_unit(site.floating),
        CONTROLLER: render_controller_unit(site.floating),
    }
    rules = render_firewall_rules(config, site).encode()
    own = Ownership(0o600, f"{USER}:{USER}")
    files = [
        *unit_files(units),
        DesiredFile(RULES, rules, PUBLIC, (CONTROLLER,), judge="nft -c -f -"),
        DesiredFile(path, settings, own, (CONTROLLER,), build_validation_command(path), together="entry"),
        *(
            DesiredFile(f"{DIRECTORY}/{name}", content, choose_ownership(name, own), (CONTROLLER,), together="entry")
            for name, content in bundle.entry.items()
        ),
    ]
    # Root writes into these directories, so the entry's user must not be able to change them.
    closed = Ownership(0o750, f"root:{USER}")
    for_hook = hook_packages(site.floating)
    ports = dict.fromkeys((site.http_port, site.https_port, site.peer_port), HAPROXY)
    return replace(
        host,
        packages=tuple(dict.fromkeys((*host.packages, "haproxy", "nftables", *for_hook))),
        directories={**host.directories, DIRECTORY: closed, f"{DIRECTORY}/tls": closed},
        files=(*host.files, *files),
        units=(*host.units, *units),
        entry_ports=ports if host.role is HostRole.APP else {**ports, config.proxy.port: PROXY},
        closed_port=site.port if config.app.command else 0,
    )


def build_validation_command(path: str) -> str:
    """Return a shell command that compares the settings on its input with those at `path`.

    It refuses settings with which a healthy application would count as down.  A wrong port, health path or first
    domain would put the maintenance page on all machines.
    """
    return join(["python3", "-I", "-c", inspect.getsource(compare_health_checks), path])
