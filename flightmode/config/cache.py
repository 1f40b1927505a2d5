"""[cache] of flightmode.toml: Redis or Valkey, with Sentinel."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, Literal

from pydantic import Field

from flightmode.config.entry_site import candidate_app_machines
from flightmode.config.problem import ConfigProblem
from flightmode.config.section import Section

if TYPE_CHECKING:
    from flightmode.config.schema import Config

_PORTS: Final = ("port", "server_port", "sentinel_port")


class CacheTable(Section):
    """A cache that fails over. A failover can lose its last writes."""

    memory_mb: int | None = Field(
        default=None,
        ge=16,
        le=1_000_000,
        description="The memory for keys and values, at most a sixth of a database node's. "
        "Eviction keeps a quarter of it free. Default: there is no cache.",
    )
    eviction: Literal[
        "allkeys-lru",
        "allkeys-lfu",
        "allkeys-random",
        "volatile-lru",
        "volatile-lfu",
        "volatile-random",
        "volatile-ttl",
        "noeviction",
    ] = Field(
        default="allkeys-lru",
        description="Which cached values a full cache drops, named as in Redis' "
        "`maxmemory-policy`. `lfu` works like `lru`. No value drops a queue.",
    )
    server: Literal["redis", "valkey"] = Field(
        default="redis", description="Debian 12 has only Redis. Debian 13 has both."
    )
    port: int = Field(
        default=6379,
        ge=1024,
        le=65535,
        description="The port of `CACHE_URL`, on 127.0.0.1 of each application machine.",
    )
    server_port: int = Field(default=6380, ge=1024, le=65535, description="The servers' port on the database nodes.")
    sentinel_port: int = Field(default=26379, ge=1024, le=65535, description="The Sentinels' port on all nodes.")


def cache_client_machines(config: "Config") -> tuple[str, ...]:
    """Return the machines that have the cache's local address."""
    if config.cache.memory_mb is None:
        return ()
    return tuple(dict.fromkeys((*candidate_app_machines(config), *config.provision.apps)))


def check_cache_settings(config: "Config") -> Iterator[ConfigProblem]:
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
    return {value: f"{path}.{key}" for key, value in table if key.endswith("_port")}
