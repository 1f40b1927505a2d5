"""Checks that PostgreSQL's port is free.  Otherwise it exits, with the reason only in its log."""

import errno
import socket

from flightmode.errors import PostgresPortTaken


def check_port_free(host: str, port: int, *, on_all: bool = False) -> None:
    """Try to bind the port as PostgreSQL does (SO_REUSEADDR).  Raises PostgresPortTaken.

    Other errors are left to PostgreSQL, which knows all of its addresses.  `on_all` is for
    `listen_addresses = '*'`.  If any IPv4 address has the port taken, PostgreSQL would then start
    with IPv6 alone, and the other way round.
    """
    if on_all:
        host = "::" if ":" in host else "0.0.0.0"
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    except socket.gaierror:
        return
    for family, kind, protocol, _, address in found:
        with socket.socket(family, kind, protocol) as trial:
            trial.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:
                trial.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            try:
                trial.bind(address)
            except OSError as wrong:
                if wrong.errno == errno.EADDRINUSE:
                    text = f"another program is listening on {host}:{port}, which PostgreSQL needs"
                    hint = f"ss -ltnp 'sport = :{port}'"
                    raise PostgresPortTaken(text, hint=hint) from None
