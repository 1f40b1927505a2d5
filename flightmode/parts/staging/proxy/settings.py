"""The settings of a staging copy's proxy: those of production, with the copy as server.  Pure.

Its files are in the copy's directory, and are deleted with it.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.derived_values import client_hba_rules
from flightmode.config.proxy import ProxyPool
from flightmode.machine.nat_listen_address import listen_address
from flightmode.proxy.rust_proxy_settings import Settings, build_data_path_settings

USERS: Final = "proxy-users"
COPY: Final = "copy"
"""The name of its only server."""


def build_proxy_settings(config: Config, host: str, port: int, at: int, room: Path) -> Settings:
    """Build the settings.  The copy listens on `port`, and its proxy on `at`."""
    proxy = config.proxy
    ours = {
        "host": listen_address(host),
        "port": at,
        "socket_dir": None,
        "shards": 1,
        "proxy_protocol": False,
        "tls_cert": room / "server.crt",
        "tls_key": room / "server.key",
        "tls_client_ca": None,
        "auth_query": None,
        # Also offer each database under its real name, and drop production's passwords.
        "databases": {"*": ProxyPool()}
        | {name: pool.model_copy(update={"secret_file": None}) for name, pool in proxy.databases.items()},
    }
    changed = config.model_copy(update={"proxy": proxy.model_copy(update=ours)})
    users, authority = room / USERS, room / "ca.crt"
    settings = build_data_path_settings(changed, users_file=users, ca=authority, admin_socket=room / "none")
    return settings | {
        "nodes": {COPY: {"host": host, "port": port}},
        "server_tls": {"mode": "verify-full", "ca": str(authority)},
        "admin": {},
        "auth": {"rules": _build_access_rules(config), "users_file": str(users)},
    }


def _build_access_rules(config: Config) -> list[Settings]:
    """Admit the same clients as the cluster does, but always with TLS and a password."""
    return [
        {
            "type": "host" if each.method == "reject" else "hostssl",
            "database": each.database,
            "user": each.user,
            "address": each.address,
            "method": "reject" if each.method == "reject" else "scram-sha-256",
        }
        for each in client_hba_rules(config)
        if each.type != "local"
    ]


def pool_users(config: Config) -> set[str]:
    """Return the roles that the proxy's settings name.  They need a password in the copy."""
    pools = config.proxy.databases.values()
    return {*config.proxy.users, *(pool.user for pool in pools if pool.user is not None)}


def render_user_list(secrets: Mapping[str, str]) -> str:
    """Render the data path's user list: names with passwords or SCRAM secrets.

    A name with a line break, or one that is not valid UTF-8, can't be written and is left out.
    """
    fit = {name: secret for name, secret in secrets.items() if is_valid_proxy_user(name)}
    return "".join(f"{_double_quote(name)} {_double_quote(secret)}\n" for name, secret in fit.items())


def is_valid_proxy_user(name: str) -> bool:
    """Whether the role can log in through the proxy."""
    return name.isprintable()


def _double_quote(word: str) -> str:
    return '"' + word.replace('"', '""') + '"'
