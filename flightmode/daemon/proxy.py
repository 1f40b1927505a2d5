"""Builds and runs the proxy: the data path, and the watcher that tells it the primary."""

import asyncio
import contextlib
import json
import os
import signal
import time
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import structlog

from flightmode import __version__, _native
from flightmode.config import Config, policy_of
from flightmode.config.derived.derived_values import api_url
from flightmode.config.derived.proxy_socket import unix_socket_path
from flightmode.config.rules.database_owner_rules import app_login_roles, password_file_name
from flightmode.daemon.proxy_process.app_worker_monitor import LocalWorkers
from flightmode.daemon.proxy_process.drill_writer_factory import build_drill_writer
from flightmode.daemon.proxy_process.proxy_takeover import (
    TakeoverServer,
    build_store_factory,
    start_successor,
    take_over_clients,
    wait_for_topology,
)
from flightmode.daemon.startup.drop_libpq_variables import drop_libpq_variables
from flightmode.daemon.startup.json_logging import log_uncaught_error
from flightmode.daemon.startup.tls_buffers import shrink_tls_buffers
from flightmode.errors import FlightmodeError, PortTaken, ProxySettingsWrong
from flightmode.machine.debian_load_and_updates import DebianMachine
from flightmode.model.traffic.proxy_stop_confirmations import StopConfirmation
from flightmode.model.traffic.proxy_traffic import IdleProbeResult, ProxySample
from flightmode.node_client import NodeApiClient
from flightmode.parts.app.machines.runner.wake import RunnerWaker
from flightmode.parts.app.workers.boot_hold import BootHold
from flightmode.parts.app.workers.local_app_state import AppWatcher
from flightmode.parts.app.workers.rules.hung_web_server import is_database_serving
from flightmode.parts.app.workers.web_server_guard import WebServerGuard
from flightmode.parts.drills.proxy.probe_row_writer import DrillWriter
from flightmode.parts.drills.proxy.writer_supervisor import WriterOrdersClient, WriterSupervisor
from flightmode.pki import client_context, expiry_wall_s, read_secret
from flightmode.pki.passwords import read_valid_passwords
from flightmode.pki.private_files import check_private, make_private_directory, write_private
from flightmode.pki.tls_contexts import ReloadingClientTls
from flightmode.process.background_tasks import restart_on_failure, start_reported_task
from flightmode.process.systemd_watchdog import feed_watchdog, is_systemd_service
from flightmode.proxy.cluster_watch import ClusterWatcher
from flightmode.proxy.confirm_planned_stop import StopConfirmer
from flightmode.proxy.log_rate_limit import LogRateLimiter
from flightmode.proxy.probe_primary_when_idle import IdleProber, find_default_login, probe_own_port, wrap_native_probe
from flightmode.proxy.process_takeover_protocol import TakeoverReceiver
from flightmode.proxy.rust_proxy_settings import ProxyPaths, Settings, build_data_path_settings
from flightmode.proxy.socket_dir import drop_deleted_socket, make_socket_dir
from flightmode.proxy.system_updates import APT_LAUNCHER, watch_system_updates
from flightmode.proxy.topology import TopologyUpdate
from flightmode.proxy.traffic_reporter import NodeReportClient, TrafficReporter

_log = structlog.get_logger("daemon.proxy")

APP_USER = "app"
"""The role that `flightmode init` makes a password for."""

_EVENTS_WITHIN_S = 0.5
_HEIR_AGAIN_S = 5.0
"""The delay before a new takeover after one has died, since it may die every time."""
_FIRST_SOCKET = 3
"""Where systemd puts the sockets it passes on (sd_listen_fds(3))."""

_OF_THE_START = ("host", "port", "socket_dir", "shards", "proxy_protocol", "metrics_port")
"""The keys of `[proxy]` that need a restart: the listen addresses and the number of threads."""

Reading = Callable[[], Config]
"""Reads flightmode.toml again.  It may block.  Raises FlightmodeError, OSError."""


def _console_dir(places: ProxyPaths) -> Path:
    """Return the directory of the console's socket.

    libpq names a socket by its port alone, so it would clash with the one in `proxy.socket_dir`.
    """
    return places.run_dir / "console"


