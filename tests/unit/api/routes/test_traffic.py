"""Reports reach the verdict through the API, expire, and spread between nodes."""

from dataclasses import asdict, replace

from flightmode.api.routes.traffic_reports import TrafficAnswer
from flightmode.api.server.auth import AccessControl
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.health.facts import ExpectedReporters, Heard
from flightmode.model.traffic.customer_verdict import HarmCauses, WebsiteCheck, WebsiteChecks
from flightmode.model.traffic.proxy_traffic import PoolQueue, PoolTraffic, ProxyTraffic
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import APPS, NAMES, TOKEN, Face
from tests.unit.api.apps import make_app
from tests.unit.asgi import Reply, call
from tests.unit.views import view

WEB = ExpectedReporters(apps=(("web", "10.0.0.9"),))
WAITING = ProxyTraffic("1", (PoolTraffic("shop", "app", queue=PoolQueue(3, 20.0)),))


class Node:
    """A node's API whose reports age by `now_s`, while its view of the cluster stays fresh."""

    def __init__(self, expected: ExpectedReporters = WEB) -> None:
        self.now_s, self._face = 0.0, Face()
        self.inbox = ReportInbox(lambda: self.now_s, expected)
        store, access = MemoryStore(MemoryCluster()), AccessControl(TOKEN, NAMES, apps=APPS)
        self._app = make_app(self._face, store, "main", access, inbox=self.inbox)

    async def post(self, path: str, body: object, by: str | None = "web") -> int:
        return (await call(self._app, "POST", path, body, certificate=by)).status

    async def get(self, path: str, query: str = "") -> Reply:
        self._face.view = view()
        return await call(self._app, "GET", path, query=query, certificate="operator")

    async def verdict(self) -> str:
        return str((await self.get("/status")).json["customers"])


async def test_status_health_and_metrics_share_the_verdict() -> None:
    node = Node()
    for traffic, hurt in ((WAITING, 1), (ProxyTraffic("1"), 0)):
        assert await node.post("/traffic", {"traffic": asdict(traffic), "newer": 1}) == 204
        assert await node.verdict() == ("hurt" if hurt else "served")
        assert (await node.get("/health", "strict")).status == (503 if hurt else 200)
        assert (await node.get("/health")).status == 200
        metrics = (await node.get("/metrics")).body.decode()
        assert f"flightmode_customers_hurt {hurt}.0" in metrics
        assert f"flightmode_green {1 - hurt}.0" in metrics
    node.now_s += 21
    assert await node.verdict() == "stopped"
    node.now_s += 10 * 86400
    assert "silent for 10 days" in (await node.get("/status")).json["findings"][0]["what"]


async def test_a_stranger_reports_nothing_and_a_proxy_only_its_own_traffic() -> None:
    node = Node()
    assert await node.post("/traffic", {"traffic": {}}, by=None) == 403
    assert await node.post("/sites", {"sites": {}}) == 403
    assert await node.post("/causes", {"causes": {}}) == 403
    assert await node.post("/traffic", {"traffic": {"pools": 3}}) == 400


async def test_looks_at_the_site_count_by_node_and_expire() -> None:
    node = Node(ExpectedReporters(sites=("shop",)))
    down, up = (asdict(WebsiteChecks((WebsiteCheck("shop", each),))) for each in (30.0, None))
    for by, sites in (("ams", down), ("ams", down), ("fra", up)):
        assert await node.post("/sites", {"sites": sites}, by) == 204
    assert await node.verdict() == "served"
    await node.post("/sites", {"sites": down}, "wit")
    assert await node.verdict() == "hurt"
    node.now_s += 46
    assert await node.verdict() == "unknown"


async def test_causes_expire() -> None:
    node = Node()
    await node.post("/causes", {"causes": asdict(HarmCauses(4))}, "ams")
    assert node.inbox.current_evidence().causes == HarmCauses(4)
    node.now_s += 16
    assert node.inbox.current_evidence().causes == HarmCauses()


async def test_waiting_clients_are_listed_until_their_report_is_old() -> None:
    node = Node(ExpectedReporters())
    await node.post("/traffic", {"traffic": asdict(WAITING)})
    (listed,) = (await node.get("/clients")).json["proxies"]
    assert (listed["proxy"], listed["waits_s"], listed["turned_away"]) == ("web", 20, 0)
    node.now_s += 31
    assert (await node.get("/clients")).json == {"proxies": []}


async def test_a_node_learns_of_a_proxy_from_another_but_keeps_its_own_newer_report() -> None:
    one, other = Node(), Node()
    await one.post("/traffic", {"traffic": asdict(WAITING)})
    one.now_s += 3
    assert other.inbox.has_late_proxy_report()
    (heard,) = TrafficAnswer.model_validate_json((await one.get("/traffic")).body).proxies
    other.inbox.record_proxy_report(heard)
    assert (await other.verdict(), other.inbox.has_late_proxy_report()) == ("hurt", False)
    await other.post("/traffic", {"traffic": asdict(ProxyTraffic("1"))})
    other.inbox.record_proxy_report(heard)
    assert await other.verdict() == "served"
    other.now_s += 11
    assert other.inbox.has_late_proxy_report()


def test_a_machine_cannot_fill_the_memory() -> None:
    node = Node()
    for number in range(100):
        node.now_s += 0.1
        node.inbox.record_proxy_report(Heard("web", 0.0, replace(WAITING, process=str(number))))
    kept = {each.traffic.process for each in node.inbox.current_evidence().proxies if each.traffic}
    assert kept == {"96", "97", "98", "99"}
