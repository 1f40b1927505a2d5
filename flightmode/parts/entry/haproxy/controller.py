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
from flightmode.model.web.entry import REPORT_EVERY_S, EntryOrders, EntryReport, EntryRequests, EntrySite
from flightmode.model.web.entry_controller_settings import EntrySettings
from flightmode.model.web.haproxy import HaproxyPlan, HaproxyWorkers
from flightmode.model.web.page_answers import EntryAnswers
from flightmode.parts.entry.haproxy.accepted_config import EntryStateDir
from flightmode.parts.entry.haproxy.master_socket import HaproxyMaster
from flightmode.parts.entry.haproxy.nginx_watch import NginxWatch
from flightmode.parts.entry.haproxy.planner import SITE, HaproxyPlanner
from flightmode.parts.entry.haproxy.report_sender import EntryReportSender
from flightmode.parts.entry.haproxy.rules import stats
from flightmode.parts.entry.haproxy.rules.answer_counts import ANSWERS_TABLE, AnswerTable, parse_answer_table
from flightmode.parts.entry.haproxy.rules.answer_history import AnswerHistory
from flightmode.parts.entry.haproxy.rules.config import (
    map_servers_to_machines,
    plan_marker_backend,
)
from flightmode.parts.entry.haproxy.rules.orders import (
    OrdersRevision,
    have_orders_changed,
    is_still_awaited,
    report_interval_s,
)
from flightmode.parts.entry.haproxy.scheduler_watch import SchedulerWatch
from flightmode.pki.validate_site_certificate import describe_certificate

_log = structlog.get_logger("entry.controller")

_RELOADS_AGAIN_S: Final = 300.0
"""A failing reload may refuse customers for two seconds, so it is repeated rarely."""

Observer = Callable[[EntryReport, EntrySite, EntryRequests], EntryReport]
"""Sees each report before it is sent, with the wishes in force, and may add to it.

It must return at once.  It can start a task, and call `EntryController.wake` when that has news.
"""

_facts_of = lru_cache(maxsize=4)(describe_certificate)


