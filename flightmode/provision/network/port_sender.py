"""A program for hosts: sends the probes of a port check.  It uses only the standard library.

Its arguments are `NAME FIRST ME WAIT_S SAMPLES TARGET...`, with targets such as `10.0.0.2/tcp/5432`.
The probes come from the port FIRST + ME, by which port_watcher.py knows the sender.
"""

import errno
import select
import socket
import struct
import sys
import time
from collections.abc import Iterator
from functools import cache
from typing import Any

_DATAGRAMS = 6
_SAMPLE_WITHIN_S = 0.9
"""Linux repeats a SYN after one second."""
_TCP_INFO = struct.Struct("68x I 28x I")
"""tcpi_rtt and tcpi_total_retrans (tcp(7)).  The kernel takes the time, so a busy processor adds nothing."""


def _name_error(number: int | None) -> str:
    return errno.errorcode.get(number or 0, "unsent")


@cache
def _resolve_address(host: str, port: str) -> tuple[int, Any]:
    family, *_, address = socket.getaddrinfo(host.encode(), port, type=socket.SOCK_STREAM)[0]
    return family, address


def _start_connection(target: str, from_port: int) -> socket.socket | str:
    """Return a socket that is connecting, or the outcome if it has failed already."""
    host, over, port = target.split("/")
    try:
        family, address = _resolve_address(host, port)
        link = socket.socket(family, socket.SOCK_STREAM if over == "tcp" else socket.SOCK_DGRAM)
    except OSError as failure:
        return _name_error(failure.errno)
    link.setblocking(False)
    link.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        link.bind(("", from_port))
    except OSError:
        return "unsent"
    error = link.connect_ex(address)
    return link if error in (0, errno.EINPROGRESS) else _name_error(error)


def _await_handshakes(links: dict[socket.socket, str], within_s: float) -> Iterator[tuple[socket.socket, int]]:
    """Yield each socket whose handshake ends in time, with its errno or 0."""
    waiting, until_s = set(links), time.monotonic() + within_s
    while waiting and (ended := select.select([], waiting, [], max(0, until_s - time.monotonic()))[1]):
        for link in ended:
            waiting.remove(link)
            yield link, link.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)


def _send_datagrams(links: dict[socket.socket, str], message: bytes) -> dict[str, str]:
    """Send several to each target, because one may get lost."""
    outcomes = {}
    for _ in range(_DATAGRAMS if links else 0):
        for link, target in links.items():
            try:
                link.send(message)
                outcomes[target] = "sent"
            except OSError as failure:
                outcomes.setdefault(target, _name_error(failure.errno))
        time.sleep(0.05)
    return outcomes


def try_targets(targets: list[str], from_port: int, message: bytes, wait_s: float) -> dict[str, str]:
    """Try all at once, and return the outcome of each."""
    outcomes = dict.fromkeys(targets, "silent")
    tcp: dict[socket.socket, str] = {}
    udp: dict[socket.socket, str] = {}
    for target in outcomes:
        started = _start_connection(target, from_port)
        if isinstance(started, str):
            outcomes[target] = started
        else:
            (tcp if started.type == socket.SOCK_STREAM else udp)[started] = target
    outcomes.update(_send_datagrams(udp, message))
    for link, error in _await_handshakes(tcp, wait_s):
        outcomes[tcp[link]] = _name_error(error) if error else "connected"
    for link in (*tcp, *udp):
        link.close()
    return outcomes


def print_round_trips(targets: dict[str, str]) -> None:
    """Time one handshake with each host, at its target.  One with a lost packet is no sample."""
    started = {host: _start_connection(target, 0) for host, target in targets.items()}
    hosts = {link: host for host, link in started.items() if not isinstance(link, str)}
    for link, error in _await_handshakes(hosts, _SAMPLE_WITHIN_S):
        trip_us, repeats = _TCP_INFO.unpack(link.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size))
        if trip_us and not error and not repeats:
            print("trip", hosts[link], trip_us)
    for link in hosts:
        link.close()


def main() -> None:
    """Print each target's outcome, and then the round trips to each host's first open port."""
    name, first, me, wait_s, samples, *targets = sys.argv[1:]
    first_open: dict[str, str] = {}
    for target, outcome in try_targets(targets, int(first) + int(me), f"{name} {me}".encode(), float(wait_s)).items():
        print("tried", target, outcome)
        if outcome == "connected":
            first_open.setdefault(target.partition("/")[0], target)
    for _ in range(int(samples)):
        print_round_trips(first_open)


if __name__ == "__main__":
    main()
