"""Renders the configuration of the cache's servers, Sentinels and proxies.  Pure."""

import hashlib
from collections.abc import Mapping
from typing import Final

from flightmode.config.cache import CacheTable
from flightmode.model.app.cache import (
    APP,
    CACHE_DATABASE,
    DIRECTORY,
    GROUP,
    NODE,
    PEER_NAME,
    PROXY_ADMIN,
    PROXY_LOGIN,
    PROXY_RUN_DIR,
    PROXY_STATE,
    QUEUE,
    STATE_DIR,
    STEERER,
    WATCHER,
    CacheNode,
    CacheTopology,
)
from flightmode.pki.passwords import BOTH

_VOTES: Final = f"{PROXY_RUN_DIR}/votes.sock"
_ASKS_SENTINEL: Final = "ssl-max-ver TLSv1.2 check inter 1s fastinter 100ms rise 1 fall 2"
"""Each check is a new connection.  TLS 1.2 resumes a session without a key exchange, at a third of the CPU time."""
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
repl-diskless-sync-delay 0
save ""
appendonly yes
appendfsync everysec
"""


def render_sentinel_conf(table: CacheTable, host: str, passwords: Mapping[str, str]) -> str:
    """Render a Sentinel's file.  Its primary and its peers are added at each start.

    A primary counts as down after 5 s.  A proxy that is cut off with it gives up sooner.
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


def render_proxy_conf(cache: CacheTopology, port: int) -> str:
    """Render HAProxy's file.  Clients reach only the server that most Sentinels name.

    In `named_X`, a Sentinel is up while it names the server X.  HAProxy cuts connections only when
    their own server goes down, and that can't depend on a count.  So `vote_X` fetches the count
    from this HAProxy itself, and the server tracks that check.
    """
    most = len(cache.nodes) // 2 + 1
    names = [each.name for each in cache.servers]
    routes = "\n".join(
        f"    use_backend server_{name} if {{ nbsrv(named_{name}) ge {most} }}"
        + "".join(f" {{ nbsrv(named_{other}) lt {most} }}" for other in names if other != name)
        for name in names
    )
    votes = "\n".join(
        f"    http-request return status 200 if {{ path /{n} }} {{ nbsrv(named_{n}) ge {most} }}" for n in names
    )
    return f"""{_MADE}
global
    nbthread 1
    maxconn 4096
    stats socket {PROXY_RUN_DIR}/{PROXY_ADMIN} mode 600 level admin
    server-state-file {DIRECTORY}/{PROXY_STATE}

defaults
    mode tcp
    timeout connect 1s
    timeout check 1s
    timeout client 24d
    timeout server 24d

frontend cache
    bind 127.0.0.1:{port}
{routes}

frontend votes
    mode http
    bind unix@{_VOTES} mode 600
{votes}
    http-request return status 503
{"".join(_render_backends(cache, each) for each in cache.servers)}"""


def _render_backends(cache: CacheTopology, server: CacheNode) -> str:
    tls = f"ssl crt {DIRECTORY}/tls/peer.pem ca-file {DIRECTORY}/tls/ca.crt verify required verifyhost {PEER_NAME}"
    sentinels = "\n".join(
        f"    server {each.name} {each.host}:{cache.sentinel_port} {tls} {_ASKS_SENTINEL}" for each in cache.nodes
    )
    name, line = server.name, f"\r\n{server.host}\r\n".encode().hex()
    return f"""
backend named_{name}
    load-server-state-from-file global
    option tcp-check
    tcp-check send-lf "AUTH {WATCHER} %[str({WATCHER}),map({DIRECTORY}/{PROXY_LOGIN})]\\r\\n"
    tcp-check expect min-recv 1 string +OK
    tcp-check send "SENTINEL GET-MASTER-ADDR-BY-NAME {GROUP}\\r\\n"
    tcp-check expect min-recv 1 binary {line}
{sentinels}

backend vote_{name}
    option httpchk GET /{name}
    server count unix@{_VOTES} check inter 200ms rise 1 fall 1

backend server_{name}
    server {name} {server.host}:{cache.server_port} {tls} \
track vote_{name}/count on-marked-down shutdown-sessions
"""


def render_initial_proxy_state(cache: CacheTopology) -> str:
    """Render a state in which no Sentinel names anybody.  HAProxy would start with all checks up.

    Source: HAProxy's management guide, "show servers state".
    """
    rows = (
        f"0 named_{server.name} 0 {each.name} {each.host} 0 0 1 1 0 8 2 0 6 0 0 0 - {cache.sentinel_port} -\n"
        for server in cache.servers
        for each in cache.nodes
    )
    return "".join(("1\n", *rows))
