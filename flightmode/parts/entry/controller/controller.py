"""The controller's loop: update the plan, make HAProxy follow it, read HAProxy back, and report."""

import asyncio
import math
import secrets
import shutil
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from pathlib import Path
from typing import Final

import structlog

from flightmode import __version__
from flightmode.errors import HaproxyRefuses, HaproxySilent
from flightmode.model.entry import REPORT_EVERY_S, EntryReport, Orders, Site, Wishes
from flightmode.model.entry_settings import EntrySettings
from flightmode.model.haproxy import Plan, Workers
from flightmode.parts.entry.controller.nginx_watch import NginxWatch
from flightmode.parts.entry.controller.nodes import Nodes
from flightmode.parts.entry.controller.planner import SITE, Planner
from flightmode.parts.entry.controller.state_dir import StateDir
from flightmode.parts.entry.haproxy.master import Master
from flightmode.parts.entry.rules import haproxy_state
from flightmode.parts.entry.rules.haproxy_config import CUSTOMERS, stamp_of
from flightmode.parts.entry.rules.haproxy_nginx import BODIES
from flightmode.parts.entry.rules.haproxy_orders import Heard, is_news, pause_s
from flightmode.pki.site_certificate import facts_of

_log = structlog.get_logger("entry.controller")

_RELOADS_AGAIN_S: Final = 300.0
"""A failing reload may refuse customers for two seconds, so it is repeated rarely."""

Observer = Callable[[EntryReport, Site, Wishes], EntryReport]
"""Sees each report before it is sent, with the wishes in force, and may add to it.

It must return at once.  It can start a task, and call `Controller.wake` when that has news.
"""

_facts_of = lru_cache(maxsize=4)(facts_of)


