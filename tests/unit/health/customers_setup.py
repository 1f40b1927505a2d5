"""The setup that `test_customers.py` shares with other tests."""

from flightmode.api.routes.build_status_response import build_cluster_status
from flightmode.health.facts import CustomerEvidence, ExpectedReporters, Heard
from flightmode.model.cluster.view import StoreView
from flightmode.model.monitoring.status import Status
from flightmode.model.traffic.proxy_traffic import PoolQueue, PoolTraffic, ProxyTraffic
from tests.unit.views import NOW_S, member, seen, store, view

WEB = ExpectedReporters(apps=(("web", "10.9.9.9"),))
BUSY = ProxyTraffic("1", (PoolTraffic("shop", "app", 500),))
WAITING = ProxyTraffic("1", (PoolTraffic("shop", "app", queue=PoolQueue(3, 20.0)),))


def with_leader(**changes: object) -> StoreView:
    return store(seen(member("ams", **changes)), seen(member("fra")), seen(member("wit")))


def status(evidence: CustomerEvidence, about: StoreView | None = None) -> Status:
    return build_cluster_status(view("wit", store=about or with_leader()), None, NOW_S, evidence)


def heard(expected: ExpectedReporters, *proxies: Heard, listened_s: float = 600.0) -> CustomerEvidence:
    return CustomerEvidence(expected, listened_s, proxies)
