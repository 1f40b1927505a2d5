"""Adds the cache to a host's desired state.  Pure."""

from dataclasses import replace
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.app_machine_selection import cache_client_machines
from flightmode.config.derived.cache_eviction import choose_eviction
from flightmode.config.derived.derived_values import cache_of
from flightmode.model.app import cache as names
from flightmode.model.app.cache import DIRECTORY, PROXY, SENTINEL, SERVER, USER, CacheSettings, CacheTopology
from flightmode.parts.cache.provision import conf
from flightmode.parts.cache.provision import units as cache_units
from flightmode.provision.desired.desired_state import (
    PUBLIC,
    DesiredFile,
    DesiredHost,
    HostBundle,
    Ownership,
    unit_files,
)
from flightmode.store import codec

_CLOSED: Final = Ownership(0o750, f"root:{USER}")
_READ: Final = Ownership(0o640, f"root:{USER}")
_HAPROXY_FILES: Final = tuple(f"{DIRECTORY}/proxy.{suffix}" for suffix in ("cfg", "state", "map"))
"""Before 0.4.0, HAProxy was the local address.  The last of its files has a password."""


def add_cache(config: Config, host: DesiredHost, bundle: HostBundle) -> DesiredHost:
    """Add a Sentinel to a node, a server to a database node, and a relay to a client."""
    cache, table = cache_of(config), config.cache
    if cache is None or table.memory_mb is None:
        return host
    passwords = {key: text.decode() for key, text in bundle.cache.items() if "/" not in key}
    units, files, packages, ports = {}, list[DesiredFile](), list[str](), {}
    me = next((each for each in cache.nodes if each.name == host.name), None)
    if me is not None:
        units[SENTINEL], ports[table.sentinel_port] = cache_units.render_sentinel_unit(), SENTINEL
        packages.append(f"{table.server}-server")
        files += _list_node_files(config, cache, me.host, passwords)
    if me is not None and me.has_server:
        units[SERVER], ports[table.server_port] = (cache_units.render_server_unit(table.memory_mb), SERVER)
        text = conf.render_server_conf(table, me.host, passwords)
        files.append(_build_config_file(names.SERVER_CONF, text, SERVER))
        files.append(_build_config_file(names.EVICTION, f"{choose_eviction(config)}\n", SERVER))
    # The relay reads its certificates and its password for each connection.
    files += [_build_config_file(key, text.decode(), *units) for key, text in bundle.cache.items() if "/" in key]
    if host.name in cache_client_machines(config):
        units[PROXY] = cache_units.render_relay_unit()
        ports[table.port] = PROXY
        text = conf.render_relay_settings(cache, table.port, choose_eviction(config))
        files.append(_build_config_file(names.RELAY_SETTINGS, text, PROXY))
        files.append(_build_config_file(names.RELAY_PASSWORD, f"{passwords[names.WATCHER]}\n"))
    return replace(
        host,
        packages=tuple(dict.fromkeys((*host.packages, *packages))),
        directories={**host.directories, DIRECTORY: _CLOSED, f"{DIRECTORY}/tls": _CLOSED},
        files=(*host.files, *unit_files(units), *files),
        units=(*host.units, *units),
        unwanted=(*host.unwanted, *_HAPROXY_FILES),
        cache_ports=ports,
    )


def _list_node_files(config: Config, cache: CacheTopology, host: str, passwords: dict[str, str]) -> list[DesiredFile]:
    used = (names.NODE, names.STEERER, names.WATCHER)
    ours = tuple(sorted(each for each in passwords.items() if each[0] in used))
    settings = CacheSettings(host, f"/usr/bin/{config.cache.server}-server", cache, ours)
    sentinel = conf.render_sentinel_conf(config.cache, host, passwords)
    rules = cache_units.render_firewall_rules(config).encode()
    return [
        DesiredFile(cache_units.RULES, rules, PUBLIC, (SENTINEL,), judge="nft -c -f -"),
        _build_config_file(names.SETTINGS, codec.dump(settings).decode(), SENTINEL),
        _build_config_file(names.SENTINEL_CONF, sentinel, SENTINEL),
    ]


def _build_config_file(name: str, text: str, *restarts: str) -> DesiredFile:
    return DesiredFile(f"{DIRECTORY}/{name}", text.encode(), _READ, restarts, together="cache")
