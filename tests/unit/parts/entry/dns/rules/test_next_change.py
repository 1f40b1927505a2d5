"""The next change to a name's records."""

from dataclasses import replace

from flightmode.model.web.entry import (
    AddressEjection,
    AddressProbe,
    DnsDutyState,
    DnsRecordSet,
    DnsRemoval,
    EntryMachine,
    EntryProbes,
    EntryRequests,
    EntrySite,
    MachineDrain,
)
from flightmode.parts.entry.dns.rules.next_change import DnsSituation, choose_next_step, plan_ttl_reduction
from flightmode.parts.entry.state.rules.address_health import health_by_address

A, B, OLD, NAME = "192.0.2.1", "192.0.2.2", "198.51.100.9", "shop.example"
SITE = EntrySite((NAME,), (EntryMachine("ams", "ams", (A,)), EntryMachine("fra", "fra", (B,))), ttl_s=60)
UP, DOWN = 100.0, -100.0
DRAINED = EntryRequests((MachineDrain("ams"),))
EMPTY, NONE = DnsDutyState(), EntryRequests()


def situation(*nodes: tuple[float, float], ledger: DnsDutyState = EMPTY, wishes: EntryRequests = NONE) -> DnsSituation:
    """Each node is its streaks at A and B, in seconds.  A negative one is a failure."""
    probes = [
        EntryProbes(
            f"n{number}",
            0.0,
            tuple(AddressProbe(a, s > 0, abs(s)) for a, s in zip((A, B), seen, strict=True)),
        )
        for number, seen in enumerate(nodes)
    ]
    return DnsSituation(SITE, health_by_address(SITE, probes), ledger, wishes)


def step(now: DnsSituation, *values: str) -> str | None:
    found = choose_next_step(now, DnsRecordSet(NAME, "A", values, 60))
    return None if found is None else f"{'+' if found.adds else '-'}{found.address}"


def test_two_nodes_must_agree_for_the_whole_time() -> None:
    assert step(situation((-15, UP), (-15, UP), (UP, UP)), A, B) == f"-{A}"
    assert step(situation((-15, UP), (-14, UP)), A, B) is None
    assert step(situation((DOWN, UP), (UP, UP), (UP, UP)), A, B) is None


def test_two_blind_nodes_remove_nothing() -> None:
    assert step(situation((DOWN, DOWN), (DOWN, DOWN), (UP, UP)), A, B) is None


def test_a_node_that_cannot_reach_its_own_address_does_not_block_the_removal() -> None:
    assert step(situation((DOWN, DOWN), (DOWN, UP)), A, B) == f"-{A}"


def test_the_replacement_comes_before_the_last_address_leaves() -> None:
    ledger = DnsDutyState(ejections=(AddressEjection(B, (0.0,)),))
    now = situation((DOWN, 3), (DOWN, 3), ledger=ledger)
    assert (step(now, A), step(now, A, B)) == (f"+{B}", f"-{A}")
    assert step(situation((UP, 3), (UP, 3), ledger=ledger), A) is None


def test_an_address_that_a_removal_may_still_hit_is_no_replacement() -> None:
    for name, expected in ((NAME, None), ("other.example", f"-{A}")):
        ledger = DnsDutyState(removals=(DnsRemoval("1", name, B),))
        assert step(situation((DOWN, UP), (DOWN, UP), ledger=ledger), A, B) == expected


def test_a_drained_address_leaves_unless_it_is_the_only_one_that_works() -> None:
    assert step(situation((UP, UP), (UP, UP), wishes=DRAINED), A, B) == f"-{A}"
    assert step(situation((UP, UP), (UP, UP), wishes=DRAINED), B) is None
    assert step(situation((UP, -1), (UP, -1), wishes=DRAINED), A, B) is None
    assert step(situation((UP, DOWN), (UP, DOWN), wishes=DRAINED), B) == f"+{A}"


def test_two_drains_leave_an_address() -> None:
    both = EntryRequests((MachineDrain("ams"), MachineDrain("fra")))
    assert step(situation((UP, UP), (UP, UP), wishes=both), A, B) is None


