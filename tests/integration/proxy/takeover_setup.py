"""The setup that `test_takeover.py` shares with other tests."""

import json
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg

from bench.harness.postgres_servers import HOST, Server
from bench.pooling.proxy_peers import Flightmode, Front
from flightmode import _native
from flightmode.proxy.process_takeover_protocol import (
    TakeoverReceiver,
    TakeoverSender,
)
from tests.integration.proxy.stage import certificate
from tests.integration.server_dirs import room
from tests.wait import WAIT_S


@dataclass
class Hall:
    """A server, and proxies in front of it that all have the same settings."""

    server: Server
    base: Path
    port: int
    settings: str
    stack: ExitStack

    def proxy(self, sockets: list[int] | None = None) -> _native.Proxy:
        made = _native.Proxy(self.settings, sockets or [])
        self.stack.callback(made.stop)
        made.topology(json.dumps({"term": 1, "revision": 1, "primary": "ams"}))
        return made

    def connect(self, **options: Any) -> psycopg.Connection[tuple[Any, ...]]:
        address: dict[str, Any] = {"host": HOST, "port": self.port, "user": "postgres"}
        address |= {
            "dbname": "postgres",
            "autocommit": True,
            "connect_timeout": WAIT_S,
            "sslmode": "disable",
        }
        return self.stack.enter_context(psycopg.connect(**(address | options)))

    def links(self) -> tuple[socket.socket, socket.socket]:
        here, there = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.stack.callback(here.close)
        self.stack.callback(there.close)
        return here, there


@contextmanager
def hall(shards: int = 1, pool_mode: str = "transaction") -> Iterator[Hall]:
    with room("fm-takeover-") as base, ExitStack() as stack:
        server = Server(base, "ams")
        server.create()
        stack.callback(server.kill)
        server.start()
        front = Front(base, {"ams": server.port}, "ams", secrets={"postgres": "any"})
        # This object only builds the settings. The proxies run in this process.
        tls = certificate(base, "proxy")
        model = Flightmode(front, program=Path("none"), shards=shards, client_tls=tls)
        model.changed["databases"] = {"*": {"pool_mode": pool_mode, "pool_size": 5}}
        (model.base / "users.txt").write_text('"postgres" "any"\n')
        (model.base / "users.txt").chmod(0o600)
        yield Hall(server, base, model.port, json.dumps(model.config()), stack)


@dataclass
class Handing:
    """A takeover in progress, with one thread for the old proxy and one for the new."""

    new: _native.Proxy
    giver: TakeoverSender
    heir: TakeoverReceiver
    threads: list[threading.Thread]

    def done(self) -> bool:
        return not any(thread.is_alive() for thread in self.threads)


def hand_over(here: Hall, old: _native.Proxy, before: Handing | None = None) -> Handing:
    """Start a takeover from `old`. `before` is the takeover in which `old` was the new proxy."""
    to_heir, to_old = here.links()
    inherits = (lambda: False) if before is None else before.threads[1].is_alive
    giver = TakeoverSender(to_heir, old, inherits=inherits)
    threads = [threading.Thread(target=lambda: giver.send_listening_sockets() and giver.hand_over_clients())]
    threads[0].start()
    kind, sockets, _, _ = socket.recv_fds(to_old, 16, 64)
    assert kind == b"L"
    new = here.proxy(list(sockets))
    heir = TakeoverReceiver(to_old, list(sockets))
    heir.announce_ready()
    threads.append(
        threading.Thread(target=heir.adopt_all_clients, args=(new, _native.check_parcel)),
    )
    threads[1].start()
    here.stack.callback(lambda: [thread.join(WAIT_S) for thread in threads])
    return Handing(new, giver, heir, threads)


def count(here: Hall, sql: str) -> int:
    with here.server.connect() as connection:
        row = connection.execute(sql.encode()).fetchone()
    assert row is not None
    return int(str(row[0]))
