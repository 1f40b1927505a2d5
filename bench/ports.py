"""Finds free ports for servers that are started later, stopped, and started again."""

import socket
from collections.abc import Iterator
from functools import cache
from itertools import cycle

_FIRST, _LANES, _LANE = 10_000, 22, 1_000
"""All below 32768, where those begin that the kernel gives away: one of them may be anybody's
before its server listens, and a client that had it keeps it for a minute after its end."""


def free_port() -> int:
    """One that nobody has now, and that no other run of tests or benchmarks is given."""
    return next(port for port in _ours() if _is_free(port))


@cache
def _ours() -> Iterator[int]:
    """A thousand for this process alone, in turn."""
    for lane in range(_LANES):
        lock = socket.socket(socket.AF_UNIX)
        try:
            lock.bind(f"\0flightmode-ports-{lane}")
        except OSError:
            lock.close()
            continue
        lock.detach()  # It stays as long as this process, and no longer.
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
