"""Runs a container in a network of its own.  Usage: run-in-network SITE_PORT IMAGE_PORT SERVICES podman run ...

`run_image.py` starts this file if the web server's port is not the one that the site has on the machine.  Debian's
Python runs it, so it imports only the standard library.  It is PID 1 of podman's PID namespace, so no process of
the container outlives it.

It relays SITE_PORT on the machine to IMAGE_PORT in the container.  In the other direction, it relays SERVICES, a list
of HOST:PORT on the machine's loopback.  `slirp4netns` carries all other outgoing connections.  The relay and
`slirp4netns` use sockets of the application's user, so the firewall's rules apply.

Debian 12's pasta would do all this, but it stalls large transfers, and delays a response of two writes by 40 ms.  Any
port forwarder also accepts connections while the web server is down, so the entry can't retry them on another machine.
"""

import asyncio
import ctypes
import ipaddress
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

_SLIRP = (
    *("/usr/bin/slirp4netns", "--configure", "--mtu=65520", "--enable-ipv6", "--disable-host-loopback"),
    *("--enable-sandbox", "--enable-seccomp", "--cidr=192.0.0.0/25", "--netns-type=path"),
)
"""The default network is 10.0.2.0/24, which a cluster may use.  192.0.0.0/24 is reserved by RFC 6890."""
_RESOLVERS = {4: "192.0.0.3", 6: "fd00::3"}
"""The addresses at which slirp4netns forwards DNS queries to the machine's first resolver, by IP version."""
_SETTINGS = {"ipv4/ip_unprivileged_port_start": "0", "ipv6/conf/default/accept_dad": "0"}
"""As in Docker, any user may listen on a port below 1024.  Duplicate address detection would delay IPv6."""
_LOOPBACK = "127.0.0.1"
_CLONE_NEWNET = 0x40000000
_TCP_LISTEN = "0A"
_READ_BYTES = 2**16
_FLUSH_S = 5.0
_POLL_S = 0.05


class _Network:
    """A new network namespace, with a thread that stays in it.  We lack the capability to switch back with setns."""

    def __init__(self) -> None:
        self.inside = ThreadPoolExecutor(1)
        self.path = self.inside.submit(self._create).result()

    def _create(self) -> str:
        if ctypes.CDLL(None, use_errno=True).unshare(_CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "can't create a network namespace")
        for name, value in _SETTINGS.items():
            with suppress(FileNotFoundError):
                Path("/proc/sys/net", name).write_text(value)
        return f"/proc/{os.readlink('/proc/thread-self')}"

    def is_listening(self, port: int) -> bool:
        tables = Path(self.path, "net").glob("tcp*")
        rows = (line.split() for table in tables for line in table.read_text().splitlines())
        return any(row[1].endswith(f":{port:04X}") and row[3] == _TCP_LISTEN for row in rows)

    def connect_outside(self) -> subprocess.Popen[bytes]:
        """Start slirp4netns, and wait until it works."""
        ready, signaller = os.pipe()
        words = [*_SLIRP, f"--ready-fd={signaller}", f"{self.path}/ns/net", "tap0"]
        slirp = subprocess.Popen(words, env={}, pass_fds=[signaller], stdout=subprocess.DEVNULL)
        os.close(signaller)
        if not os.read(ready, 1):
            raise OSError("slirp4netns has failed. The application's user must be able to open /dev/net/tun")
        return slirp


