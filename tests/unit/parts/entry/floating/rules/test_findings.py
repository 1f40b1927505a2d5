"""The findings about a floating or anycast address, and the verdict that follows from them."""

from dataclasses import replace
from typing import Any

import pytest

from flightmode.model.web.entry import AddressProbe, DnsDutyState
from flightmode.model.web.floating_address import FloatingAddressMove, FloatingRecord, FloatingSettings
from tests.unit.health.sites import SHOP, Shop
from tests.unit.views import WALL_S

ADDRESS = "203.0.113.9"
_PROBES = (replace(e, looks=(*e.looks, AddressProbe(ADDRESS, True, 600.0))) for e in SHOP.seen.probes)
_PROBED = SHOP.site(ttl_s=None).but(dns=DnsDutyState(), probes=tuple(_PROBES))
ANYCAST = _PROBED.site(floating=FloatingSettings(ADDRESS, "bird", True)).reports(announces=True)


def held(**changes: Any) -> Shop:
    moves = (FloatingAddressMove(WALL_S - 9000, "wit", "web1", ""),)
    record = FloatingRecord(ADDRESS, "wit", "web1", holder="web1", seen_wall_s=WALL_S, moves=moves)
    return _PROBED.site(floating=FloatingSettings(ADDRESS, "own")).but(floating=replace(record, **changes))


MOVING = {"wanted": "web2", "holder": "", "wanted_wall_s": WALL_S - 5}
FAILS = {"problem": "HTTP 401", "problem_wall_s": WALL_S - 60}
NO_BIRD = {"announces": None, "hook_problem": "BIRD does not answer"}
CASES = {
    "all is well": (held(), "served"),
    "the other machine is dead": (held().loses("web2"), "served FM741"),
    "the holder is dead": (held(**MOVING).loses("web1"), "hurt FM741 FM760"),
    "the holder lacks the address": (held().fails(ADDRESS), "hurt FM760"),
    "one of three nodes can't reach it": (held().fails(ADDRESS, by="wit"), "served"),
    "the application fails everywhere": (held().without_apps().fails(ADDRESS), "hurt FM744"),
    "it moves for a drain": (held(**MOVING), "served"),
    "the token is revoked": (held(**FAILS), "served FM761"),
    "nobody calls the hook": (held(seen_wall_s=WALL_S - 1300), "served FM761"),
    "it has never been assigned": (held().but(floating=FloatingRecord()), "unknown FM761"),
    "all announce": (ANYCAST, "served"),
    "an announcer is dead": (ANYCAST.loses("web1"), "served FM741"),
    "its route stays": (ANYCAST.loses("web1").fails(ADDRESS), "hurt FM741 FM760"),
    "one router is down": (ANYCAST.reports("web1", **NO_BIRD), "served FM761"),
    "all routers are down": (ANYCAST.reports(**NO_BIRD), "unknown FM761 FM761"),
}


@pytest.mark.parametrize("case", CASES)
def test_the_verdict_follows_the_address_that_customers_use(case: str) -> None:
    shop, expected = CASES[case]
    status = shop.status()
    codes = sorted(each.code for each in status.findings)
    assert " ".join((str(status.customers), *codes)) == expected
