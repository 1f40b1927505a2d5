"""The proxy, put together: the data path, and the store that tells it who is primary."""

import asyncio
import contextlib
import json
import os
import signal
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

import structlog
from prometheus_client import start_http_server

from flightmode import __version__, _native
from flightmode.config import Config, policy_of
from flightmode.config.derive import api_url
from flightmode.daemon.proxy_takeover import (
    RunningProxy,
    first_news,
    inherit,
    start_heir,
    way_to_store,
)
from flightmode.errors import FlightmodeError, PortTaken, ProxySettingsWrong
from flightmode.pki import client_context, ends_wall_s, read_secret
from flightmode.pki.files import check_private, make_directory, write_private
from flightmode.proxy.client_reports import Complaint, complain, told
from flightmode.proxy.cluster_watch import Watcher
from flightmode.proxy.log_limit import Telling
from flightmode.proxy.metrics import registry
from flightmode.proxy.settings import Places, Settings, settings_of
from flightmode.proxy.takeover import Heir, is_service
from flightmode.proxy.topology import News

_log = structlog.get_logger("daemon.proxy")

APP_USER = "app"
"""The role that `flightmode init` makes a password for."""

_EVENTS_WITHIN_S = 0.5
_HEIR_AGAIN_S = 5.0
"""After one that has died: it may do so each time."""
_FIRST_SOCKET = 3
"""Where systemd puts the sockets it passes on (sd_listen_fds(3))."""

_OF_THE_START = ("host", "port", "socket_dir", "shards", "proxy_protocol", "metrics_port")
"""Of `[proxy]`: where it listens, and how many threads it has, stay until it is restarted."""

Reading = Callable[[], Config]
"""Reads flightmode.toml anew; raises ConfigInvalid, ConfigMissing."""


def _console_dir(places: Places) -> Path:
    """Of its own: a socket's name is made of its port only, as libpq looks for it, and that of
    `proxy.socket_dir` has the same one."""
    return places.run_dir / "console"


def settings_here(config: Config, places: Places) -> Settings:
    """What the data path is told.  Raises ProxySettingsWrong."""
    settings = settings_of(
        config,
        users_file=config.proxy.users_file or places.run_dir / "proxy-users",
        ca=places.tls_dir / "ca.crt",
        admin_socket=_console_dir(places) / f".s.PGSQL.{config.proxy.port}",
        salt_file=_salt_file(places),
    )
    try:
        _native.check(json.dumps(settings))
    except ValueError as wrong:
        raise ProxySettingsWrong(str(wrong)) from None
    return settings


def _salt_file(places: Places) -> Path | None:
    """The password of `app`: it is made by a machine, the same on all hosts, and stays.

    Where users have a list of their own it may be missing, and each start has salts of its own.
    """
    try:
        read_secret(places.secrets_dir, APP_USER)
    except FlightmodeError:
        return None
    return places.secrets_dir / APP_USER


def check_here(config: Config, places: Places) -> Settings:
    """The same, if the proxy could start with the files that are here; changes nothing.

    Raises FileMissing, FileUnsafe, CertificateInvalid, ProxySettingsWrong.
    """
    client_context(places.tls_dir, places.tls_stem)
    if config.proxy.users_file is None:
        read_secret(places.secrets_dir, APP_USER)
    else:
        check_private(config.proxy.users_file)
    if config.proxy.auth_query is not None:
        check_private(config.proxy.auth_query.secret_file)
    if config.proxy.tls_key is not None:
        check_private(config.proxy.tls_key)
    return settings_here(config, places)


def _write_users(places: Places) -> None:
    """The user `app` with its password, in the form that the data path reads."""
    password = read_secret(places.secrets_dir, APP_USER)
    make_directory(places.run_dir)
    doubled = password.replace('"', '""')
    write_private(places.run_dir / "proxy-users", f'"{APP_USER}" "{doubled}"\n')


def run_proxy(read: Reading, places: Places, *, take_over: bool = False) -> None:
    """Run until SIGTERM or SIGINT; SIGHUP reads the settings again, SIGUSR2 starts a new process
    that takes over.

    `take_over`: from the proxy that runs here, if one does.  Raises FlightmodeError when it can't
    start, or can't take over.
    """
    with contextlib.suppress(asyncio.CancelledError):
        asyncio.run(_run_until_told(read, places, take_over=take_over))


