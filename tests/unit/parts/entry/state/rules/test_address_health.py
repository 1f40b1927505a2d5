"""Which probes count, and for which address."""

from flightmode.model.web.entry import AddressProbe, EntryMachine, EntryProbes, EntrySite
from flightmode.parts.entry.state.rules.address_health import FRESH_S, ProbeFreshness, health_by_address

V4, V6 = "192.0.2.1", "2001:db8::1"


def test_a_node_without_ipv6_judges_that_address_by_the_other() -> None:
    site = EntrySite(("shop.example",), (EntryMachine("ams", "ams", (V4, V6)),))
    probes = (
        EntryProbes("fra", 0.0, (AddressProbe(V4, False, 20), AddressProbe(V6, True, 20))),
        EntryProbes("wit", 0.0, (AddressProbe(V4, False, 20),)),
    )
    health = health_by_address(site, probes)
    assert (health[V4].nodes_seeing_failure(), health[V6].nodes_seeing_failure()) == (
        ("fra", "wit"),
        ("wit",),
    )


def test_the_probes_of_a_node_that_has_stopped_expire() -> None:
    freshness, probes = ProbeFreshness(), (EntryProbes("wit", 1000.0),)
    assert freshness.filter_fresh(probes, 0.0, 1000.0) == probes
    assert freshness.filter_fresh(probes, FRESH_S, 1000.0) == ()


def test_old_probes_do_not_count_at_first_sight_but_a_wrong_clock_is_no_obstacle() -> None:
    freshness, later = ProbeFreshness(), (EntryProbes("wit", 3.0),)
    assert freshness.filter_fresh((EntryProbes("wit", 0.0),), 0.0, 1000.0) == ()
    assert freshness.filter_fresh(later, 5.0, 1005.0) == later
