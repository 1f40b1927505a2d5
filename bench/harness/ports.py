"""Finds free ports for servers that are started later, stopped, and started again."""

import socket
from collections.abc import Iterator
from functools import cache
from itertools import cycle

_FIRST, _LANES, _LANE = 10_000, 22, 1_000
"""These ports are below 32768, where the kernel's ephemeral ports begin. Any client could take an
ephemeral port before the server listens on it, and would block it for a minute after closing."""


def free_port() -> int:
    """Return a port that is unused now, and that no other test or benchmark process gets."""
    return next(port for port in _ours() if _is_free(port))


@cache
def _ours() -> Iterator[int]:
    """Reserve a thousand ports for this process, and cycle through them."""
    for lane in range(_LANES):
        lock = socket.socket(socket.AF_UNIX)
        try:
            lock.bind(f"\0flightmode-ports-{lane}")
        except OSError:
            lock.close()
            continue
        lock.detach()  # The lock lasts until this process exits.
        begin = _FIRST + lane * _LANE
        return cycle(range(begin, begin + _LANE))
    raise RuntimeError(f"{_LANES} runs have taken all ports")


def _is_free(port: int) -> bool:
    with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
        try:
            tcp.bind(("", port))
            udp.bind(("", port))
        except OSError:
            return False
    return True
