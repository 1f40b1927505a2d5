"""Renders the configuration of the cache's servers, Sentinels and relays.  Pure."""

import hashlib
import json
from collections.abc import Mapping
from dataclasses import asdict
from typing import Final

from flightmode.config.cache import CacheTable
from flightmode.model.app.app_report import WORKER_CGROUPS
from flightmode.model.app.cache import (
    APP,
    CACHE_DATABASE,
    DIRECTORY,
    GROUP,
    NODE,
    QUEUE,
    STATE_DIR,
    STEERER,
    WATCHER,
    CacheTopology,
    RelaySettings,
)
from flightmode.pki.passwords import BOTH

_MADE: Final = "# Made by `flightmode provision`."

_HARMLESS_ADMIN: Final = "+client|list +role +lastsave +module|list +slowlog|len"
"""Redis counts these as administration, but they change nothing and show no secret.  RQ needs the first to start.

CONFIG GET would show the replica's password.  MONITOR and SLOWLOG GET would show the arguments of other users.
"""
_RIGHTS: Final = {
    # The Sentinels believe what is published in the channel __sentinel__:hello.
    # FLUSHALL and SWAPDB would take the queues along with the cache.
    APP: f"~* &* +@all -@admin {_HARMLESS_ADMIN} -migrate -flushall -swapdb "
    "-publish (+publish &[^_]* &_[^_]* &__[^s]*)",
    NODE: "~* &* +@all",
    # Source: Redis' manual, "ACL rules for Sentinel and Replicas".
    STEERER: "&__sentinel__:hello +multi +slaveof +replicaof +ping +exec +subscribe +role +publish "
    "+info +config|rewrite +client|setname +client|kill +script|kill",
    WATCHER: "+info",
}
_ASKS: Final = "+sentinel|get-master-addr-by-name +sentinel|master +sentinel|replicas"


def _render_acl_user(name: str, passwords: Mapping[str, str], account: str, rights: str) -> str:
    """Render a user who accepts the passwords of `account`.  During a renewal there are two."""
    accepted = passwords.get(account + BOTH, passwords[account]).split()
    hashes = " ".join(f"#{hashlib.sha256(each.encode()).hexdigest()}" for each in accepted)
    return f"user {name} on {hashes} {rights}"


def _render_listen_settings(host: str, port: int) -> str:
    return f"""{_MADE}
bind {host}
port 0
tls-port {port}
tls-cert-file {DIRECTORY}/tls/peer.pem
tls-key-file {DIRECTORY}/tls/peer.pem
tls-ca-cert-file {DIRECTORY}/tls/ca.crt
tls-auth-clients yes
tls-replication yes
tcp-keepalive 30"""


def replica_buffer_mb(memory_mb: int) -> int:
    """Return how many megabytes of writes may wait for a replica, as during its first copy."""
    return max(memory_mb // 4, 32)


def render_server_conf(table: CacheTable, host: str, passwords: Mapping[str, str]) -> str:
    """Render a server's file.  Its role is added at each start (`daemon/cache.py`).

    The server itself evicts nothing, because it would drop queues (`parts/cache/eviction.py`).
    An evictor keeps its release until its server restarts.  So the file states the evictor's rule,
    and an upgrade that changes this line restarts both.
    """
    users = "\n".join(_render_acl_user(name, passwords, name, rights) for name, rights in _RIGHTS.items())
    for_queues = _RIGHTS[APP].replace("-flushall", "-flushall -flushdb")
    return f"""{_render_listen_settings(host, table.server_port)}
replica-announce-ip {host}
masteruser {NODE}
masterauth {passwords[NODE]}
{users}
{_render_acl_user(QUEUE, passwords, APP, for_queues)}
maxmemory {table.memory_mb}mb
# The evictor drops only strings of database {CACHE_DATABASE}.
maxmemory-policy noeviction
maxmemory-clients {replica_buffer_mb(table.memory_mb or 0)}mb
client-output-buffer-limit replica {replica_buffer_mb(table.memory_mb or 0)}mb 0 0
# These two use the memory that workers need to drain a full queue.  Valkey's default backlog is 10 MB.
repl-backlog-size 1mb
latency-tracking no
repl-diskless-sync-delay 0
save ""
appendonly yes
appendfsync everysec
"""


def render_sentinel_conf(table: CacheTable, host: str, passwords: Mapping[str, str]) -> str:
    """Render a Sentinel's file.  Its primary and its peers are added at each start.

    A primary counts as down after 5 s.  A relay that is cut off with it gives up sooner.
    """
    return f"""{_render_listen_settings(host, table.sentinel_port)}
dir {STATE_DIR}
{_render_acl_user("default", passwords, STEERER, "~* &* +@all")}
{_render_acl_user(WATCHER, passwords, WATCHER, _ASKS)}
sentinel announce-ip {host}
sentinel sentinel-pass {passwords[STEERER]}
sentinel auth-user {GROUP} {STEERER}
sentinel auth-pass {GROUP} {passwords[STEERER]}
sentinel down-after-milliseconds {GROUP} 5000
sentinel failover-timeout {GROUP} 10000
"""


def render_relay_settings(cache: CacheTopology, port: int, eviction: str) -> str:
    """Render the relay's file."""
    sentinels = tuple(node.host for node in cache.nodes)
    servers = tuple(node.host for node in cache.servers)
    settings = RelaySettings(
        port,
        sentinels,
        servers,
        cache.sentinel_port,
        cache.server_port,
        WORKER_CGROUPS,
        cache_database=None if eviction == "noeviction" else CACHE_DATABASE,
    )
    return json.dumps(asdict(settings)) + "\n"