def _console_socket(config: Config, places: ProxyPaths) -> Path:
    return _console_dir(places) / f".s.PGSQL.{config.proxy.port}"


def build_proxy_settings(config: Config, places: ProxyPaths) -> Settings:
    """Build and check the data path's settings.  Raises ProxySettingsWrong."""
    settings = build_data_path_settings(
        config,
        users_file=config.proxy.users_file or places.run_dir / "proxy-users",
        ca=places.tls_dir / "ca.crt",
        admin_socket=_console_socket(config, places),
        salt_file=_salt_file(places),
    )
    try:
        _native.check(json.dumps(settings))
    except ValueError as wrong:
        raise ProxySettingsWrong(str(wrong)) from None
    return settings


def _salt_file(places: ProxyPaths) -> Path | None:
    """Return the file that salts are derived from: the password of `app`.

    It is random, stable, and the same on all hosts.  With a custom user list it may be missing, and
    then each start has its own salts.
    """
    try:
        read_secret(places.secrets_dir, APP_USER)
    except FlightmodeError:
        return None
    return places.secrets_dir / APP_USER


def check_proxy_can_start(config: Config, places: ProxyPaths) -> Settings:
    """Check that the proxy could start with the local files, and return its settings.

    Raises FileMissing, FileUnsafe, CertificateInvalid, ProxySettingsWrong.
    """
    client_context(places.tls_dir, places.tls_stem)
    if config.proxy.users_file is None:
        _render_user_list(config, places)
    else:
        check_private(config.proxy.users_file)
    if config.proxy.auth_query is not None:
        check_private(config.proxy.auth_query.secret_file)
    if config.proxy.tls_key is not None:
        check_private(config.proxy.tls_key)
    return build_proxy_settings(config, places)


def _render_user_list(config: Config, places: ProxyPaths) -> str:
    """Return the data path's user list: `app` and the other owners, with their passwords."""
    lines = []
    for role in app_login_roles(config):
        passwords = read_valid_passwords(places.secrets_dir, password_file_name(role))
        quoted = ('"' + each.replace('"', '""') + '"' for each in passwords)
        lines.append(f'"{role}" {" also ".join(quoted)}\n')
    return "".join(lines)


def _write_users_file(config: Config, places: ProxyPaths) -> None:
    users = _render_user_list(config, places)
    make_private_directory(places.run_dir)
    write_private(places.run_dir / "proxy-users", users)


def run_proxy(config: Config, read: Reading, places: ProxyPaths, *, take_over: bool = False) -> None:
    """Run the proxy until SIGTERM or SIGINT.  SIGHUP reloads, and SIGUSR2 starts a successor.

    With `take_over`, it takes the clients of a running proxy, if there is one.  Raises
    FlightmodeError if it can't start or take over.
    """
    drop_libpq_variables()
    shrink_tls_buffers()
    with contextlib.suppress(asyncio.CancelledError):
        asyncio.run(_run_until_signal(config, read, places, take_over=take_over))


async def _run_until_signal(config: Config, read: Reading, places: ProxyPaths, *, take_over: bool) -> None:
    task = asyncio.current_task()
    assert task is not None
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(log_uncaught_error)
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, task.cancel)
    heir = TakeoverReceiver.connect_to_old_proxy(places.run_dir) if take_over else None
    news = None if heir is None else await wait_for_topology(config, places, _boottime_s)
    data_path = _start_data_path(config, places, _systemd_sockets() if heir is None else heir.sockets)
    running = ProxyProcess(data_path, read, places, config, heir)
    loop.add_signal_handler(signal.SIGHUP, running.request_reload)
    loop.add_signal_handler(signal.SIGUSR2, running.start_successor)
    with feed_watchdog() as watchdog:
        watchdog.should_beat = running.should_beat
        try:
            if heir is not None and news is not None:
                data_path.topology(json.dumps(news.as_json()))
                await asyncio.to_thread(heir.announce_ready)
            await running.serve()
        finally:
            await running.shut_down()


