"""The setup that `test_hostile.py` shares with other tests."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from bench.harness.postgres_servers import HOST
from bench.pooling.proxy_peers import Flightmode, Front
from tests.integration.proxy.frames import Script, Sham, Wire, sham
from tests.integration.proxy.stage import PATIENT_LOGINS
from tests.integration.server_dirs import room
from tests.wait import NEVER_S, WAIT_S


@contextmanager
def proxy(base: Path, port: int, **changed: object) -> Iterator[Flightmode]:
    front = Front(base, {"ams": port}, "ams", pool_size=2, secrets={"postgres": ""})
    defaults = {"times": PATIENT_LOGINS, "limits": {"preauth_s": NEVER_S, "max_clients": 5000}}
    made = Flightmode(front, **(defaults | changed))
    with ExitStack() as stack:
        stack.callback(made.stop)
        made.start()
        yield made


@contextmanager
def before(script: Script, **changed: object) -> Iterator[tuple[Flightmode, Sham]]:
    """Start a proxy in front of a fake server that runs `script`."""
    with (
        room("fm-hostile-") as base,
        sham(script) as server,
        proxy(base, server.port, **changed) as made,
    ):
        yield made, server


def raw(made: Flightmode, sent: bytes) -> Wire:
    wire = Wire(socket.create_connection((HOST, made.port), timeout=WAIT_S))
    wire.send(sent)
    return wire
