"""How a person reaches a node: its API, and its SSH login."""

import shlex
from dataclasses import dataclass
from ipaddress import IPv6Address, ip_address
from pathlib import Path
from typing import Final

API_PORT: Final = 8008
"""This and the next constants are defaults, which flightmode.toml can override."""
TLS_DIRECTORY: Final = Path("/etc/flightmode/tls")
SSH_USER: Final = "root"
SSH_PORT: Final = 22

LOOPBACK_BY_WILDCARD: Final = {"0.0.0.0": "127.0.0.1", "::": "::1", "*": "127.0.0.1"}


STALE_S: Final = 5.0
"""A status older than this is stale, so other nodes are preferred. An agent updates its status
every second, but the API of a hung agent keeps serving the last one."""


@dataclass(frozen=True, slots=True)
class NodeContact:
    """The address of one node's API."""

    host: str
    port: int = API_PORT

    @property
    def url(self) -> str:
        """The API's base URL, without a trailing slash."""
        return f"https://{bracket_ipv6(self.host)}:{self.port}"


def bracket_ipv6(host: str) -> str:
    """Return the host as written in a URL, where an IPv6 address needs brackets."""
    return f"[{host}]" if ":" in host else host


def canonical_host(host: str) -> str:
    """Return the one spelling of an address or host name.  An IPv6 address has many."""
    try:
        address = ip_address(host)
    except ValueError:
        return host.lower()
    return str(address.ipv4_mapped or address if isinstance(address, IPv6Address) else address)


def ssh_login_arguments(host: str, user: str, port: int, key: Path | None) -> str:
    """Return the arguments that a person types after `ssh` to log in to the host."""
    with_key = [] if key is None else ["-i", str(key)]
    at_port = [] if port == SSH_PORT else ["-p", str(port)]
    return shlex.join([*with_key, *at_port, f"{user}@{host}"])
