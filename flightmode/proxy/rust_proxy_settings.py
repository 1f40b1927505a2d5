"""Converts flightmode.toml to the settings of the data path (`rust/proxy/src/config.rs`).  Pure."""

from dataclasses import dataclass
from pathlib import Path

from flightmode.config import Config
from flightmode.config.derived.proxy_socket import unix_socket_path
from flightmode.config.proxy import Proxy, ProxyPool
from flightmode.model.app.app_report import WORKER_CGROUPS
from flightmode.model.cluster.member import NodeKind

Settings = dict[str, object]

SERVER_CONNECT_S = 1.0
"""The first connect timeout.
A slower server is retried with more time while the client is held."""

_OF_ALL = ("pool_mode", "pool_size", "min_pool_size", "reserve", "max_db_connections")
"""The keys that a pool inherits from `[proxy]` unless it sets them."""


@dataclass(frozen=True, slots=True)
class ProxyPaths:
    """Where a proxy finds its files, on whatever host it runs."""

    tls_dir: Path
    tls_stem: str
    """`client` for ca.crt, client.crt and client.key; `node` on a node."""
    secrets_dir: Path
    run_dir: Path


def build_data_path_settings(
    config: Config, *, users_file: Path, ca: Path, admin_socket: Path, salt_file: Path | None = None
) -> Settings:
    """Build all settings of the data path.

    `users_file` lists the users.  `ca` has signed the servers' certificates.  `salt_file` is a
    secret that all proxies share, so that each gives an unknown user the same salt.
    """
    proxy = config.proxy
    return {
        "listen": _listen_addresses(proxy),
        "shards": proxy.shards,
        "client_tls": _client_tls_settings(proxy),
        "server_tls": {"mode": "verify-full", "ca": str(ca)} if config.postgres.tls else {"mode": "disable"},
        "nodes": {
            name: {"host": node.host, "port": node.postgres_port}
            for name, node in config.nodes.items()
            if node.kind is NodeKind.DATABASE
        },
        "databases": _database_pool_settings(proxy),
        "users": {name: dict(user) for name, user in proxy.users.items()},
        "auth": {
            "rules": _hba_rules(proxy),
            "users_file": str(users_file),
            "query": _auth_query_settings(proxy),
            "salt_file": None if salt_file is None else str(salt_file),
        },
        "replay": proxy.replay,
        "server_library": proxy.server_library,
        "max_prepared": proxy.max_prepared,
        "worker_cgroups": list(WORKER_CGROUPS),
        "proxy_protocol": proxy.proxy_protocol,
        "admin": {
            "unix": str(admin_socket),
            "users": list(proxy.admin_users),
            "stats_users": list(proxy.stats_users),
            "names": list(proxy.admin_names),
        },
        "limits": {
            "max_clients": proxy.max_clients,
            "per_user": proxy.max_clients_per_user,
            "per_database": proxy.max_clients_per_database,
            "per_ip": proxy.max_clients_per_address,
            "memory_mb": proxy.memory_mb,
        },
        "times": {
            "hold_for_s": proxy.hold_for_s,
            "query_wait_s": proxy.query_wait_s,
            "server_connect_s": SERVER_CONNECT_S,
            "server_idle_s": proxy.server_idle_s,
            "server_lifetime_s": proxy.server_lifetime_s,
            "client_idle_s": proxy.client_idle_s,
            "idle_in_transaction_s": proxy.idle_in_transaction_s,
            "query_s": proxy.query_s,
        },
    }


def _listen_addresses(proxy: Proxy) -> list[Settings]:
    places: list[Settings] = [{"host": proxy.host, "port": proxy.port}]
    if proxy.socket_dir is not None:
        places.append({"unix": str(unix_socket_path(proxy.socket_dir, proxy.port)), "mode": "0777"})
    return places


def _client_tls_settings(proxy: Proxy) -> Settings:
    if proxy.tls_cert is None:
        return {"mode": "disable"}
    # The access rules decide which connections may do without TLS, as in pg_hba.conf.
    return {
        "mode": "allow",
        "cert": str(proxy.tls_cert),
        "key": str(proxy.tls_key),
        "client_ca": None if proxy.tls_client_ca is None else str(proxy.tls_client_ca),
    }


def _database_pool_settings(proxy: Proxy) -> dict[str, Settings]:
    common: Settings = {key: getattr(proxy, key) for key in _OF_ALL}
    if not proxy.databases:
        return {"*": common}
    return {
        name: {key: _pool_value_or_default(common, pool, key) for key in _OF_ALL}
        | {
            "replay": pool.replay,
            "dbname": pool.dbname,
            "settings": pool.settings,
            "query_wait_s": pool.query_wait_s,
            "max_clients": pool.max_clients or 0,
            "user": pool.user,
            "secret_file": None if pool.secret_file is None else str(pool.secret_file),
        }
        for name, pool in proxy.databases.items()
    }


def _pool_value_or_default(common: Settings, pool: ProxyPool, key: str) -> object:
    own: object = getattr(pool, key)
    return common[key] if own is None else own


def _auth_query_settings(proxy: Proxy) -> Settings | None:
    query = proxy.auth_query
    return None if query is None else dict(query) | {"secret_file": str(query.secret_file)}


def _hba_rules(proxy: Proxy) -> list[Settings]:
    if proxy.hba:
        return [dict(rule) for rule in proxy.hba]
    here = ("127.0.0.0/8", "::1/128")
    rules: list[Settings] = [{"type": "local", "method": "scram-sha-256"}]
    rules += [{"type": "host", "address": net, "method": "scram-sha-256"} for net in here]
    if proxy.tls_cert is not None:
        rules += [{"type": "hostssl", "address": "all", "method": "scram-sha-256"}]
    return rules
