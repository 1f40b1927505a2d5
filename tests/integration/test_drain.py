"""The logic of `drain`, `undrain` and `maintenance`, with real HAProxy and a node's real API."""

import ssl
import time
from pathlib import Path

import pytest

from chaos.entries import DOMAIN
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.errors import DrainRefused, EntryUnfinished
from flightmode.health.facts import ExpectedReporters
from flightmode.model.hosts.api_and_ssh_address import NodeContact
from flightmode.model.web.entry_overview import LatestEntryReport
from flightmode.operations.clients.api import ClusterClient, NodeResponse
from flightmode.parts.entry.api.report_cache import EntryReportCache
from flightmode.parts.entry.drain.commands import drain_machine, set_maintenance, undrain_machine
from flightmode.parts.entry.hooks.health import HOOKS
from flightmode.parts.entry.state.records import EntryRecords
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.integration.entry_bed import Bed, bed_of
from tests.unit.api.app_setup import Face
from tests.unit.api.apps import make_app
from tests.unit.asgi import call
from tests.unit.parts.entry.api.routes_setup import ACCESS

pytestmark = pytest.mark.slow


class OneNode(ClusterClient):
    """A node in this process.  Before each answer, the controllers report and take their orders."""

    def __init__(self, bed: Bed) -> None:
        super().__init__({"ams": NodeContact("127.0.0.1", 0)}, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
        store = MemoryStore(MemoryCluster())
        records = EntryRecords(store, "main")
        self._bed, self._known = (
            bed,
            EntryReportCache(bed.entries.site, records, time.monotonic, time.time),
        )
        inbox = ReportInbox(time.monotonic, ExpectedReporters(hooks=(HOOKS,)))
        self._app = make_app(Face(), store, "main", ACCESS, inbox=inbox, entries=self._known)

    async def _send_request(self, method: str, node: str, path: str, body: object) -> NodeResponse:
        await self._known.refresh_from_etcd()
        for controller in self._bed.controllers.values():
            report = await controller.reconcile_once()
            self._known.store_report(LatestEntryReport(0.0, report))
            orders = self._known.orders_for(report)
            assert orders is not None
            controller.accept_orders(orders)
        reply = await call(self._app, method, path, body, certificate="operator")
        return NodeResponse(node, reply.status, reply.json)


async def test_a_drain_is_not_quiet_while_a_websocket_is_open(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 2) as bed, OneNode(bed) as node:
        for machine in ("web1", "web2"):
            await bed.until_up(machine, "web1", "web2")
        url, headers = bed.url("web1", "/socket"), {"Host": DOMAIN}
        async with bed.session.ws_connect(url, headers=headers, ssl=bed.trust, server_hostname=DOMAIN) as socket:
            with pytest.raises(EntryUnfinished, match="1 request or WebSocket from web1"):
                await drain_machine(node, "web1", within_s=2)
            assert (await bed.ask("web1")).app == "web2"
            await socket.send_str("still there")
            assert await socket.receive_str() == "web1: still there"
        assert "does not manage your DNS" in (await drain_machine(node, "web1")).notes[0]
        with pytest.raises(DrainRefused):
            await drain_machine(node, "web2")
        await undrain_machine(node, "web1")
        assert (await bed.ask("web1")).app == "web1"
        for on, status in ((True, 503), (False, 200)):
            await set_maintenance(node, on=on)
            assert [(await bed.ask(each)).status for each in ("web1", "web2")] == [status] * 2
