"""Adds the web entry to a host's desired state.  Pure."""

from dataclasses import replace

from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import entry_machines, site_of
from flightmode.config.derived.derived_values import api_url
from flightmode.model.cluster.member import NodeKind
from flightmode.model.web import entry_controller_settings
from flightmode.model.web.entry_controller_settings import CONTROLLER, HAPROXY, RULES
from flightmode.parts.entry.floating.provision import hook_packages
from flightmode.parts.entry.haproxy.provision import health_path_precheck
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
    user = entry_controller_settings.USER
    home = entry_controller_settings.DIRECTORY
    nodes = tuple(api_url(config, node) for node in config.nodes)
    witnesses = (name for name, node in config.nodes.items() if node.kind is NodeKind.WITNESS)
    plain = entry_controller_settings.EntrySettings(
        host.name, site, nodes, staging=bundle.staging, revoked=bundle.revoked
    )
    settings = codec.dump(replace(plain, witnesses=tuple(api_url(config, name) for name in witnesses)))
    path = f"{home}/{entry_controller_settings.SETTINGS}"
    units = {
        HAPROXY: render_haproxy_unit(site.floating),
        CONTROLLER: render_controller_unit(site.floating),
    }
    rules = render_firewall_rules(config, site).encode()
    own = Ownership(0o600, f"{user}:{user}")
    files = [
        *unit_files(units),
        DesiredFile(RULES, rules, PUBLIC, (CONTROLLER,), judge="nft -c -f -"),
        DesiredFile(
            path, settings, own, (CONTROLLER,), health_path_precheck.build_validation_command(path), together="entry"
        ),
        *(
            DesiredFile(f"{home}/{name}", content, choose_ownership(name, own), (CONTROLLER,), together="entry")
            for name, content in bundle.entry.items()
        ),
    ]
    # Root writes into these directories, so the entry's user must not be able to change them.
    closed = Ownership(0o750, f"root:{user}")
    for_hook = hook_packages(site.floating)
    ports = dict.fromkeys((site.http_port, site.https_port, site.peer_port), HAPROXY)
    return replace(
        host,
        packages=tuple(dict.fromkeys((*host.packages, "haproxy", "nftables", *for_hook))),
        directories={**host.directories, home: closed, f"{home}/tls": closed},
        files=(*host.files, *files),
        units=(*host.units, *units),
        entry_ports=ports if host.role is HostRole.APP else {**ports, config.proxy.port: PROXY},
        closed_port=site.port if config.app.command else 0,
    )
