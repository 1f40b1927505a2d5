"""[cache] of flightmode.toml: Redis or Valkey, with Sentinel."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, Literal

from pydantic import Field

from flightmode.config.problem import Problem
from flightmode.config.section import Section
from flightmode.config.site import possible_machines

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
    server_port: int = Field(
        default=6380, ge=1024, le=65535, description="The servers' port on the database nodes."
    )
    sentinel_port: int = Field(
        default=26379, ge=1024, le=65535, description="The Sentinels' port on all nodes."
    )


def cache_clients(config: "Config") -> tuple[str, ...]:
    """Return the machines that have the cache's local address."""
    if config.cache.memory_mb is None:
        return ()
    return tuple(dict.fromkeys((*possible_machines(config), *config.provision.apps)))


def the_cache_can_run(config: "Config") -> Iterator[Problem]:
    """Require a limit, free ports, and an address for each node: Sentinel tells them by it."""
    table = config.cache
    if table.memory_mb is None:
        if table.model_fields_set:
            yield Problem("cache.memory_mb", "missing: write a limit, like memory_mb = 256")
        return
    taken = {config.proxy.port: "proxy.port"}
    if config.entry.domains or config.app.command:
        taken[config.entry.port] = "entry.port"
    if config.entry.domains:
        taken |= _ports_of(config.entry, "entry")
    for name, node in config.nodes.items():
        taken |= _ports_of(node, f"nodes.{name}")
    for key in _PORTS:
        port, path = getattr(table, key), f"cache.{key}"
        if taken.setdefault(port, path) != path:
            yield Problem(path, f"{port} is already taken by {taken[port]}: choose another port")
    owners: dict[str, str] = {}
    for name, node in config.nodes.items():
        if owners.setdefault(node.host, name) != name:
            text = f"{owners[node.host]} has this address too: [cache] needs one for each node"
            yield Problem(f"nodes.{name}.host", text)


def _ports_of(table: Section, path: str) -> dict[int, str]:
    return {value: f"{path}.{key}" for key, value in table if key.endswith("_port")}
