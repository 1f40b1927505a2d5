"""[cache] of flightmode.toml: Redis or Valkey, with Sentinel."""

from typing import Literal

from pydantic import Field

from flightmode.config.section import Section

EvictionPolicy = Literal[
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
    "noeviction",
]


class CacheTable(Section):
    """A cache that fails over. A failover can lose its last cached values, but no acknowledged task."""

    memory_mb: int | None = Field(
        default=None,
        ge=16,
        le=1_000_000,
        description="The memory for keys and values, at most a sixth of a database node's. "
        "Eviction keeps a quarter of it free. Default: there is no cache.",
    )
    eviction: EvictionPolicy | None = Field(
        default=None,
        description="Which strings a full cache drops from the database of `CACHE_URL`, named as in Redis' "
        '`maxmemory-policy`. `lfu` works like `lru`. Default: `"allkeys-lru"`, but `"noeviction"` if a variable '
        "such as `REDIS_URL` leads to that database too.",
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
