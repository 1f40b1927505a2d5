"""How a person reaches a node: its API, and its SSH login."""

import shlex
from dataclasses import dataclass
from pathlib import Path
from typing import Final

API_PORT: Final = 8008
"""This and the next constants are defaults, which flightmode.toml can override."""
TLS_DIRECTORY: Final = Path("/etc/flightmode/tls")
SSH_USER: Final = "root"
SSH_PORT: Final = 22


STALE_S: Final = 5.0
"""An agent looks each second.  One that hangs still shows its last picture; others know better."""


@dataclass(frozen=True, slots=True)
class Contact:
    """One node."""

    host: str
    port: int = API_PORT

    @property
    def url(self) -> str:
        """Without a slash at its end."""
        return f"https://{bracketed(self.host)}:{self.port}"


def bracketed(host: str) -> str:
    """An IPv6 address as it stands in a URL."""
    return f"[{host}]" if ":" in host else host


def ssh_login(host: str, user: str, port: int, key: Path | None) -> str:
    """The words that a person types after `ssh` to log in to that host."""
    with_key = [] if key is None else ["-i", str(key)]
    at_port = [] if port == SSH_PORT else ["-p", str(port)]
    return shlex.join([*with_key, *at_port, f"{user}@{host}"])