async def _run_until_told(read: Reading, places: Places, *, take_over: bool) -> None:
    task = asyncio.current_task()
    assert task is not None
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, task.cancel)
    config = read()
    heir = Heir.find(places.run_dir) if take_over else None
    news = None if heir is None else await first_news(config, places, _boottime_s)
    data_path = _start(config, places, _passed_sockets() if heir is None else heir.sockets)
    running = Running(data_path, read, places, config, heir)
    loop.add_signal_handler(signal.SIGHUP, running.reload)
    loop.add_signal_handler(signal.SIGUSR2, running.start_heir)
    try:
        if heir is not None and news is not None:
            data_path.topology(json.dumps(news.as_json()))
            await asyncio.to_thread(heir.begin)
        await running.serve()
    finally:
        await running.end()


@dataclass
class Running:
    """A data path that serves, and what it is told while it does."""

    data_path: _native.Proxy
    read: Reading
    places: Places
    config: Config
    heir: Heir | None = None
    """Of the proxy that ran here before, until that has no client left."""
    _metrics: Callable[[], None] | None = None
    _tasks: set[asyncio.Task[None]] = field(default_factory=set)
    _watcher: Watcher | None = None
    _watching: asyncio.Task[None] | None = None
    _telling: Telling = field(default_factory=Telling)

    def __post_init__(self) -> None:
        self._began_with = self.config
        began = json.dumps(settings_here(self.config, self.places))
        self._place = RunningProxy(
            self.data_path,
            self.places,
            lambda: began,
            on_given=self._conceal,
            on_kept=self._on_kept,
            inherits=lambda: self.heir is not None,
        )

    async def serve(self) -> None:
        """Until cancelled; then `end` is to be called."""
        config = self.config
        way = way_to_store(config, self.places, _boottime_s)
        watcher = Watcher(way, config.cluster.name, policy_of(config), _boottime_s, self._on_news)
        self._watcher = watcher
        if self.heir is None:
            self._expose()
        else:
            self._expose_if_possible()
        mine = config.proxy
        _log.info("proxy starting", version=__version__, host=mine.host, port=mine.port)
        self._watching = asyncio.create_task(watcher.run())
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(_failure_of(self._watching))
                tasks.create_task(self._heed(watcher))
                tasks.create_task(self._place.offer())
                tasks.create_task(self._inherit())
                tasks.create_task(complain(self.data_path.stats, self._tell))
        finally:
            self._conceal()

    async def end(self) -> None:
        """Let clients leave.  Whoever waits for a primary gets one that comes until then."""
        await asyncio.to_thread(self.data_path.stop, self.config.proxy.stop_grace_s)
        if self._watcher is not None and self._watching is not None:
            self._watching.cancel()
            await asyncio.gather(self._watching, return_exceptions=True)
            await self._watcher.close()

    async def _inherit(self) -> None:
        if self.heir is not None:
            await inherit(self.heir, self.data_path)
            self.heir = None

    async def _tell(self, found: Complaint) -> None:
        urls = [api_url(self.config, name) for name in self.config.nodes]
        tls = client_context(self.places.tls_dir, self.places.tls_stem)
        if not await told(urls, tls, found):
            _log.warning(
                "clients are not being served, and no node got the report", **asdict(found)
            )

    def start_heir(self) -> None:
        """A new process, from what is installed now, takes over."""
        _log.info("starting a new process to take over")
        task = asyncio.get_running_loop().create_task(start_heir())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def reload(self) -> None:
        """Read flightmode.toml and the files that it names again.  A mistake is logged, and nothing
        has changed."""
        try:
            config = self.read()
            settings = check_here(config, self.places)
            way = way_to_store(config, self.places, _boottime_s)
            if config.proxy.users_file is None:
                _write_users(self.places)
            self.data_path.reload(json.dumps(settings))
        except (FlightmodeError, ValueError, OSError) as wrong:
            _log.error("the settings were not reloaded", why=str(wrong))
            return
        self.config = config
        if self._watcher is not None:
            self._watcher.renew(way, policy_of(config))
        _log.info("the settings were reloaded")
        if stay := _unread(self._began_with, config):
            _log.warning("some settings need a restart of the proxy", settings=stay)

    def _on_news(self, news: News) -> None:
        self.data_path.topology(json.dumps(news.as_json()))

    async def _heed(self, watcher: Watcher) -> None:
        """What the data path says: a doubt about the primary is settled by asking the store."""
        while True:
            told = await asyncio.to_thread(self.data_path.events, _EVENTS_WITHIN_S)
            for each in json.loads(told):
                self._on_event(watcher, each)
            for event, rest in self._telling.due(_boottime_s()):
                _log.info(event, **rest)

    def _on_event(self, watcher: Watcher, happened: dict[str, Any]) -> None:
        kind = happened.pop("event")
        if kind == "cancel_unknown":
            # With a key in it: never for the log.
            if self.heir is not None:
                self.heir.cancel(happened["client"], happened["secret"])
            return
        match kind:
            case "found_in_recovery":
                watcher.wake()
            case "reload_asked":
                self.reload()
            case "stop_asked":
                signal.raise_signal(signal.SIGTERM)
        for event, rest in self._telling.lines(kind, happened, _boottime_s()):
            _log.info(event, **rest)

    def _conceal(self) -> None:
        """No metrics any more."""
        if self._metrics is not None:
            self._metrics()
            self._metrics = None

    def _expose(self) -> None:
        """Metrics, if they are wanted.  Raises PortTaken."""
        port = self.config.proxy.metrics_port
        if port is None:
            return
        try:
            server, thread = start_http_server(
                port, addr="127.0.0.1", registry=registry(self.data_path.stats, self._ends)
            )
        except OSError as wrong:
            raise PortTaken(f"the proxy's metrics can't listen on {port}: {wrong}") from None

        def end() -> None:
            server.shutdown()
            server.server_close()
            thread.join()

        self._metrics = end

    def _ends(self) -> dict[str, float]:
        """When each certificate ends: the cluster's, and what clients are shown.  One that can't be
        read now has no end that could be told."""
        home, shown = self.places.tls_dir, self.config.proxy.tls_cert
        files = {"client": home / f"{self.places.tls_stem}.crt", "authority": home / "ca.crt"}
        files |= {} if shown is None else {"shown": shown}
        found = {}
        for name, path in files.items():
            with contextlib.suppress(FlightmodeError):
                found[name] = ends_wall_s(path)
        return found

    def _on_kept(self) -> None:
        """Whoever took over has ended, and left us whom it had not taken.

        We may be of another version and know old passwords, and systemd starts nobody while we
        live: so we read the settings, and start the next one.
        """
        self._expose_if_possible()
        self.reload()
        if is_service():
            loop = asyncio.get_running_loop()
            loop.call_later(_HEIR_AGAIN_S, self.start_heir)

    def _expose_if_possible(self) -> None:
        """Clients are here already, and none of them shall be lost for it."""
        try:
            self._expose()
        except PortTaken as wrong:
            _log.error("metrics are unavailable", why=str(wrong))


