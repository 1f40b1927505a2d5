"""`python -m flightmode.daemon.cache_proxy DIRECTORY RUN_DIR`: reloads the cache's local address.

The running HAProxy gets the new certificates and the new password, and its clients stay connected.
This program fails if anything else has changed.  Source: HAProxy's management guide, section 9.3.
"""

import os
import socket
import sys
import time
from pathlib import Path
from typing import Final

from flightmode.model.app import cache
from flightmode.path_exists import path_exists
from flightmode.signals import reset_signals

_UNIT: Final = Path("/etc/systemd/system", cache.PROXY)
_WITHIN_S: Final = 30.0
_HAS_NEW_CAS: Final = "has-new-cas"
"""A file in the run directory.  After new CAs, HAProxy 2.6 only pretends to take a certificate,
and then crashes at the next CAs."""


def reload_proxy(directory: Path, run_dir: Path) -> None:
    """Load the secrets, and note when.  Raises OSError."""
    admin, marker = run_dir / cache.PROXY_ADMIN, run_dir / cache.STARTED
    began_ns = time.time_ns()
    # HAProxy creates its socket when it starts.
    for path in (directory / cache.PROXY_CONF, directory / cache.PROXY_STATE, _UNIT):
        if path_exists(path) and _is_newer(path, admin):
            raise OSError(f"{path.name} has changed")
    loaded = marker if path_exists(marker) else admin
    if _is_newer(certificate := directory / "tls/peer.pem", loaded):
        if path_exists(run_dir / _HAS_NEW_CAS):
            raise OSError("HAProxy takes no certificate after new CAs")
        _update_haproxy_tls_file(admin, "cert", certificate)
    if _is_newer(authorities := directory / "tls/ca.crt", loaded):
        (run_dir / _HAS_NEW_CAS).touch()
        _update_haproxy_tls_file(admin, "ca-file", authorities)
    logins = directory / cache.PROXY_LOGIN
    if _send_admin_command(admin, f"set map {logins} {logins.read_text().strip()}"):
        raise OSError(f"HAProxy refuses {logins.name}")
    marker.touch()
    os.utime(marker, ns=(began_ns, began_ns))


def _is_newer(path: Path, other: Path) -> bool:
    return path.stat().st_mtime_ns > other.stat().st_mtime_ns


def _update_haproxy_tls_file(admin: Path, kind: str, path: Path) -> None:
    # An interrupted run may have left a transaction open.
    _send_admin_command(admin, f"abort ssl {kind} {path}")
    _send_admin_command(admin, f"set ssl {kind} {path} <<\n{path.read_text().strip()}\n")
    if "Success!" not in (said := _send_admin_command(admin, f"commit ssl {kind} {path}")):
        raise OSError(f"HAProxy refuses {path.name}: {said}")


def _send_admin_command(admin: Path, command: str) -> str:
    with socket.socket(socket.AF_UNIX) as link:
        link.settimeout(_WITHIN_S)
        link.connect(str(admin))
        link.sendall(f"{command}\n".encode())
        with link.makefile(errors="replace") as answer:
            return answer.read().strip()


if __name__ == "__main__":
    reset_signals()
    try:
        reload_proxy(*map(Path, sys.argv[1:]))
    except OSError as failure:
        sys.exit(str(failure) or "HAProxy does not answer")
