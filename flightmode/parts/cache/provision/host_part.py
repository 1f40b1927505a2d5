"""Adds the cache to a host's desired state.  Pure."""

from dataclasses import replace
from typing import Final

from flightmode.config import Config
from flightmode.config.cache import cache_clients
from flightmode.config.derive import cache_of
from flightmode.model import cache as names
from flightmode.model.cache import DIRECTORY, PROXY, SENTINEL, SERVER, USER, Cache, CacheSettings
from flightmode.parts.cache.provision import conf as cache_conf
from flightmode.parts.cache.provision import units as cache_units
from flightmode.provision.desired import PUBLIC, Bundle, File, Owned, Wanted, unit_files
from flightmode.store import codec

_CLOSED: Final = Owned(0o750, f"root:{USER}")
_READ: Final = Owned(0o640, f"root:{USER}")


def with_cache(config: Config, host: Wanted, bundle: Bundle) -> Wanted:
    """Add a Sentinel to a node, a server to a database node, and a proxy to a client."""
    cache, table = cache_of(config), config.cache
    if cache is None or table.memory_mb is None:
        return host
    passwords = {key: text.decode() for key, text in bundle.cache.items() if "/" not in key}
    units, files, packages, ports = {}, list[File](), list[str](), {}
    me = next((each for each in cache.nodes if each.name == host.name), None)
    if me is not None:
        units[SENTINEL], ports[table.sentinel_port] = cache_units.sentinel_unit(), SENTINEL
        packages.append(f"{table.server}-server")
        files += _of_a_node(config, cache, me.host, passwords)
    if me is not None and me.has_server:
        units[SERVER], ports[table.server_port] = cache_units.server_unit(table.memory_mb), SERVER
        text = cache_conf.server_conf(table, me.host, passwords)
        files.append(_file(names.SERVER_CONF, text, SERVER))
        files.append(_file(names.EVICTION, f"{table.eviction}\n", SERVER))
    if host.name in cache_clients(config):
        units[PROXY], ports[table.port] = cache_units.proxy_unit(), PROXY
        packages.append("haproxy")
        text = cache_conf.proxy_conf(cache, table.port)
        files.append(_file(names.PROXY_CONF, text, PROXY))
        files.append(_file(names.PROXY_STATE, cache_conf.proxy_state(cache), PROXY))
        login = f"{names.WATCHER} {passwords[names.WATCHER]}\n"
        files.append(_file(names.PROXY_LOGIN, login, PROXY))
    files += [_file(key, text.decode(), *units) for key, text in bundle.cache.items() if "/" in key]
    return replace(
        host,
        packages=tuple(dict.fromkeys((*host.packages, *packages))),
        directories={**host.directories, DIRECTORY: _CLOSED, f"{DIRECTORY}/tls": _CLOSED},
        files=(*host.files, *unit_files(units), *files),
        units=(*host.units, *units),
        cache_ports=ports,
    )


def _of_a_node(config: Config, cache: Cache, host: str, passwords: dict[str, str]) -> list[File]:
    used = (names.NODE, names.STEERER, names.WATCHER)
    ours = tuple(sorted(each for each in passwords.items() if each[0] in used))
    settings = CacheSettings(host, f"/usr/bin/{config.cache.server}-server", cache, ours)
    sentinel = cache_conf.sentinel_conf(config.cache, host, passwords)
    rules = cache_units.rules(config).encode()
    return [
        File(cache_units.RULES, rules, PUBLIC, (SENTINEL,), judge="nft -c -f -"),
        _file(names.SETTINGS, codec.dump(settings).decode(), SENTINEL),
        _file(names.SENTINEL_CONF, sentinel, SENTINEL),
    ]


def _file(name: str, text: str, *restarts: str) -> File:
    return File(f"{DIRECTORY}/{name}", text.encode(), _READ, restarts, together="cache")
