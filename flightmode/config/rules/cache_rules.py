"""Checks [cache] of flightmode.toml."""

from collections.abc import Iterator
from typing import Final

from flightmode.config.problem import ConfigProblem
from flightmode.config.schema import Config
from flightmode.config.section import Section

_PORTS: Final = ("port", "server_port", "sentinel_port")


def check_cache_settings(config: Config) -> Iterator[ConfigProblem]:
    """Require a limit, free ports, and an address for each node: Sentinel tells them by it."""
    table = config.cache
    if table.memory_mb is None:
        if table.model_fields_set:
            yield ConfigProblem("cache.memory_mb", "missing: write a limit, like memory_mb = 256")
        return
    taken = {config.proxy.port: "proxy.port"}
    if config.entry.domains or config.app.command:
        taken[config.entry.port] = "entry.port"
    if config.entry.domains:
        taken |= _setting_by_port(config.entry, "entry")
    for name, node in config.nodes.items():
        taken |= _setting_by_port(node, f"nodes.{name}")
    for key in _PORTS:
        port, path = getattr(table, key), f"cache.{key}"
        if taken.setdefault(port, path) != path:
            yield ConfigProblem(path, f"{port} is already taken by {taken[port]}: choose another port")
    owners: dict[str, str] = {}
    for name, node in config.nodes.items():
        if owners.setdefault(node.host, name) != name:
            text = f"{owners[node.host]} has this address too: [cache] needs one for each node"
            yield ConfigProblem(f"nodes.{name}.host", text)


def _setting_by_port(table: Section, path: str) -> dict[int, str]:
    return {value: f"{path}.{key}" for key, value in table if key.endswith("_port") and value is not None}
