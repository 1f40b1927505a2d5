"""Runs Debian's pebble, a small ACME authority for tests.  It asks only the given DNS server."""

import json
import socket
import ssl
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.pki.authority import CertificateAuthority

_STARTS_S: Final = 60.0


@dataclass(frozen=True, slots=True)
class Pebble:
    """A running authority.  It forgets its accounts and its root when it stops."""

    directory: str
    """The value for `entry.acme_directory`."""
    roots: str
    """The content of the secret `entry-ca`: the roots of its API and of what it issues, in PEM."""
    log: Path

    def trust(self) -> ssl.SSLContext:
        """Return the context of a client that trusts only this authority."""
        return ssl.create_default_context(cadata=self.roots)

    def issued(self) -> int:
        """Return how many certificates it has issued."""
        return self.log.read_text().count("Issued certificate serial")

    def orders(self) -> int:
        """Return how many orders it has taken."""
        return self.log.read_text().count("Added order ")


@contextmanager
def real_pebble(
    room: Path,
    *,
    dns: tuple[str, int],
    address: str = "127.0.0.1",
    http_port: int = 80,
    lifetime_s: int = 90 * 86400,
    bad_nonces_percent: int = 0,
    program: str = "pebble",
) -> Iterator[Pebble]:
    """Run an authority on a free port of `address`, which may be that of a bridge.

    It resolves names at `dns`, an IPv4 address and a port, and fetches challenges from `http_port`.
    It validates each order afresh, and without its usual random pauses.
    """
    room.mkdir(parents=True, exist_ok=True)
    own = CertificateAuthority.create("pebble")
    own.issue_node("pebble", (address,)).save(room, "api")
    api, management = (f"{address}:{port}" for port in _free_ports(address))
    settings = {
        "listenAddress": api,
        "managementListenAddress": management,
        "certificate": str(room / "api.crt"),
        "privateKey": str(room / "api.key"),
        "httpPort": http_port,
        "certificateValidityPeriod": lifetime_s,
    }
    (room / "pebble.json").write_text(json.dumps({"pebble": settings}))
    environment = {
        "PATH": "/usr/bin",
        "PEBBLE_VA_NOSLEEP": "1",
        "PEBBLE_AUTHZREUSE": "0",
        "PEBBLE_WFE_NONCEREJECT": str(bad_nonces_percent),
    }
    argv = (program, "-config", str(room / "pebble.json"), "-dnsserver", f"{dns[0]}:{dns[1]}")
    log = room / "pebble.log"
    with log.open("wb") as output:
        process = subprocess.Popen(argv, env=environment, stdout=output, stderr=output)
    try:
        trust = ssl.create_default_context(cadata=own.pem.decode())
        root = _first_answer(f"https://{management}/roots/0", trust, process, log)
        _first_answer(f"https://{api}/dir", trust, process, log)
        yield Pebble(f"https://{api}/dir", own.pem.decode() + root, log)
    finally:
        process.kill()
        process.wait()


def _free_ports(address: str) -> list[int]:
    with ExitStack() as held:
        sockets = [held.enter_context(socket.create_server((address, 0))) for _ in range(2)]
        return [each.getsockname()[1] for each in sockets]


def _first_answer(url: str, trust: ssl.SSLContext, process: subprocess.Popen[bytes], log: Path) -> str:
    direct = urllib.request.ProxyHandler({})
    opener = urllib.request.build_opener(direct, urllib.request.HTTPSHandler(context=trust))
    ends_s = time.monotonic() + _STARTS_S
    while True:
        try:
            with opener.open(url, timeout=_STARTS_S) as reply:
                return str(reply.read().decode())
        except OSError as failure:
            if process.poll() is not None or time.monotonic() > ends_s:
                raise RuntimeError(f"pebble does not start:\n{log.read_text()}") from failure
            time.sleep(0.05)
