"""Asks the nodes whether a drill runs, and starts and stops this proxy's writer.

Without a drill, that is one small request each `WRITER_IDLE_S`.  An error here or in the writer is
logged and reported, and never reaches the proxy's other tasks.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

import structlog

from flightmode.errors import FlightmodeError
from flightmode.model.drills.drill import WRITER_BUSY_S, WRITER_IDLE_S, WRITER_PATH, WriterOrders, WriterReport
from flightmode.node_client import NodeApiClient
from flightmode.parts.drills.proxy.probe_row_writer import DrillWriter
from flightmode.pki.tls_contexts import ReloadingClientTls
from flightmode.store import codec

_log = structlog.get_logger("proxy.drill")

_WITHIN_S: Final = 2.0

Ask = Callable[[WriterReport], Awaitable[WriterOrders | None]]
"""Sends a report to a node, and returns its orders.  None if it gave none."""


class WriterOrdersClient:
    """Asks one node, and the next one after each failure."""

    def __init__(self, urls: Callable[[], Sequence[str]], tls_dir: Path, tls_stem: str) -> None:
        self._urls, self._client = urls, NodeApiClient(ReloadingClientTls(tls_dir, tls_stem).current_context)
        self._turn = 0

    async def fetch_orders(self, report: WriterReport) -> WriterOrders | None:
        """Return the orders.  None if the node is silent, or lacks etcd."""
        urls = self._urls()
        url, body = urls[self._turn % len(urls)] + WRITER_PATH, json.dumps(codec.to_data(report)).encode()
        reply = await self._client.post(url, body, _WITHIN_S)
        orders = None if reply.problem else codec.load_if_readable(WriterOrders, reply.body)
        if orders is None:
            self._turn += 1
        return orders

    async def close(self) -> None:
        """Close the connections.  May be repeated."""
        await self._client.close()


class WriterSupervisor:
    """Keeps one writer for the drill that the nodes name, until its deadline."""

    def __init__(
        self, ask: Ask, writer_for: Callable[[str], Awaitable[DrillWriter]], process: str, now_s: Callable[[], float]
    ) -> None:
        """`writer_for` builds a drill's writer, or raises FlightmodeError with the reason."""
        self._ask, self._writer_for, self._process, self._now_s = ask, writer_for, process, now_s
        self._drill = self._problem = self._expired = ""
        self._until_s = 0.0
        self._writer: DrillWriter | None = None
        self._task: asyncio.Task[None] | None = None

    async def run(self) -> None:
        """Run until cancelled."""
        try:
            while True:
                try:
                    await self.poll_orders()
                except Exception:
                    _log.exception("internal error while asking for a drill's orders")
                await asyncio.sleep(WRITER_BUSY_S if self._drill else WRITER_IDLE_S)
        finally:
            await self._stop_writer()

    async def poll_orders(self) -> None:
        """Report once, and follow the answer."""
        if self._drill and self._now_s() >= self._until_s:
            self._expired = self._drill
            await self._stop_writer()
        orders = await self._ask(self._build_report())
        if orders is None:
            return
        if orders.drill != self._drill:
            await self._stop_writer()
            await self._start_writer(orders)
        self._until_s = self._now_s() + orders.for_s
        if orders.count and self._writer is not None:
            self._writer.stop_and_count_rows()

    def _build_report(self) -> WriterReport:
        figures = WriterReport() if self._writer is None else self._writer.build_report()
        problem = self._problem or figures.problem
        return replace(figures, drill=self._drill, process=self._process, problem=problem)

    async def _start_writer(self, orders: WriterOrders) -> None:
        self._drill = orders.drill
        if not orders.drill:
            return
        if orders.drill == self._expired or orders.count:
            # A new writer would count no lost row, although it has not seen the fault.
            self._problem = "its writer did not run during the whole drill"
            return
        try:
            self._writer = await self._writer_for(orders.drill)
        except FlightmodeError as failure:
            self._problem = failure.message
            _log.warning("this proxy can't write for the drill", why=failure.message)
            return
        _log.info("writing for a drill", drill=orders.drill, kind=orders.kind)
        self._task = asyncio.create_task(self._run_writer(self._writer))

    async def _run_writer(self, writer: DrillWriter) -> None:
        try:
            await writer.run()
        except Exception:
            self._problem = "its writer had an internal error: see the proxy's log"
            _log.exception("internal error in a drill's writer")

    async def _stop_writer(self) -> None:
        task, self._task, self._writer = self._task, None, None
        if task is not None:
            task.cancel()
            await asyncio.wait({task})
        self._drill = self._problem = ""
