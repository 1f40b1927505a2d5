"""Starts a server with the proxy in front of it, and has helpers to query and control both."""

import json
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

import psycopg
from psycopg.rows import dict_row

from bench.harness.postgres_servers import BIN, HOST, Server, give
from bench.pooling.proxy_peers import Flightmode, Front
from tests.integration.server_dirs import room
from tests.wait import NEVER_S, WAIT_S, until_blocking

Rows = list[dict[str, Any]]
PATIENT = {"hold_for_s": NEVER_S, "query_wait_s": NEVER_S}
"""A proxy with these times never gives up on a client. So an answer shows that it was not held."""
PATIENT_LOGINS = PATIENT | {"server_connect_s": WAIT_S}
"""Like `PATIENT`, and a login to a server may take longer than the default of one second.

A held client waits at least `server_connect_s`, so a test that shortens `hold_for_s` can't use it.
"""


@dataclass
class Stage:
    server: Server
    proxy: Flightmode
    base: Path

    def connect(self, **options: Any) -> psycopg.Connection[tuple[Any, ...]]:
        address: dict[str, Any] = {"host": HOST, "port": self.proxy.port, "user": "postgres"}
        address |= {"dbname": "postgres", "autocommit": True, "connect_timeout": WAIT_S}
        return psycopg.connect(**(address | options))

    @contextmanager
    def console(self, **options: Any) -> Iterator[Console]:
        """Connect to the admin console: through its Unix socket, unless `options` differ."""
        by_file: dict[str, Any] = {
            "host": str(self.proxy.base),
            "user": "anybody",
            "dbname": "flightmode",
        }
        by_file["prepare_threshold"] = None
        with self.connect(**({"port": 1} | by_file | options)) as connection:
            yield Console(connection)

    def tell(self, line: dict[str, object]) -> None:
        """Send the proxy a command or new settings, as the launcher would. It does not wait."""
        _tell(self.proxy, line)

    def sql(self, text: str) -> object:
        """Run a query directly on the server, and return its first value."""
        with self.server.connect() as connection:
            row = connection.execute(text.encode()).fetchone()
        assert row is not None
        return row[0]


@dataclass
class Console:
    connection: psycopg.Connection[tuple[Any, ...]]

    def __call__(self, text: str) -> Rows:
        with self.connection.cursor(row_factory=dict_row) as cursor:
            cursor.execute(text.encode())
            return cursor.fetchall() if cursor.description else []

    def one(self, text: str, **where: object) -> dict[str, Any]:
        """Return the only row that has the values in `where`."""
        found = [row for row in self(text) if where.items() <= row.items()]
        assert len(found) == 1, found
        return found[0]


@contextmanager
def reloaded(proxy: Flightmode, **sections: Mapping[str, object]) -> Iterator[None]:
    """Change some of the proxy's settings for the length of a block.

    A short timeout then applies only to the step that must run into it, and not to the logins and
    queries around it, which a busy machine may delay.
    """
    before = proxy.changed
    merged = {name: {**cast("Any", before.get(name, {})), **new} for name, new in sections.items()}
    _reload(proxy, before | merged)
    try:
        yield
    finally:
        _reload(proxy, before)


def _reload(proxy: Flightmode, changed: dict[str, object]) -> None:
    def reloads() -> int:
        return (proxy.base / "log").read_text(errors="replace").count("reloaded, for")

    proxy.changed, before = changed, reloads()
    _tell(proxy, {"config": proxy.config()})
    until_blocking(reloads, "the proxy has its new settings", equals=before + 1)


def _tell(proxy: Flightmode, line: dict[str, object]) -> None:
    assert proxy.process is not None
    assert proxy.process.stdin is not None
    proxy.process.stdin.write(json.dumps(line).encode() + b"\n")
    proxy.process.stdin.flush()


def resident_kb(made: Flightmode) -> int:
    return _memory_kb(made, "VmRSS")


def most_resident_kb(made: Flightmode) -> int:
    return _memory_kb(made, "VmHWM")


def _memory_kb(made: Flightmode, kind: str) -> int:
    """Read one of the proxy's memory figures from `/proc/PID/status`."""
    assert made.process is not None
    status = Path(f"/proc/{made.process.pid}/status").read_text()
    return int(status.split(f"{kind}:")[1].split()[0])


def certificate(base: Path, name: str = "flightmode") -> dict[str, object]:
    """Write `server.crt` and `server.key` into `base`. Return the `client_tls` settings."""
    cert, key = base / "server.crt", base / "server.key"
    ask = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-sha256"]
    place = ["-subj", f"/CN={name}", "-keyout", str(key), "-out", str(cert)]
    subprocess.run([*ask, *place], check=True, capture_output=True)
    for path in (cert, key):
        give(path)
    return {"mode": "allow", "cert": str(cert), "key": str(key)}


@contextmanager
def staged(
    *,
    shards: int = 1,
    settings: str = "",
    method: str = "trust",
    bin_dir: Path = BIN,
    pool_size: int = Front.pool_size,
    library_flags: tuple[str, ...] = (),
    **changed: object,
) -> Iterator[Stage]:
    """Start a server and a proxy. The console listens on the Unix socket for port 1.

    Each of `changed` is a section of the proxy's settings, or a function that returns one. Such a
    function gets a directory for its files.
    """
    with room("fm-proxy-") as base, ExitStack() as stack:
        server = Server(base, "ams", settings=settings, method=method, bin_dir=bin_dir, library_flags=library_flags)
        server.create()
        stack.callback(server.kill)
        server.start()
        front = Front(base, {"ams": server.port}, "ams", secrets={"postgres": "any", "app": "app"}, pool_size=pool_size)
        proxy = Flightmode(front, shards=shards)
        admin = {"unix": str(proxy.base / ".s.PGSQL.1"), "users": ["ops"], "stats_users": ["watch"]}
        made = {name: of(base) if callable(of) else of for name, of in changed.items()}
        proxy.changed |= {"admin": admin, "times": PATIENT} | made
        stack.callback(proxy.stop)
        proxy.start()
        yield Stage(server, proxy, base)
