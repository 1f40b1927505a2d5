"""An SSH server on loopback that runs real commands, on a real terminal if the client asks."""

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import asyncssh

from bench.harness.ports import free_port
from flightmode.process import _kill_process_group
from flightmode.remote.ssh_pool import close_masters
from tests.wait import until


class _Open(asyncssh.SSHServer):
    def begin_auth(self, username: str) -> bool:
        return False


@asynccontextmanager
async def listen_for_ssh(*where: Any, **options: Any) -> AsyncIterator[asyncssh.SSHAcceptor]:
    """Like `asyncssh.listen`, but it also ends the connections, which Flightmode keeps open."""
    links = list[asyncssh.SSHServerConnection]()
    async with asyncssh.listen(*where, acceptor=links.append, **options) as server:
        try:
            yield server
        finally:
            close_masters()
            for each in links:
                each.abort()
                await each.wait_closed()


@asynccontextmanager
async def ssh_server(
    key: Path, rewritten: Callable[[str], str], hosts: Sequence[str] = ("127.0.0.1",)
) -> AsyncIterator[int]:
    """Yield the port.  The new file `key` is the host's key, and will do for a client too.

    The block ends only when asyncio has seen each command end.  A loop that closes earlier leaks the process.
    """
    children = list[asyncio.subprocess.Process]()

    async def serve(session: asyncssh.SSHServerProcess[bytes]) -> None:
        argv = ["sh", "-c", rewritten(session.command or "")]
        if session.term_type is None:
            (reads, feed), (shown, writes) = os.pipe(), os.pipe()
        else:
            feed, reads = os.openpty()
            shown, writes, argv = os.dup(feed), os.dup(reads), ["--ctty", *argv]
        child = await asyncio.create_subprocess_exec("setsid", *argv, stdin=reads, stdout=writes, stderr=writes)
        children.append(child)
        os.close(reads)
        os.close(writes)
        feeding = asyncio.create_task(_feed(session, feed))
        # A terminal reports its end as an error.
        with suppress(OSError):
            while data := await asyncio.to_thread(os.read, shown, 4096):
                session.stdout.write(data)
        os.close(shown)
        session.exit(await child.wait())
        feeding.cancel()

    if not os.path.exists(key):  # noqa: ASYNC240
        asyncssh.generate_private_key("ssh-ed25519").write_private_key(key)
    port = free_port()
    options = {"server_factory": _Open, "server_host_keys": [key], "process_factory": serve, "encoding": None}
    async with AsyncExitStack() as listeners:
        for host in hosts:
            await listeners.enter_async_context(listen_for_ssh(host, port, **options))
        try:
            yield port
            await until(lambda: all(each.returncode is not None for each in children), "the commands have ended")
        finally:
            await asyncio.gather(*map(_kill_process_group, children))


async def _feed(session: asyncssh.SSHServerProcess[bytes], descriptor: int) -> None:
    with open(descriptor, "wb", buffering=0) as feed:  # noqa: ASYNC230
        while not session.stdin.at_eof():
            feed.write(await session.stdin.read(4096))