@dataclass
class ProxyProcess:
    """A running data path, and the tasks that control it."""

    data_path: _native.Proxy
    read: Reading
    places: ProxyPaths
    config: Config
    heir: TakeoverReceiver | None = None
    """The link to the previous proxy, until that has no client left."""
    _metrics: Callable[[], None] | None = None
    _tasks: set[asyncio.Task[None]] = field(default_factory=set)
    _watcher: ClusterWatcher | None = None
    _watching: asyncio.Task[None] | None = None
    _telling: LogRateLimiter = field(default_factory=LogRateLimiter)
    _reloading: asyncio.Lock = field(default_factory=asyncio.Lock)
    _serving: str | None = None
    _was_told_to_stop: bool = False

    def __post_init__(self) -> None:
        self._began_with = self.config
        began = json.dumps(build_proxy_settings(self.config, self.places))
        self._place = TakeoverServer(
            self.data_path,
            self.places,
            lambda: began,
            on_given=self._stop_metrics_server,
            on_kept=self._on_takeover_aborted,
            inherits=lambda: self.heir is not None,
        )
        self._prober = IdleProber(
            wrap_native_probe(self.data_path.probe, self.data_path.stats),
            lambda: probe_own_port(self._began_with.proxy),
            lambda: find_default_login(self.config, APP_USER),
            _boottime_s,
        )
        self._nodes = NodeReportClient(self._node_api_urls, self.places.tls_dir, self.places.tls_stem)
        self._any_node = WriterOrdersClient(self._node_api_urls, self.places.tls_dir, self.places.tls_stem)
        shards = self.config.proxy.shards
        app = AppWatcher()
        self._workers = LocalWorkers(lambda: self.config, self.places, app)
        self._web = WebServerGuard(lambda: self.config, app)
        self._waker = RunnerWaker(lambda: self.config, self.places.tls_dir, self.places.tls_stem)
        tls = ReloadingClientTls(self.places.tls_dir, self.places.tls_stem)
        self._boot_hold = BootHold(NodeApiClient(tls.current_context), self._node_api_urls)
        get_app, probed = self._workers.get_report, self._observe_traffic
        self._reporter = TrafficReporter(
            self.data_path.stats,
            shards,
            self._nodes,
            probed,
            _boottime_s,
            get_app,
            _console_socket(self.config, self.places),
        )
        process = self._reporter.process
        self._confirmer = StopConfirmer(self.data_path.stats, shards, process, self._confirm_planned_stop)
        self._drills = WriterSupervisor(self._any_node.fetch_orders, self._build_drill_writer, process, _boottime_s)

    def should_beat(self) -> bool:
        """Whether all threads work.  Nobody beats in a takeover: the one who stays may be an older release."""
        return self.heir is None and not self._place.has_successor and not self._reporter.has_silent_thread

    def _observe_traffic(self, sample: ProxySample) -> IdleProbeResult:
        probed = self._prober.observe_traffic(sample)
        self._web.observe_database(is_healthy=self._serving is not None and is_database_serving(sample, probed))
        return probed

    def _node_api_urls(self) -> list[str]:
        return [api_url(self.config, name) for name in self.config.nodes]

    async def _build_drill_writer(self, drill: str) -> DrillWriter:
        name = f"{drill} {self._reporter.process}"
        return await build_drill_writer(self._began_with.proxy, self.config, self.places, name, _boottime_s)

    async def serve(self) -> None:
        """Serve until cancelled.  The caller must then call `end`."""
        config = self.config
        way = build_store_factory(config, self.places, _boottime_s)
        watcher = ClusterWatcher(way, config.cluster.name, policy_of(config), _boottime_s, self._on_topology_update)
        self._watcher = watcher
        if self.heir is None:
            self._start_metrics_server()
        else:
            self._try_start_metrics()
        mine = config.proxy
        _log.info("proxy starting", version=__version__, host=mine.host, port=mine.port)
        self._watching = asyncio.create_task(watcher.run())
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(_await_task_failure(self._watching))
                tasks.create_task(self._consume_events(watcher))
                tasks.create_task(self._place.offer_takeover())
                tasks.create_task(self._take_over_clients())
                tasks.create_task(self._confirmer.run())
                tasks.create_task(self._prober.run())
                tasks.create_task(self._drills.run())
                tasks.create_task(restart_on_failure(self._boot_hold.run))
                await self._workers.inspect_app_at_start()
                tasks.create_task(self._workers.run())
                tasks.create_task(restart_on_failure(self._web.run))
                tasks.create_task(restart_on_failure(self._waker.run))
                tasks.create_task(restart_on_failure(self._watch_system_updates))
                tasks.create_task(self._reporter.run())
        except asyncio.CancelledError:
            self._was_told_to_stop = True
            raise
        finally:
            self._stop_metrics_server()

    async def _watch_system_updates(self) -> None:
        """Do so only on an application's machine.  A node's steward checks the node, and a container has no systemd."""
        if is_systemd_service() and self.places.tls_stem != "node":
            machine = DebianMachine(Path("/"), launcher=APT_LAUNCHER)
            await watch_system_updates(machine, self._reporter.set_system_updates)

    async def shut_down(self) -> None:
        """Stop gracefully.

        The watcher runs until the end, so waiting clients can still get a primary.
        """
        grace_s = self.config.proxy.stop_grace_s
        await asyncio.gather(asyncio.to_thread(self.data_path.stop, grace_s), self._announce_shutdown())
        if self._watcher is not None and self._watching is not None:
            self._watching.cancel()
            await asyncio.gather(self._watching, return_exceptions=True)
            await self._watcher.close()

    async def _announce_shutdown(self) -> None:
        """Tell the nodes that the silence from now on is intended, unless this is a crash."""
        if self._was_told_to_stop:
            await self._reporter.send_final_report()
        await self._nodes.close()
        await self._any_node.close()

    async def _take_over_clients(self) -> None:
        if self.heir is not None:
            await take_over_clients(self.heir, self.data_path)
            self.heir = None

    def start_successor(self) -> None:
        """Start a process of the installed version, which takes over."""
        _log.info("starting a new process to take over")
        self._start_task(start_successor())

    def request_reload(self) -> None:
        """Start a reload.  News of a failover does not wait for it."""
        self._start_task(self.reload())

    def _start_task(self, work: Coroutine[None, None, None]) -> None:
        task = start_reported_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def reload(self) -> None:
        """Reload flightmode.toml and the files that it names.

        An error is logged, and changes nothing.
        """
        try:
            # One at a time, so that an older reading never replaces a newer one.
            async with self._reloading:
                config = await asyncio.to_thread(self.read)
            settings = check_proxy_can_start(config, self.places)
            way = build_store_factory(config, self.places, _boottime_s)
            if config.proxy.users_file is None:
                _write_users_file(config, self.places)
            self.data_path.reload(json.dumps(settings))
        except (FlightmodeError, ValueError, OSError) as wrong:
            _log.error("the settings were not reloaded", why=str(wrong))
            return
        self.config = config
        if self._watcher is not None:
            self._watcher.request_reconnect(way, policy_of(config))
        _log.info("the settings were reloaded")
        if stay := _changes_needing_restart(self._began_with, config):
            _log.warning("some settings need a restart of the proxy", settings=stay)

    def _on_topology_update(self, news: TopologyUpdate) -> None:
        self.data_path.topology(json.dumps(news.as_json()))
        self._confirmer.on_topology_update(news)
        if news.writable_node != self._serving:
            self._serving = news.writable_node
            self._prober.on_new_primary()

    async def _confirm_planned_stop(self, leader: str, said: StopConfirmation) -> None:
        # While a machine is being replaced, this flightmode.toml may not list the leader yet.
        if leader in self.config.nodes:
            await self._nodes.confirm_planned_stop(api_url(self.config, leader), said)

    async def _consume_events(self, watcher: ClusterWatcher) -> None:
        """Handle the data path's events.  If it doubts the primary, the watcher asks the store."""
        while True:
            told = await asyncio.to_thread(self.data_path.events, _EVENTS_WITHIN_S)
            for each in json.loads(told):
                self._on_event(watcher, each)
            for event, rest in self._telling.due_summaries(_boottime_s()):
                _log.info(event, **rest)

    def _on_event(self, watcher: ClusterWatcher, happened: dict[str, Any]) -> None:
        kind = happened.pop("event")
        if kind == "cancel_unknown":
            # This event contains a cancel key, so it is never logged.
            if self.heir is not None:
                self.heir.forward_cancel(happened["client"], happened["secret"])
            return
        match kind:
            case "found_in_recovery":
                watcher.wake()
            case "reload_asked":
                self.request_reload()
            case "stop_asked":
                signal.raise_signal(signal.SIGTERM)
        for event, rest in self._telling.lines_to_log(kind, happened, _boottime_s()):
            _log.info(event, **rest)

    def _stop_metrics_server(self) -> None:
        """Stop the metrics server."""
        if self._metrics is not None:
            self._metrics()
            self._metrics = None

    def _start_metrics_server(self) -> None:
        """Start the metrics server, if one is configured.  Raises PortTaken."""
        port = self.config.proxy.metrics_port
        if port is None:
            return
        # Imported here, because most proxies have no such port.
        from prometheus_client import start_http_server

        from flightmode.proxy.metrics import build_registry

        try:
            server, thread = start_http_server(
                port, addr="127.0.0.1", registry=build_registry(self.data_path.stats, self._certificate_expiries)
            )
        except OSError as wrong:
            raise PortTaken(f"the proxy's metrics can't listen on {port}: {wrong}") from None

        def end() -> None:
            server.shutdown()
            server.server_close()
            thread.join()

        self._metrics = end

    def _certificate_expiries(self) -> dict[str, float]:
        """Return the expiry of the cluster's certificates and of the one for clients.

        Skips unreadable ones.
        """
        home, shown = self.places.tls_dir, self.config.proxy.tls_cert
        files = {"client": home / f"{self.places.tls_stem}.crt", "authority": home / "ca.crt"}
        files |= {} if shown is None else {"shown": shown}
        found = {}
        for name, path in files.items():
            with contextlib.suppress(FlightmodeError):
                found[name] = expiry_wall_s(path)
        return found

    def _on_takeover_aborted(self) -> None:
        """Resume after a successor died during the takeover,
        with the clients that it had not taken.

        This process may have an old version and old passwords, and systemd starts no other while it
        lives.  So it reloads the settings, and starts another successor.
        """
        self._try_start_metrics()
        self.request_reload()
        if is_systemd_service():
            loop = asyncio.get_running_loop()
            loop.call_later(_HEIR_AGAIN_S, self.start_successor)

    def _try_start_metrics(self) -> None:
        """Start the metrics server, but only log a failure:
        it must not cost the connected clients."""
        try:
            self._start_metrics_server()
        except PortTaken as wrong:
            _log.error("metrics are unavailable", why=str(wrong))


