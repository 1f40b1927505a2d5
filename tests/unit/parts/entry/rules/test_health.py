"""Which probes count, and for which address."""

from flightmode.model.entry import EntryMachine, Look, Probes, Site
from flightmode.parts.entry.rules.health import FRESH_S, Freshness, health_of

V4, V6 = "192.0.2.1", "2001:db8::1"


def test_a_node_without_ipv6_judges_that_address_by_the_other() -> None:
    site = Site(("shop.example",), (EntryMachine("ams", "ams", (V4, V6)),))
    probes = (
        Probes("fra", 0.0, (Look(V4, False, 20), Look(V6, True, 20))),
        Probes("wit", 0.0, (Look(V4, False, 20),)),
    )
    health = health_of(site, probes)
    assert (health[V4].failing(), health[V6].failing()) == (("fra", "wit"), ("wit",))


def test_the_probes_of_a_node_that_has_stopped_expire() -> None:
    freshness, probes = Freshness(), (Probes("wit", 1000.0),)
    assert freshness.fresh(probes, 0.0, 1000.0) == probes
    assert freshness.fresh(probes, FRESH_S, 1000.0) == ()


def test_old_probes_do_not_count_at_first_sight_but_a_wrong_clock_is_no_obstacle() -> None:
    freshness, later = Freshness(), (Probes("wit", 3.0),)
    assert freshness.fresh((Probes("wit", 0.0),), 0.0, 1000.0) == ()
    assert freshness.fresh(later, 5.0, 1005.0) == later