def test_a_drain_of_the_application_alone_changes_nothing() -> None:
    wishes = EntryRequests((MachineDrain("ams", app_only=True),))
    assert step(situation((UP, UP), (UP, UP), wishes=wishes), A, B) is None


def test_only_an_address_that_was_an_entry_s_is_removed() -> None:
    assert step(situation((UP, UP), (UP, UP)), A, B, OLD) is None
    ledger = DnsDutyState(owned=(OLD,))
    assert step(situation((UP, UP), (UP, UP), ledger=ledger), A, B, OLD) == f"-{OLD}"


def test_a_failing_entry_is_not_published_beside_the_old_server() -> None:
    assert step(situation((DOWN, DOWN), (DOWN, DOWN)), OLD, B) is None
    assert step(situation((UP, DOWN), (UP, DOWN)), OLD, B) == f"+{A}"


def test_a_name_of_other_servers_is_left_alone_until_it_has_an_entry_s_address() -> None:
    """They may be production's, and this cluster a copy, even with production's certificate."""
    healthy = (UP, UP), (UP, UP)
    assert step(replace(situation(*healthy), site=replace(SITE, has_own_certificate=True)), OLD) is None
    assert step(situation(*healthy), OLD) is None
    assert step(situation(*healthy), OLD, A) == f"+{B}"
    assert step(situation(*healthy, ledger=DnsDutyState(owned=(OLD,))), OLD) == f"+{A}"
    for name, expected in ((NAME, None), ("other.example", f"+{A}")):
        ledger = DnsDutyState(records=(DnsRecordSet(name, "AAAA", ("2001:db8::9",)),))
        assert step(situation(*healthy, ledger=ledger)) == expected


def test_an_ipv4_address_never_goes_into_the_ipv6_records() -> None:
    assert choose_next_step(situation((UP, UP), (UP, UP)), DnsRecordSet(NAME, "AAAA")) is None


def test_a_long_ttl_is_shortened_through_a_healthy_address() -> None:
    now = situation((-1, UP), (-1, UP))
    found = plan_ttl_reduction(now, DnsRecordSet(NAME, "A", (A, B), 3600))
    assert found is not None
    assert (found.address, found.adds) == (B, True)
    assert plan_ttl_reduction(now, DnsRecordSet(NAME, "A", (A, B), 60)) is None


def test_the_last_ipv6_address_may_leave_while_an_ipv4_address_works() -> None:
    six = "2001:db8::1"
    site = replace(SITE, machines=(EntryMachine("ams", "ams", (A, six)), SITE.machines[1]))
    ledger = DnsDutyState(records=(DnsRecordSet(NAME, "A", (B,)),), owned=(six,))

    def of_six(now: DnsSituation, *values: str, site: EntrySite = site) -> bool | None:
        nodes = (EntryProbes(n, 0.0, (a, b)) for (n, a), (_, b) in zip(*looks(now), strict=True))
        now = replace(now, site=site, health=health_by_address(site, tuple(nodes)))
        found = choose_next_step(now, DnsRecordSet(NAME, "AAAA", values, 60))
        return None if found is None else found.adds

    def looks(now: DnsSituation) -> list[tuple[tuple[str, AddressProbe], ...]]:
        return [each.looks for each in now.health.values()]

    dead, well = ((DOWN, UP),) * 2, ((UP, UP),) * 2
    assert of_six(situation(*dead, ledger=ledger), six) is False
    assert of_six(situation(*well, ledger=ledger), six, site=SITE) is False
    drained = situation(*well, ledger=ledger, wishes=DRAINED)
    assert (of_six(drained, six), of_six(drained)) == (False, None)
    assert of_six(situation(*dead), six) is None
    assert of_six(situation((DOWN, DOWN), (DOWN, DOWN), ledger=ledger), six) is None
    doubted = replace(ledger, removals=(DnsRemoval("1", NAME, B),))
    assert of_six(situation(*dead, ledger=doubted), six) is None
