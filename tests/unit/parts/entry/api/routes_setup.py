"""The setup that `test_entry.py` shares with other tests."""

import asyncio
from typing import Any

from flightmode.api.server.auth import AccessControl
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.health.facts import ExpectedReporters
from flightmode.model.web.entry import (
    AcmeAttempts,
    AppState,
    EntryMachine,
    EntryOrders,
    EntryReport,
    EntrySite,
    OpenOrder,
    SiteCertificate,
)
from flightmode.model.web.entry_overview import EntryOverview
from flightmode.parts.entry.api.report_cache import EntryReportCache
from flightmode.parts.entry.hooks.health import HOOKS
from flightmode.parts.entry.state.records import EntryRecords
from flightmode.store import codec
from flightmode.store.port import Compare, Op, Txn
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import APPS, NAMES, TOKEN, Face
from tests.unit.api.apps import make_app
from tests.unit.asgi import Reply, call
from tests.unit.views import WALL_S

WEB1 = EntryMachine("web1", "10.0.0.1", ("192.0.2.1",))
WEB2 = EntryMachine("web2", "10.0.0.2", ("192.0.2.2",))
SITE = EntrySite(("shop.example",), (WEB1, WEB2), ttl_s=60)
ACCESS = AccessControl(TOKEN, NAMES, apps=APPS, entries=frozenset(("entry.web1", "entry.web2")))
ORDERING = AcmeAttempts(order=OpenOrder("https://ca.example/1", "the next key"))
SECRETS = SiteCertificate("the account's key", "thumb", "the site's key", "abc", attempts=ORDERING)


class Yielding(MemoryStore):
    """Lets other tasks run before each write, as a network does."""

    async def commit(self, compares: tuple[Compare, ...], ops: tuple[Op, ...]) -> Txn:
        await asyncio.sleep(0)
        return await super().commit(compares, ops)


class Node:
    """One node's API, with a clock that the test moves."""

    def __init__(self, site: EntrySite = SITE, etcd: MemoryCluster | None = None) -> None:
        self.now_s, self.store = 0.0, Yielding(etcd or MemoryCluster())
        self.records = EntryRecords(self.store, "main")
        self.entries = EntryReportCache(site, self.records, lambda: self.now_s, lambda: WALL_S)
        inbox = ReportInbox(lambda: self.now_s, ExpectedReporters(hooks=(HOOKS,)))
        self.app = make_app(Face(), self.store, "main", ACCESS, inbox=inbox, entries=self.entries)

    async def read_report(self, machine: str, down: str = "", **more: Any) -> EntryOrders | None:
        apps = tuple(AppState(each, each != down) for each in ("web1", "web2"))
        body = {"report": codec.to_data(EntryReport(machine, apps=apps, **more))}
        reply = await call(self.app, "POST", "/entry/report", body, certificate=f"entry.{machine}")
        orders = reply.json["orders"]
        return None if orders is None else codec.from_data(EntryOrders, orders)

    async def read_request(self, verb: str, **body: object) -> Reply:
        return await call(self.app, "POST", f"/entry/{verb}", body, certificate="operator")

    async def overview(self) -> EntryOverview:
        reply = await call(self.app, "GET", "/entry", certificate="operator")
        return codec.from_data(EntryOverview, reply.json)

    async def store_certificate(self) -> None:
        await self.records.compare_and_swap((await self.records.read()).certificate, SECRETS)
        await self.entries.refresh_from_etcd()
