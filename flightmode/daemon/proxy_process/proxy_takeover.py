"""Hands the clients from one proxy process to its successor.  See `flightmode.proxy.process_takeover_protocol`."""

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
from flightmode.config.derived.derived_values import primary_lookup_urls
from flightmode.errors import TakeOverFailed
from flightmode.pki import client_context
from flightmode.process.background_tasks import start_reported_task
from flightmode.process.systemd_watchdog import WATCHDOG_OFF, notify_systemd
from flightmode.proxy.cluster_watch import ClusterWatcher
from flightmode.proxy.process_takeover_protocol import (
    TakeoverReceiver,
    TakeoverSender,
    is_trusted_peer,
    listen_for_successor,
    peer_pid_and_uid,
)
from flightmode.proxy.rust_proxy_settings import ProxyPaths
from flightmode.proxy.topology import TopologyUpdate
from flightmode.store.etcd import EtcdStore

_log = structlog.get_logger("daemon.proxy_takeover")

TAKE_OVER = "--take-over"
_PRIMARY_WITHIN_S = 15.0


def build_store_factory(config: Config, places: ProxyPaths, clock: Callable[[], float]) -> Callable[[], EtcdStore]:
    """Return a factory for clients of the cluster's store, with the current certificate.

    Raises FileMissing, FileUnsafe, CertificateInvalid.
    """
    tls = client_context(places.tls_dir, places.tls_stem)
    return partial(EtcdStore, primary_lookup_urls(config), tls, clock=clock)


async def wait_for_topology(config: Config, places: ProxyPaths, clock: Callable[[], float]) -> TopologyUpdate:
    """Wait until the primary is known.  A successor must know it before it takes any client.

    Raises TakeOverFailed.
    """
    found: asyncio.Future[TopologyUpdate] = asyncio.get_running_loop().create_future()

    def hear(news: TopologyUpdate) -> None:
        if news.primary is not None and not found.done():
            found.set_result(news)

    way = build_store_factory(config, places, clock)
    watcher = ClusterWatcher(way, config.cluster.name, policy_of(config), clock, hear)
    watching = start_reported_task(watcher.run())
    try:
        async with asyncio.timeout(_PRIMARY_WITHIN_S):
            return await found
    except TimeoutError:
        raise TakeOverFailed(
            f"found no primary that accepts writes within {_PRIMARY_WITHIN_S:g} s: the running proxy keeps its clients",
            hint="flightmode status",
        ) from None
    finally:
        watching.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await watching
        await watcher.close()


@dataclass
class TakeoverServer:
    """The running proxy's side of a takeover."""

    data_path: _native.Proxy
    places: ProxyPaths
    settings: Callable[[], str]
    """The settings at the start, which say where to listen again if the successor dies."""
    on_given: Callable[[], None]
    on_kept: Callable[[], None]
    inherits: Callable[[], bool]
    """Whether clients are still arriving from the previous proxy."""
    has_successor: bool = False

    async def offer_takeover(self) -> None:
        """Offer a takeover until a successor has all clients, then end this process."""
        is_given = False
        while not is_given:
            with listen_for_successor(self.places.run_dir) as listener:
                heir = await self._wait_for_successor(listener)
            with heir.link:
                is_given = await self._hand_over_clients(heir)
        _log.info("every client was handed over")
        signal.raise_signal(signal.SIGTERM)

    async def _wait_for_successor(self, listener: socket.socket) -> TakeoverSender:
        """Wait for the first trusted successor that is ready to serve."""
        while True:
            link, _ = await asyncio.get_running_loop().sock_accept(listener)
            pid, user = peer_pid_and_uid(link)
            giver = TakeoverSender(link, self.data_path, inherits=self.inherits)
            link.setblocking(True)
            if not is_trusted_peer(link):
                _log.warning("refused a takeover by an untrusted process", pid=pid, user=user)
            elif await _run_in_thread(giver.send_listening_sockets, link):
                _log.info("another proxy is taking over", pid=pid)
                return giver
            link.close()

    async def _hand_over_clients(self, heir: TakeoverSender) -> bool:
        self.on_given()
        # The successor may be of an older release, which sends no beats.
        self.has_successor = True
        notify_systemd(f"MAINPID={peer_pid_and_uid(heir.link)[0]}")
        notify_systemd(WATCHDOG_OFF)
        if await _run_in_thread(heir.hand_over_clients, heir.link):
            return True
        await asyncio.to_thread(heir.resume_serving, self.settings())
        notify_systemd(f"MAINPID={os.getpid()}")
        self.has_successor = False
        self.on_kept()
        return False


async def _run_in_thread(run: Callable[[], bool], link: socket.socket) -> bool:
    """Run `run` in a thread.  On cancellation, shut down its link and wait for it to end."""
    running = asyncio.create_task(asyncio.to_thread(run))
    try:
        return await asyncio.shield(running)
    except asyncio.CancelledError:
        with contextlib.suppress(OSError):
            link.shutdown(socket.SHUT_RDWR)
        await running
        raise


async def take_over_clients(heir: TakeoverReceiver, data_path: _native.Proxy) -> None:
    """Take every client that the other proxy hands over, until it has none left."""

    def run() -> bool:
        count = heir.adopt_all_clients(data_path, _native.check_parcel)
        _log.info("the previous proxy has exited", clients=count)
        return True

    await _run_in_thread(run, heir.link)


def installed_version_argv(argv: Sequence[str], program: str) -> list[str]:
    """Return the command that starts the installed version of what `argv` started.

    `program` is the program's file.  A script is run directly, because its first line names the
    Python of its release, while `argv` starts with the Python from before an upgrade.
    """
    is_script = program in argv and os.access(program, os.X_OK)
    return [*argv[argv.index(program) if is_script else 0 :]]


async def start_successor() -> None:
    """Start a process of the installed version, which will take over from this one.

    It is not our child, so that systemd notices when it ends.
    """
    command = installed_version_argv(sys.orig_argv, sys.argv[0])
    command += [] if TAKE_OVER in command else [TAKE_OVER]
    shell = await asyncio.create_subprocess_exec("/bin/sh", "-c", '"$@" &', "sh", *command)
    await shell.wait()