class Controller:
    """Controls one entry.  HAProxy does not need it to serve."""

    def __init__(
        self,
        directory: Path,
        settings: EntrySettings,
        state: StateDir,
        now_s: Callable[[], float],
        wall_s: Callable[[], float],
    ) -> None:
        self.observers: list[Observer] = []
        self._settings, self._state, self._now_s = settings, state, now_s
        self._planner = Planner(directory, state, now_s, wall_s)
        self._master = Master(Path(settings.run_dir))
        self._nginx = NginxWatch(now_s)
        self._nodes = Nodes(directory / "tls", self.take)
        self._woken = asyncio.Event()
        self._orders: Orders | None = None
        self._heard: Heard | None = None
        self._news_s = now_s()
        self._counts, self._process = haproxy_state.Counts(), secrets.token_hex(4)
        self._failed_reload = "", -math.inf, ""
        """The plan's stamp, the time and the reason."""
        self._last = EntryReport(settings.machine, __version__)

    async def run(self) -> None:
        """Work until cancelled."""
        try:
            while True:
                self._woken.clear()
                began_s, every_s = self._now_s(), REPORT_EVERY_S
                try:
                    report = await self.step()
                    self._nodes.post(self._settings.nodes, report, self._settings.witnesses)
                    every_s = pause_s(report, self._now_s() - self._news_s)
                except Exception:
                    _log.exception("internal error in the entry's controller")
                with suppress(TimeoutError):
                    async with asyncio.timeout(began_s + every_s - self._now_s()):
                        await self._woken.wait()
        finally:
            await self._nodes.close()

    @property
    def orders(self) -> Orders | None:
        """The orders that count, once a node has answered."""
        return self._orders

    def wake(self) -> None:
        """Begin the next step at once."""
        self._woken.set()

    def take(self, orders: Orders) -> None:
        """Take one node's answer."""
        now_s = self._now_s()
        if self._heard is not None and not self._heard.admits(orders, now_s):
            return
        if is_news(self._orders, orders):
            self._news_s = now_s
            self.wake()
        self._orders, self._heard = orders, Heard(orders.revision, now_s)

    async def step(self) -> EntryReport:
        """Do what is due, and return the report."""
        orders = self._orders
        async with self._state.locked():
            plan, problems = await self._planner.update(orders)
            if plan is not None:
                self._settings = plan.setup.settings
                # A node that lags must not undo a drain from before this process.
                self._heard = self._heard or Heard(plan.wishes_revision, self._now_s())
            # A drain is followed even if it can't be stored.  It is not confirmed then.
            wishes = orders.wishes if orders else plan.wishes if plan else None
            try:
                report = await self._follow(plan, wishes, problems)
            except HaproxySilent as silent:
                problems.insert(0, silent.message)
                report = replace(self._last, is_running=False, apps=(), obeys=-1)
            problems += await self._nginx.find_problems(self._settings.run_dir)
            report = replace(report, problem="; ".join(problems))
            self._note(report)
        for observer in self.observers:
            report = observer(report, self._settings.site, wishes or Wishes())
        return report

    async def _follow(
        self, plan: Plan | None, wishes: Wishes | None, problems: list[str]
    ) -> EntryReport:
        workers = await self._master.workers()
        try:
            if wishes is not None:
                workers = await self._switch(workers, wishes)
            await self._spare_disk(workers)
            is_stored = plan is not None and self._state.holds(plan)
            if plan is not None and is_stored and stamp_of(plan) not in workers.current.rows:
                # The old worker takes its counters with it.
                self._counts = haproxy_state.counted(self._counts, workers, self._now_s())
                await self._reload(plan)
                workers = await self._master.workers()
        except HaproxyRefuses as wrong:
            problems.append(wrong.message)
        report = self._read(workers)
        if plan is None or stamp_of(plan) not in workers.current.rows:
            return report
        if not haproxy_state.commands(self._settings, plan.wishes, workers.current):
            report = replace(report, obeys=plan.wishes_revision)
        try:
            self._state.prune(plan)
            return self._with_certificates(report, plan)
        except (OSError, ValueError) as wrong:
            problems.append(f"a file of HAProxy can't be read: {wrong}")
            return report

    async def _switch(self, workers: Workers, wishes: Wishes) -> Workers:
        commands = haproxy_state.commands(self._settings, wishes, workers.current)
        for command in commands:
            await self._master.tell(workers.current.pid, command)
            _log.info("told HAProxy", command=command)
        return await self._master.workers() if commands else workers

    async def _spare_disk(self, workers: Workers) -> None:
        """End the uploads that nginx collects on the disk, before they fill it."""
        free_bytes = shutil.disk_usage(self._settings.state_dir).free
        for pid, command in haproxy_state.choose_upload_stops(workers, free_bytes):
            await self._master.tell(pid, command)
            _log.warning("ended uploads, because the disk is nearly full", free_bytes=free_bytes)

    async def _reload(self, plan: Plan) -> None:
        stamp, failed_s, why = self._failed_reload
        if stamp == stamp_of(plan) and self._now_s() - failed_s < _RELOADS_AGAIN_S:
            raise HaproxyRefuses(why)
        try:
            await self._master.reload()
        except HaproxyRefuses as wrong:
            self._failed_reload = stamp_of(plan), self._now_s(), wrong.message
            raise
        _log.info("reloaded HAProxy")

    def _read(self, workers: Workers) -> EntryReport:
        self._counts = counts = haproxy_state.counted(self._counts, workers, self._now_s())
        return replace(
            self._last,
            is_running=True,
            in_maintenance=haproxy_state.in_maintenance(workers.current),
            apps=haproxy_state.apps_of(self._settings, workers, self._last.apps),
            under_way=haproxy_state.under_way(workers, CUSTOMERS, BODIES),
            window_s=counts.window_s,
            requests=sum(each.requests for each in counts.intervals),
            failed=sum(each.failed for each in counts.intervals),
            failing_s=counts.failing_s,
            totals=counts.totals_of(self._process),
        )

    def _with_certificates(self, report: EntryReport, plan: Plan) -> EntryReport:
        peer = _facts_of(self._state.read(plan.setup.peer_certificate))
        report = replace(report, peer_ends_wall_s=peer.ends_wall_s)
        if not plan.certificate.startswith(SITE):
            return replace(report, fingerprint="", ends_wall_s=None)
        site = _facts_of(self._state.read(plan.certificate))
        return replace(report, fingerprint=site.fingerprint, ends_wall_s=site.ends_wall_s)

    def _note(self, report: EntryReport) -> None:
        if report.problem != self._last.problem:
            if report.problem:
                _log.warning("the entry has a problem", problem=report.problem)
            else:
                _log.info("the entry's problem has ended")
        self._last = report
        try:
            self._state.note(report.problem)
        except OSError as wrong:
            _log.warning("the problem can't be written down", why=str(wrong))
