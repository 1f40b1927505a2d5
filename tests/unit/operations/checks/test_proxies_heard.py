"""Commands wait for the proxies that they start, and never for customers to be served."""

from dataclasses import replace

import pytest

from flightmode.api.routes.build_status_response import encode_status
from flightmode.health.facts import CustomerEvidence, Heard
from flightmode.model.traffic.proxy_traffic import ProxyTraffic
from flightmode.operations.checks.cluster_health import list_health_problems
from flightmode.operations.checks.wait_for_proxy_reports import describe_missing_proxies
from flightmode.provision.rollout.host_restart_order import list_new_problems
from tests.unit.health.customers_setup import BUSY, WAITING, WEB, heard, status
from tests.unit.statuses import status_of
from tests.unit.views import WALL_S

JUST_NOW = replace(WEB, provisioned_wall_s=WALL_S - 600)
LONG_AGO = replace(WEB, provisioned_wall_s=WALL_S - 3600)
CASES: dict[str, tuple[CustomerEvidence, str, bool]] = {
    "it reports": (heard(JUST_NOW, Heard("web", 1, ProxyTraffic())), "served", False),
    "its clients wait": (heard(JUST_NOW, Heard("web", 1, WAITING)), "hurt", False),
    "this node has just started": (heard(WEB, listened_s=3), "unknown", True),
    "its turn has not come": (heard(JUST_NOW), "unknown", True),
    "an old one asks older nodes": (heard(JUST_NOW, Heard("web", 90)), "unknown", True),
    "its turn never came": (heard(LONG_AGO), "stopped", True),
    "an old one has died": (heard(LONG_AGO, Heard("web", 90)), "stopped", True),
    "it dies during a rollout": (
        heard(JUST_NOW, Heard("web", 21), Heard("web", 24, BUSY)),
        "stopped",
        True,
    ),
    "another machine was removed": (
        heard(WEB, Heard("web", 1, BUSY), Heard("old-web", 90, BUSY)),
        "served",
        False,
    ),
    "a node's own proxy has died": (
        heard(WEB, Heard("web", 1, BUSY), Heard("fra", 21), Heard("fra", 24, BUSY)),
        "hurt",
        False,
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_a_rollout_neither_rings_nor_stops_for_a_proxy(case: str) -> None:
    evidence, customers, is_awaited = CASES[case]
    well = status_of(encode_status(status(heard(WEB, Heard("web", 1, BUSY)))))
    now = status_of(encode_status(status(evidence)))
    assert now.customers == customers
    assert bool(describe_missing_proxies([well, now], ["web"])) == is_awaited
    assert describe_missing_proxies([now], ["web2"]) == []
    assert (list_health_problems(now), list_new_problems(well, now)) == ((), ())
