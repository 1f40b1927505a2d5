"""The path of the proxy's Unix socket."""

from pathlib import Path
from typing import Final

SOCKET_DIR: Final = "/run/flightmode-proxy"
"""The value of `proxy.socket_dir` that messages and the docs suggest."""
SOCKET_PATH_BYTES: Final = 107
"""The longest path of a Unix socket (unix(7))."""


def unix_socket_path(directory: Path, port: int) -> Path:
    """Return the path at which libpq expects the socket of this port."""
    return directory / f".s.PGSQL.{port}"