class _Relay:
    """Passes connections between the machine and the namespace."""

    def __init__(self, network: _Network) -> None:
        self._network = network
        self._loop = asyncio.get_running_loop()
        self._tasks = set[asyncio.Task[None]]()
        self._responses = set[asyncio.Task[None]]()
        """The tasks that copy from the web server."""

    async def publish(self, site_port: int, image_port: int) -> None:
        """Listen on the site's port while the web server listens on its own."""
        is_refused = asyncio.Event()

        async def pass_in(client: socket.socket) -> None:
            with client, await self._loop.run_in_executor(self._network.inside, socket.socket) as server:
                if await self._connect(server, (_LOOPBACK, image_port)):
                    await asyncio.gather(
                        self._copy(client, server), _start(self._copy(server, client), self._responses)
                    )
                elif not self._network.is_listening(image_port):
                    is_refused.set()

        while True:
            while not self._network.is_listening(image_port):  # noqa: ASYNC110 - the kernel has no such event
                await asyncio.sleep(_POLL_S)
            is_refused.clear()
            with socket.create_server((_LOOPBACK, site_port), backlog=socket.SOMAXCONN) as listener:
                self._accept_each(listener, pass_in)
                try:
                    await is_refused.wait()
                finally:
                    self._loop.remove_reader(listener)

    def offer(self, service: str) -> None:
        """Let the namespace reach this address of the machine."""
        host, _, port = service.rpartition(":")
        address = (host.strip("[]"), int(port))
        family = socket.AF_INET6 if ":" in host else socket.AF_INET

        async def pass_out(client: socket.socket) -> None:
            with client, socket.socket(family) as server:
                if await self._connect(server, address):
                    await asyncio.gather(self._copy(client, server), self._copy(server, client))

        listening = self._network.inside.submit(socket.create_server, address, family=family, backlog=socket.SOMAXCONN)
        self._accept_each(listening.result(), pass_out)

    async def flush(self) -> None:
        """Wait up to `_FLUSH_S` for the exited web server's last responses to be relayed."""
        if self._responses:
            await asyncio.wait(self._responses, timeout=_FLUSH_S)

    def _accept_each(
        self, listener: socket.socket, serve: Callable[[socket.socket], Coroutine[Any, Any, None]]
    ) -> None:
        def accept() -> None:
            # The client has left, or must wait for a free descriptor.
            with suppress(OSError):
                _start(serve(_tune(listener.accept()[0])), self._tasks)

        self._loop.add_reader(_tune(listener), accept)

    async def _connect(self, server: socket.socket, address: tuple[str, int]) -> bool:
        try:
            await self._loop.sock_connect(_tune(server), address)
        except OSError:
            return False
        return True

    async def _copy(self, source: socket.socket, target: socket.socket) -> None:
        """Copy one direction until EOF or an error.  The other continues, because a response may still be unread."""
        with suppress(OSError):
            while rest := await self._copy_until_full(source, target):
                await self._loop.sock_sendall(target, rest)
        with suppress(OSError):
            target.shutdown(socket.SHUT_WR)

    async def _copy_until_full(self, source: socket.socket, target: socket.socket) -> bytes:
        """Copy until the target is full, and return the unsent bytes, or none at EOF.  `sock_recv` would be slower."""
        outcome: asyncio.Future[bytes] = self._loop.create_future()

        def pass_on() -> None:
            if not outcome.done() and (rest := _pass_once(source, target)) is not None:
                outcome.set_result(rest)

        descriptor = source.fileno()
        self._loop.add_reader(descriptor, pass_on)
        try:
            return await outcome
        finally:
            self._loop.remove_reader(descriptor)


def _pass_once(source: socket.socket, target: socket.socket) -> bytes | None:
    """Copy one block.  Return None to continue, the unsent bytes if the target is full, or b'' at EOF or an error."""
    data = b""
    try:
        data = source.recv(_READ_BYTES)
        return (data[target.send(data) :] or None) if data else b""
    except BlockingIOError:
        return data or None
    except OSError:
        return b""


def _tune(connection: socket.socket) -> socket.socket:
    connection.setblocking(False)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def _start(work: Coroutine[Any, Any, None], running: set[asyncio.Task[None]]) -> Awaitable[None]:
    task = asyncio.create_task(work)
    running.add(task)
    task.add_done_callback(running.discard)
    return task


def _list_resolver_options() -> list[str]:
    """Return --dns if the machine's resolver is on its loopback.  The container can reach any other directly."""
    with suppress(FileNotFoundError, ValueError):
        if first := re.search(r"(?m)^nameserver\s+(\S+)", Path("/etc/resolv.conf").read_text(errors="replace")):
            address = ipaddress.ip_address(first[1])
            return [f"--dns={_RESOLVERS[address.version]}"] if address.is_loopback else []
    return []


async def _await_end(container_pid: int, slirp_pid: int) -> int:
    """Return podman's exit status, as a shell would.  As PID 1, this also reaps orphans."""
    has_news = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGCHLD, has_news.set)
    while True:
        has_news.clear()
        pid, status = os.waitpid(-1, os.WNOHANG)  # noqa: ASYNC222 - it does not block
        if pid == slirp_pid:
            raise OSError("slirp4netns has ended")
        if pid == container_pid:
            code = os.waitstatus_to_exitcode(status)
            return code if code >= 0 else 128 - code
        if not pid:
            await has_news.wait()


async def _run(site_port: int, image_port: int, services: list[str], podman: list[str]) -> int:
    network = _Network()
    slirp = network.connect_outside()
    relay = _Relay(network)
    for service in services:
        relay.offer(service)
    # Raw sockets would work in this namespace, because the container's root owns it.
    words = [*podman[:2], "--cap-drop=NET_RAW", *_list_resolver_options(), *podman[2:]]
    container = network.inside.submit(lambda: subprocess.Popen(words)).result()
    end = asyncio.create_task(_await_end(container.pid, slirp.pid))
    publishing = asyncio.create_task(relay.publish(site_port, image_port))
    await asyncio.wait((end, publishing), return_when=asyncio.FIRST_COMPLETED)
    if publishing.done():
        publishing.result()
    publishing.cancel()
    status = end.result()
    await relay.flush()
    return status


def main() -> None:
    site_port, image_port, services, *podman = sys.argv[1:]
    try:
        status = asyncio.run(_run(int(site_port), int(image_port), services.split(), podman))
    except OSError as failure:
        sys.exit(f"flightmode: the network for the image's port {image_port} has failed: {failure}")
    sys.exit(status)


if __name__ == "__main__":
    main()