class EntryController:
    """Controls one entry.  HAProxy does not need it to serve."""

    def __init__(
        self,
        directory: Path,
        settings: EntrySettings,
        state: EntryStateDir,
        now_s: Callable[[], float],
        wall_s: Callable[[], float],
    ) -> None:
        self.observers: list[Observer] = []
        self._settings = settings
        self._state = state
        self._now_s = now_s
        self._planner = HaproxyPlanner(directory, state, now_s, wall_s)
        self._master = HaproxyMaster(Path(settings.run_dir))
        self._nginx = NginxWatch(now_s)
        self._scheduler = SchedulerWatch(now_s)
        self._nodes = EntryReportSender(directory / "tls", self.accept_orders)
        self._woken = asyncio.Event()
        self._orders: EntryOrders | None = None
        self._orders_revision: OrdersRevision | None = None
        self._news_s = now_s()
        self._awaited_s = -math.inf
        self._counts = stats.RequestCounts()
        self._process = secrets.token_hex(4)
        self._answers = AnswerHistory(self._process)
        self._failed_reload = "", -math.inf, ""
        """The plan's stamp, the time and the reason."""
        self._last = EntryReport(settings.machine, __version__)

    async def run(self) -> None:
        """Work until cancelled."""
        try:
            while True:
                self._woken.clear()
                began_s = self._now_s()
                every_s = REPORT_EVERY_S
                try:
                    report = await self.reconcile_once()
                    self._nodes.post_to_nodes(self._settings.nodes, report, self._settings.witnesses)
                    self._watch_wishes()
                    every_s = report_interval_s(report, self._now_s() - self._news_s, self._now_s() - self._awaited_s)
                except Exception:
                    _log.exception("internal error in the entry's controller")
                with suppress(TimeoutError):
                    async with asyncio.timeout(began_s + every_s - self._now_s()):
                        await self._woken.wait()
        finally:
            await self._nodes.close()

    def _watch_wishes(self) -> None:
        """While a command waits, long-poll the nodes, so that its drain wakes this loop at once."""
        if self._orders is not None and is_still_awaited(self._now_s() - self._awaited_s):
            urls = [url for url in self._settings.nodes if url not in self._settings.witnesses]
            self._nodes.watch_wishes(urls, self._orders.wishes_revision, self.wake)

    @property
    def orders(self) -> EntryOrders | None:
        """The orders that count, once a node has answered."""
        return self._orders

    def wake(self) -> None:
        """Begin the next step at once."""
        self._woken.set()

    def accept_orders(self, orders: EntryOrders) -> None:
        """Take one node's answer."""
        now_s = self._now_s()
        if orders.is_awaited:
            if not is_still_awaited(now_s - self._awaited_s):
                self.wake()
            self._awaited_s = now_s
        if self._orders_revision is not None and not self._orders_revision.should_accept(orders, now_s):
            return
        if have_orders_changed(self._orders, orders):
            self._news_s = now_s
            self.wake()
        self._orders = orders
        self._orders_revision = OrdersRevision(orders.revision, now_s)

    async def reconcile_once(self) -> EntryReport:
        """Do what is due, and return the report."""
        orders = self._orders
        async with self._state.hold_lock():
            plan, problems = await self._planner.update_plan(orders)
            if plan is not None:
                self._settings = plan.setup.settings
                # A node that lags must not undo a drain from before this process.
                self._orders_revision = self._orders_revision or OrdersRevision(plan.wishes_revision, self._now_s())
            # A drain is followed even if it can't be stored.  It is not confirmed then.
            requests = orders.wishes if orders else plan.wishes if plan else None
            try:
                report = await self._apply_plan(plan, requests, problems)
            except HaproxySilent as silent:
                problems.insert(0, silent.message)
                report = replace(self._last, is_running=False, apps=(), obeys=-1)
            problems += await self._nginx.find_problems(self._settings.run_dir)
            scheduler_report, scheduler_problems = await self._scheduler.read_report(self._settings)
            report = replace(report, problem="; ".join((*problems, *scheduler_problems)), scheduler=scheduler_report)
            self._remember_report(report)
        for observer in self.observers:
            report = observer(report, self._settings.site, requests or EntryRequests())
        return report

    async def _apply_plan(
        self, plan: HaproxyPlan | None, requests: EntryRequests | None, problems: list[str]
    ) -> EntryReport:
        workers = await self._master.read_worker_stats()
        try:
            if requests is not None:
                workers = await self._send_runtime_commands(workers, requests)
            await self._stop_uploads_on_low_disk(workers)
            is_stored = plan is not None and self._state.is_config_current(plan)
            if plan is not None and is_stored and plan_marker_backend(plan) not in workers.current.rows:
                # The old worker takes its counters with it.
                self._counts = stats.update_request_counts(self._counts, workers, self._now_s())
                await self._count_answers(workers)
                await self._reload_haproxy(plan)
                workers = await self._master.read_worker_stats()
        except HaproxyRefuses as wrong:
            problems.append(wrong.message)
        report = replace(self._build_report(workers), answers=await self._count_answers(workers))
        if plan is None or plan_marker_backend(plan) not in workers.current.rows:
            return report
        if not stats.plan_runtime_commands(self._settings, plan.wishes, workers.current):
            report = replace(report, obeys=plan.wishes_revision)
        try:
            self._state.prune_old_files(plan)
            return self._add_certificate_facts(report, plan)
        except (OSError, ValueError) as wrong:
            problems.append(f"a file of HAProxy can't be read: {wrong}")
            return report

    async def _send_runtime_commands(self, workers: HaproxyWorkers, requests: EntryRequests) -> HaproxyWorkers:
        commands = stats.plan_runtime_commands(self._settings, requests, workers.current)
        for command in commands:
            await self._master.send_worker_command(workers.current.pid, command)
            _log.info("told HAProxy", command=command)
        return await self._master.read_worker_stats() if commands else workers

    async def _stop_uploads_on_low_disk(self, workers: HaproxyWorkers) -> None:
        """End the uploads that nginx collects on the disk, before they fill it."""
        free_bytes = shutil.disk_usage(self._settings.state_dir).free
        for pid, command in stats.choose_large_body_switches(workers, free_bytes):
            await self._master.send_worker_command(pid, command)
            _log.info("told HAProxy", command=command)
        for pid, command in stats.choose_upload_stops(workers, free_bytes):
            await self._master.send_worker_command(pid, command)
            _log.warning("ended uploads, because the disk is nearly full", free_bytes=free_bytes)

    async def _reload_haproxy(self, plan: HaproxyPlan) -> None:
        stamp, failed_s, why = self._failed_reload
        if stamp == plan_marker_backend(plan) and self._now_s() - failed_s < _RELOADS_AGAIN_S:
            raise HaproxyRefuses(why)
        try:
            await self._master.reload()
        except HaproxyRefuses as wrong:
            self._failed_reload = plan_marker_backend(plan), self._now_s(), wrong.message
            raise
        _log.info("reloaded HAProxy")

    async def _count_answers(self, workers: HaproxyWorkers) -> EntryAnswers:
        machines = map_servers_to_machines(self._settings)
        tables: dict[int, AnswerTable | None] = {}
        for worker in (workers.current, *workers.old):
            try:
                tables[worker.pid] = parse_answer_table(
                    await self._master.read_table(worker.pid, ANSWERS_TABLE), machines
                )
            except HaproxySilent:
                # It has just ended.
                tables[worker.pid] = None
        return self._answers.add_look(tables, self._now_s())

    def _build_report(self, workers: HaproxyWorkers) -> EntryReport:
        counts = stats.update_request_counts(self._counts, workers, self._now_s())
        self._counts = counts
        return replace(
            self._last,
            is_running=True,
            in_maintenance=stats.is_in_maintenance(workers.current),
            apps=stats.read_app_states(self._settings, workers, self._last.apps),
            under_way=stats.count_active_requests(workers, *stats.CUSTOMER_BACKENDS),
            window_s=counts.window_s,
            requests=sum(interval.requests for interval in counts.intervals),
            failed=sum(interval.failed for interval in counts.intervals),
            failing_s=counts.failing_s,
            totals=counts.lifetime_totals(self._process),
        )

    def _add_certificate_facts(self, report: EntryReport, plan: HaproxyPlan) -> EntryReport:
        peer = _facts_of(self._state.read_file(plan.setup.peer_certificate))
        report = replace(report, peer_ends_wall_s=peer.ends_wall_s)
        if not plan.certificate.startswith(SITE):
            return replace(report, fingerprint="", begins_wall_s=None, ends_wall_s=None)
        site = _facts_of(self._state.read_file(plan.certificate))
        return replace(
            report, fingerprint=site.fingerprint, begins_wall_s=site.begins_wall_s, ends_wall_s=site.ends_wall_s
        )

    def _remember_report(self, report: EntryReport) -> None:
        if report.problem != self._last.problem:
            if report.problem:
                _log.warning("the entry has a problem", problem=report.problem)
            else:
                _log.info("the entry's problem has ended")
        self._last = report
        try:
            self._state.write_problem(report.problem)
        except OSError as wrong:
            _log.warning("the problem can't be written down", why=str(wrong))
