"""What a proxy does for the application beside it: it watches the workers, and keeps their leases.

Every machine of the application has a proxy, with or without a web entry.
"""

import asyncio
import importlib
import secrets
import socket
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

import structlog

from flightmode.config import Config
from flightmode.config.rules.database_owner_rules import database_owner, password_file_name
from flightmode.errors import FlightmodeError
from flightmode.model.app.app_report import LEASES, AppReport, WorkerState
from flightmode.model.app.database_url import database_url
from flightmode.model.app.jobs import DATABASE
from flightmode.model.app.worker_lease import ROUND_S
from flightmode.model.hosts.api_and_ssh_address import LOOPBACK_BY_WILDCARD
from flightmode.parts.app.workers.lease_deadline_file import LeaseFile
from flightmode.parts.app.workers.lease_keeper import LeaseKeeper
from flightmode.parts.app.workers.local_app_state import AppWatcher
from flightmode.pki import read_secret
from flightmode.proxy.rust_proxy_settings import ProxyPaths

_log = structlog.get_logger("proxy.workers")

_STALE_S: Final = 30.0
_FIRST_LOOK_S: Final = 2.0
_HANGS: Final = AppReport(problem="the look at the processes hangs")


class LocalWorkers:
    """The workers of this machine."""

    def __init__(self, get_config: Callable[[], Config], places: ProxyPaths, watcher: AppWatcher) -> None:
        self._get_config, self._places = get_config, places
        self._watcher = watcher
        self._report: AppReport | None = None
        self._looked_s = 0.0

    def get_report(self) -> AppReport | None:
        """Return the latest look.  None on a machine without an application."""
        if self._report is not None and time.monotonic() - self._looked_s > _STALE_S:
            return _HANGS
        return self._report

    async def inspect_app(self) -> None:
        """Look once.  It runs in a thread, and raises nothing."""
        try:
            self._report = await asyncio.to_thread(self._watcher.read_report)
        except Exception as failure:
            _log.exception("internal error while looking at the workers")
            self._report = AppReport(problem=repr(failure)[:200])
        self._looked_s = time.monotonic()

    async def inspect_app_at_start(self, within_s: float = _FIRST_LOOK_S) -> None:
        """Look once, with a deadline, because the proxy's first report waits for it."""
        try:
            async with asyncio.timeout(within_s):
                await self.inspect_app()
        except TimeoutError:
            self._report = _HANGS

    async def run(self) -> None:
        """Look, and keep a lease for each worker that runs once, until cancelled.

        No error ends it, because the proxy's clients would lose their connections.
        """
        keepers: dict[str, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            while True:
                for name in self._list_leases():
                    if name not in keepers or keepers[name].done():
                        keepers[name] = tasks.create_task(self._keep_lease(name))
                await asyncio.sleep(ROUND_S / 2)
                await self.inspect_app()

    def _list_leases(self) -> set[str]:
        """The units and flightmode.toml differ while `provision` runs, or after it has failed."""
        if self._report is None:
            return set()
        installed = {each.name for each in self._report.workers if each.runs_once}
        return installed | set(self._get_config().app.run_once)

    def can_run(self, name: str) -> bool:
        """Whether this machine would run the worker if it had the lease."""
        report = self.get_report()
        mine = (each for each in report.workers if each.name == name) if report else ()
        is_started = any(each.runs_once and each.state != WorkerState.STOPPED for each in mine)
        return is_started and report is not None and bool(report.release) and not report.is_held

    def _read_database_url(self) -> str:
        config = self._get_config()
        owner, proxy = database_owner(config, config.app.database), config.proxy
        return database_url(
            host=LOOPBACK_BY_WILDCARD.get(proxy.host, proxy.host),
            port=proxy.port,
            user=owner,
            password=read_secret(self._places.secrets_dir, password_file_name(owner)),
            database=DATABASE,
        )

    async def _keep_lease(self, name: str) -> None:
        try:
            await self._run_lease_loop(name)
        except Exception:
            _log.exception("internal error while keeping a worker's lease", worker=name)

    async def _run_lease_loop(self, name: str) -> None:
        # Only a lease needs psycopg here.  A thread loads it, so that the proxy keeps hearing news.
        await asyncio.to_thread(importlib.import_module, "flightmode.parts.app.workers.lease_table")
        from flightmode.parts.app.workers.lease_table import WorkerLeases

        table, file, told = WorkerLeases(self._read_database_url), LeaseFile(Path(LEASES, name)), ""
        now_s, machine = self._watcher.read_uptime_s, socket.gethostname()[:64]
        keeper = LeaseKeeper(name, machine, table, file, now_s, secrets.token_hex)
        try:
            while name in self._list_leases():
                problem = ""
                try:
                    with file.try_lock() as is_ours:
                        if is_ours:
                            await keeper.run_round(can_run=self.can_run(name))
                except (FlightmodeError, OSError) as failure:
                    problem = str(failure)
                if problem and problem != told:
                    _log.warning("a worker's lease is out of reach", worker=name, why=problem)
                told = problem
                await asyncio.sleep(ROUND_S / 2 if problem else ROUND_S)
        finally:
            await table.close()
