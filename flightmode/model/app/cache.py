"""The cache: where it lives on its machines, and what its servers and Sentinels say."""

from collections import Counter
from dataclasses import dataclass
from typing import Final

USER: Final = "flightmode-cache"
DIRECTORY: Final = "/etc/flightmode/cache"
STATE_DIR: Final = f"/var/lib/{USER}"
RUN_DIR: Final = f"/run/{USER}"
SERVER: Final = "flightmode-cache.service"
SENTINEL: Final = "flightmode-cache-sentinel.service"
PROXY: Final = "flightmode-cache-proxy.service"
"""Runs the relay, which is the cache's local address.  `rust/cache/src/main.rs` describes it."""
RELAY_PROGRAM: Final = "flightmode-cache-relay"
UNITS: Final = (SENTINEL, SERVER, PROXY)
"""In start order."""

SETTINGS: Final = "settings.json"
SERVER_CONF: Final = "server.conf"
SENTINEL_CONF: Final = "sentinel.conf"
RELAY_SETTINGS: Final = "relay.json"
RELAY_PASSWORD: Final = "relay.password"
STARTED: Final = "started"
"""A file in the server's run directory.  The unit's files were read after its time, at a start or a reload."""

SECRET: Final = "cache"
"""The file in secrets/ from which the four passwords below are derived."""
APP: Final = "default"
"""The application's account.  It reads and writes keys."""
QUEUE: Final = "queue"
"""The account of `QUEUE_URL`, which may not empty a database.  It has the application's password,
so a client that sends no name gets in too."""
NODE: Final = "node"
"""The account of replication.  It may do everything."""
STEERER: Final = "sentinel"
"""The Sentinels' account.  It changes roles, and reads no key."""
WATCHER: Final = "watcher"
"""The account of relays and stewards.  It only asks for roles."""
WATCHER_SECRET: Final = "cache-watcher"

CACHE_DATABASE: Final = 0
"""The database of `CACHE_URL`.  Values are evicted from no other."""
QUEUE_DATABASE: Final = 15
"""The database of `QUEUE_URL`.  Nothing is evicted from it, and clearing the cache leaves it."""

TAKEN_TASKS: Final = "flightmode:taken"
"""Begins the keys in which `rust/cache/src/take.lua` keeps a copy of each task that a worker has just taken."""

EVICTION: Final = "eviction"
"""A file with the value of `cache.eviction`, or its default."""
EVICTS_ABOVE: Final = 0.75
"""The share of the memory limit above which cached values go.  The rest takes bursts of writes."""
FILLING_ABOVE: Final = 0.8
"""The share that a server exceeds only if eviction can't make room."""
FULL_ABOVE: Final = 0.9
"""The share at which a server counts as full, and the alarm rings."""
REFUSES_ABOVE: Final = 0.93
"""The share above which the relays refuse new tasks.  The rest is for the workers, which write to finish a task."""

GROUP: Final = "cache"
"""The Sentinels' name for the servers."""
PEER_NAME: Final = "cache.flightmode"
"""The host name on the certificates of servers and Sentinels."""
DUTY: Final = "cache"


@dataclass(frozen=True, slots=True)
class CacheNode:
    """A node.  Each has a Sentinel."""

    name: str
    host: str
    has_server: bool


@dataclass(frozen=True, slots=True)
class CacheTopology:
    """Where the servers and Sentinels listen."""

    nodes: tuple[CacheNode, ...]
    server_port: int
    sentinel_port: int

    @property
    def servers(self) -> tuple[CacheNode, ...]:
        return tuple(each for each in self.nodes if each.has_server)


@dataclass(frozen=True, slots=True)
class CacheSettings:
    """What a node needs to start its server and its Sentinel."""

    host: str
    program: str
    cache: CacheTopology
    passwords: tuple[tuple[str, str], ...]
    """By account."""
    state_dir: str = STATE_DIR
    run_dir: str = RUN_DIR


@dataclass(frozen=True, slots=True)
class RelaySettings:
    """What a machine's relay needs to start."""

    port: int
    """Where it listens, on 127.0.0.1."""
    sentinels: tuple[str, ...]
    servers: tuple[str, ...]
    """The addresses that a Sentinel may name."""
    sentinel_port: int
    server_port: int
    worker_cgroups: tuple[str, ...]
    cache_database: int | None
    """The database that is declared as a cache, and so holds no queue."""
    group: str = GROUP
    peer_name: str = PEER_NAME
    account: str = WATCHER
    refuses_above: float = REFUSES_ABOVE


@dataclass(frozen=True, slots=True)
class CacheServerState:
    """What a server says about itself."""

    host: str
    follows: str = ""
    """Its primary's address.  Empty if it is a primary itself."""
    is_synced: bool = False
    """Whether its link to that primary is up."""
    is_promotable: bool = False
    is_empty: bool = False
    is_loading: bool = False
    is_saving: bool = False
    """Whether its append-only file is being rewritten."""
    is_full: bool = False
    """Whether it nears the limit at which it refuses writes."""
    filling_database: int | None = None
    """If the server is filling with keys that stay: the database that has the most."""


@dataclass(frozen=True, slots=True)
class SentinelState:
    """One Sentinel's view of the primary and its replicas."""

    host: str
    names: str
    """The primary's address."""
    epoch: int = 0
    """Each failover raises it."""
    is_failing_over: bool = False
    candidates: tuple[str, ...] = ()
    """The addresses of the replicas that it could promote now."""


@dataclass(frozen=True, slots=True)
class CacheObservation:
    """The answers of all servers and Sentinels.  Those that gave none are left out."""

    cache: CacheTopology
    servers: tuple[CacheServerState, ...] = ()
    sentinels: tuple[SentinelState, ...] = ()

    def find_server(self, host: str | None) -> CacheServerState | None:
        return next((each for each in self.servers if each.host == host), None)

    @property
    def elected_primary_host(self) -> str | None:
        """The address that a majority of all Sentinels names as the primary."""
        votes = Counter(each.names for each in self.sentinels)
        return next((host for host, count in votes.items() if self._is_majority(count)), None)

    @property
    def primary(self) -> str | None:
        """The named server, if it serves as a primary."""
        server = self.find_server(self.elected_primary_host)
        return None if server is None or server.follows or server.is_loading else server.host

    @property
    def replicas(self) -> tuple[str, ...]:
        """The servers that follow the primary, and that a majority would promote."""
        votes = Counter(host for each in self.sentinels for host in each.candidates)
        synced = (e.host for e in self.servers if e.is_synced and e.follows == self.primary)
        return tuple(host for host in synced if self._is_majority(votes[host]))

    def _is_majority(self, count: int) -> bool:
        return 2 * count > len(self.cache.nodes)


@dataclass(frozen=True, slots=True)
class CacheReport:
    """The report of the steward's duty."""

    wall_s: float
    seen: CacheObservation
