"""One node's API in memory, with everything that the page reads."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from flightmode.alerts.rules.book import AlertBook
from flightmode.api.server.auth import AccessControl
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.errors import NodeUnreachable
from flightmode.health.facts import ExpectedReporters
from flightmode.health.preflight_facts import FlightExpectations
from flightmode.model.postgres.statement_stats import StatementStats, TopStatements
from flightmode.parts.history.api.routes import RecordRoutes
from flightmode.parts.history.recorder.reader import RecordReader
from flightmode.store import codec, keys
from flightmode.store.alert_requests import ALERTS_DUTY
from flightmode.store.port import Put
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import APPS, NAMES, TOKEN, Face
from tests.unit.api.apps import make_app
from tests.unit.asgi import Reply, call
from tests.unit.health.customers_setup import with_leader
from tests.unit.views import view

MARKUP = "<img src=x onerror=alert(1)>"
ESCAPED = "&lt;img src=x onerror=alert(1)&gt;"
DEPUTY = "deputy.anna"
SLOWEST = TopStatements(slowest=(StatementStats(f"db{MARKUP}", f'SELECT "{MARKUP}"', 4000, 10, 1.5, 0.8),))


@dataclass
class Others:
    """The page's `ExternalSources`: the other nodes, and PostgreSQL."""

    nodes: dict[str, Node] = field(default_factory=dict)
    configured: FlightExpectations = field(default_factory=lambda: FlightExpectations({}, (), pace=None))
    counted: TopStatements = SLOWEST

    async def preflight_expectations(self) -> FlightExpectations:
        return self.configured

    async def get_from_node(self, node: str, path: str) -> Any:
        if node not in self.nodes:
            raise NodeUnreachable(f"{node} does not answer")
        return (await self.nodes[node].get(*path.split("?"), by="wit")).json

    async def read_statement_stats(self) -> TopStatements:
        return self.counted


class Node:
    def __init__(
        self, name: str = "ams", record: Path | None = None, expected: ExpectedReporters | None = None
    ) -> None:
        self.face = Face(view(name, store=with_leader()))
        self.store, self.inbox = MemoryStore(MemoryCluster()), ReportInbox(self.face.now_s, expected)
        self.others = Others()
        self.app = make_app(
            self.face,
            self.store,
            "main",
            AccessControl(TOKEN, NAMES, frozenset([DEPUTY]), apps=APPS),
            inbox=self.inbox,
            record=RecordRoutes(None if record is None else RecordReader(record, name, self.face.wall_s)),
            external=self.others,
        )

    async def get(self, path: str, query: str = "", by: str | None = "operator") -> Reply:
        return await call(self.app, "GET", path, query=query, certificate=by)

    async def parts(self, name: str = "now", query: str = "", by: str | None = "operator") -> dict[str, str]:
        """Return the HTML of each part, with single spaces."""
        reply = await self.get(f"/dashboard/{name}", query, by)
        assert reply.status == 200, reply.body
        return {key: " ".join(html.split()) for key, html in reply.json["parts"].items()}

    async def reports(self, duty: str, report: object) -> None:
        await self.store.commit((), (Put(keys.duty_report("main", duty), codec.dump(report)),))

    async def knows(self, book: AlertBook) -> None:
        await self.reports(ALERTS_DUTY, book)
