"""Hands the clients from one proxy process to its successor.  See `flightmode.proxy.takeover`."""

import asyncio
import contextlib
import os
import signal
import socket
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

import structlog

from flightmode import _native
from flightmode.config import Config, policy_of
from flightmode.config.derive import record_endpoints
from flightmode.errors import TakeOverFailed
from flightmode.pki import client_context
from flightmode.proxy.cluster_watch import Watcher
from flightmode.proxy.settings import Places
from flightmode.proxy.takeover import Giver, Heir, is_trusted, listen, peer_of, tell_systemd
from flightmode.proxy.topology import News
from flightmode.store.etcd import EtcdStore

_log = structlog.get_logger("daemon.proxy_takeover")

TAKE_OVER = "--take-over"
_PRIMARY_WITHIN_S = 15.0


def way_to_store(
    config: Config, places: Places, clock: Callable[[], float]
) -> Callable[[], EtcdStore]:
    """Return a factory for clients of the cluster's store, with the current certificate.

    Raises FileMissing, FileUnsafe, CertificateInvalid.
    """
    tls = client_context(places.tls_dir, places.tls_stem)
    return partial(EtcdStore, record_endpoints(config), tls, clock=clock)


async def first_news(config: Config, places: Places, clock: Callable[[], float]) -> News:
    """Wait until the primary is known.  A successor must know it before it takes any client.

    Raises TakeOverFailed.
    """
    found: asyncio.Future[News] = asyncio.get_running_loop().create_future()

    def hear(news: News) -> None:
        if news.primary is not None and not found.done():
            found.set_result(news)

    way = way_to_store(config, places, clock)
    watcher = Watcher(way, config.cluster.name, policy_of(config), clock, hear)
    watching = asyncio.create_task(watcher.run())
    try:
        async with asyncio.timeout(_PRIMARY_WITHIN_S):
            return await found
    except TimeoutError:
        raise TakeOverFailed(
            f"found no primary that accepts writes within {_PRIMARY_WITHIN_S:g} s: "
            "the running proxy keeps its clients",
            hint="flightmode status",
        ) from None
    finally:
        watching.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await watching
        await watcher.close()


@dataclass
class RunningProxy:
    """The running proxy's side of a takeover."""

    data_path: _native.Proxy
    places: Places
    settings: Callable[[], str]
    """The settings at the start, which say where to listen again if the successor dies."""
    on_given: Callable[[], None]
    on_kept: Callable[[], None]
    inherits: Callable[[], bool]
    """Whether clients are still arriving from the previous proxy."""

    async def offer(self) -> None:
        """Offer a takeover until a successor has all clients, then end this process."""
        is_given = False
        while not is_given:
            with listen(self.places.run_dir) as listener:
                heir = await self._heir(listener)
            with heir.link:
                is_given = await self._give(heir)
        _log.info("every client was handed over")
        signal.raise_signal(signal.SIGTERM)

    async def _heir(self, listener: socket.socket) -> Giver:
        """Wait for the first trusted successor that is ready to serve."""
        while True:
            link, _ = await asyncio.get_running_loop().sock_accept(listener)
            pid, user = peer_of(link)
            giver = Giver(link, self.data_path, inherits=self.inherits)
            link.setblocking(True)
            if not is_trusted(link):
                _log.warning("refused a takeover by an untrusted process", pid=pid, user=user)
            elif await _in_thread(giver.offer, link):
                _log.info("another proxy is taking over", pid=pid)
                return giver
            link.close()

    async def _give(self, heir: Giver) -> bool:
        self.on_given()
        tell_systemd(f"MAINPID={peer_of(heir.link)[0]}")
        if await _in_thread(heir.give, heir.link):
            return True
        await asyncio.to_thread(heir.keep, self.settings())
        tell_systemd(f"MAINPID={os.getpid()}")
        self.on_kept()
        return False


async def _in_thread(run: Callable[[], bool], link: socket.socket) -> bool:
    """Run `run` in a thread.  On cancellation, shut down its link and wait for it to end."""
    running = asyncio.create_task(asyncio.to_thread(run))
    try:
        return await asyncio.shield(running)
    except asyncio.CancelledError:
        with contextlib.suppress(OSError):
            link.shutdown(socket.SHUT_RDWR)
        await running
        raise


async def inherit(heir: Heir, data_path: _native.Proxy) -> None:
    """Take every client that the other proxy hands over, until it has none left."""

    def run() -> bool:
        count = heir.adopt_all(data_path, _native.check_parcel)
        _log.info("the previous proxy has exited", clients=count)
        return True

    await _in_thread(run, heir.link)


def installed_now(argv: Sequence[str], program: str) -> list[str]:
    """Return the command that starts the installed version of what `argv` started.

    `program` is the program's file.  A script is run directly, because its first line names the
    Python of its release, while `argv` starts with the Python from before an upgrade.
    """
    is_script = program in argv and os.access(program, os.X_OK)
    return [*argv[argv.index(program) if is_script else 0 :]]


async def start_heir() -> None:
    """Start a process of the installed version, which will take over from this one.

    It is not our child, so that systemd notices when it ends.
    """
    command = installed_now(sys.orig_argv, sys.argv[0])
    command += [] if TAKE_OVER in command else [TAKE_OVER]
    shell = await asyncio.create_subprocess_exec("/bin/sh", "-c", '"$@" &', "sh", *command)
    await shell.wait()