async def _failure_of(task: asyncio.Task[None]) -> None:
    """Raises what ends it; it goes on when we are cancelled."""
    await asyncio.shield(task)


def _unread(began_with: Config, config: Config) -> list[str]:
    """The settings that differ from those at the start, and can't be taken up without a new one."""
    before, now = began_with.proxy, config.proxy
    changed = [f"proxy.{key}" for key in _OF_THE_START if getattr(before, key) != getattr(now, key)]
    is_another = began_with.cluster.name != config.cluster.name
    return [*(["cluster.name"] if is_another else []), *changed]


def _start(config: Config, places: Places, sockets: list[int]) -> _native.Proxy:
    settings = check_here(config, places)
    if config.proxy.users_file is None:
        _write_users(places)
    make_directory(places.run_dir)
    make_directory(_console_dir(places))
    try:
        return _native.Proxy(json.dumps(settings), sockets)
    except OSError as wrong:
        raise PortTaken(
            f"the proxy can't listen: {wrong}", hint=f"ss -ltnp 'sport = :{config.proxy.port}'"
        ) from None
    except ValueError as wrong:
        raise ProxySettingsWrong(str(wrong)) from None


def _passed_sockets() -> list[int]:
    """Descriptors of sockets that systemd listens on for us; none without a socket unit."""
    if os.environ.get("LISTEN_PID") != str(os.getpid()):
        return []
    count = int(os.environ.pop("LISTEN_FDS", "0"))
    os.environ.pop("LISTEN_PID", None)
    return list(range(_FIRST_SOCKET, _FIRST_SOCKET + count))


def _boottime_s() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)