async def _await_task_failure(task: asyncio.Task[None]) -> None:
    """Wait for the task and raise its error.  Cancelling this wait doesn't cancel the task."""
    await asyncio.shield(task)


def _changes_needing_restart(began_with: Config, config: Config) -> list[str]:
    """Return the settings that changed since the start and need a restart."""
    before, now = began_with.proxy, config.proxy
    changed = [f"proxy.{key}" for key in _OF_THE_START if getattr(before, key) != getattr(now, key)]
    is_another = began_with.cluster.name != config.cluster.name
    return [*(["cluster.name"] if is_another else []), *changed]


def _start_data_path(config: Config, places: ProxyPaths, sockets: list[int]) -> _native.Proxy:
    settings = check_proxy_can_start(config, places)
    if config.proxy.users_file is None:
        _write_users_file(config, places)
    make_private_directory(places.run_dir)
    make_private_directory(_console_dir(places))
    if (directory := config.proxy.socket_dir) is not None:
        # This comes after the run directory, which stays private even if the socket is in it.
        make_socket_dir(directory, config.proxy.port)
        sockets = drop_deleted_socket(sockets, unix_socket_path(directory, config.proxy.port))
    try:
        return _native.Proxy(json.dumps(settings), sockets)
    except OSError as wrong:
        raise PortTaken(f"the proxy can't listen: {wrong}", hint=f"ss -ltnp 'sport = :{config.proxy.port}'") from None
    except ValueError as wrong:
        raise ProxySettingsWrong(str(wrong)) from None


def _systemd_sockets() -> list[int]:
    """Return the descriptors of the listening sockets from systemd.

    Empty without a socket unit.
    """
    if os.environ.get("LISTEN_PID") != str(os.getpid()):
        return []
    count = int(os.environ.pop("LISTEN_FDS", "0"))
    os.environ.pop("LISTEN_PID", None)
    return list(range(_FIRST_SOCKET, _FIRST_SOCKET + count))


def _boottime_s() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)
