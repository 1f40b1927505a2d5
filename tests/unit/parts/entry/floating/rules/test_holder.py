"""Which machine holds the floating address, and what a drain waits for."""

from dataclasses import replace

import pytest

from flightmode.model.web.entry import (
    AddressProbe,
    EntryMachine,
    EntryProbes,
    EntryReport,
    EntryRequests,
    EntrySite,
    MachineDrain,
)
from flightmode.model.web.entry_overview import EntryOverview, LatestEntryReport
from flightmode.model.web.floating_address import FloatingRecord, FloatingSettings
from flightmode.parts.entry.drain.rules.progress import list_drain_waits, list_undrain_waits
from flightmode.parts.entry.floating.rules import holder as rules

AMS, FRA, ADDRESS = "192.0.2.1", "192.0.2.2", "203.0.113.9"
MACHINES = (EntryMachine("ams", "ams", ("2001:db8::1", AMS)), EntryMachine("fra", "fra", (FRA,)))
SITE = EntrySite(("shop.example",), MACHINES, floating=FloatingSettings(ADDRESS, "own"))
ANYCAST = replace(SITE, floating=FloatingSettings(ADDRESS, "bird", is_anycast=True))
HELD = FloatingRecord(ADDRESS, "wit", wanted="ams", holder="ams")


def probes(node: str, ams: float = 60, fra: float = 60, floating: float = 60) -> EntryProbes:
    """Each number is the length of a streak; a negative one fails."""
    streaks = {AMS: ams, FRA: fra, ADDRESS: floating}
    looks = (AddressProbe(a, s > 0, abs(s), "" if s > 0 else "refused") for a, s in streaks.items())
    return EntryProbes(node, 0.0, tuple(looks))


def moves_to(holder: str, *seen: EntryProbes, drained: tuple[MachineDrain, ...] = ()) -> str | None:
    move = rules.choose_next_holder(rules.health_by_machine(SITE, seen), EntryRequests(drained), holder, 5.0)
    return None if move is None else move[0]


def both(ams: float = 60, fra: float = 60) -> tuple[EntryProbes, EntryProbes]:
    return probes("fra", ams, fra), probes("wit", ams, fra)


def test_it_moves_when_two_nodes_agree_for_long_enough_and_does_not_return() -> None:
    assert moves_to("ams", *both(ams=-5)) == "fra"
    assert moves_to("ams", *both(ams=-4)) is None
    assert moves_to("ams", probes("fra"), probes("wit", ams=-60)) is None
    assert moves_to("fra", *both()) is None


def test_it_stays_while_the_application_fails_everywhere_and_just_after() -> None:
    assert moves_to("ams", *both(-60, -60)) is None
    assert moves_to("ams", *both(-60, 3)) is None
    assert moves_to("", *both(-60, -60)) is None


def test_it_leaves_a_drained_machine_only_for_a_healthy_one() -> None:
    assert moves_to("ams", *both(), drained=(MachineDrain("ams"),)) == "fra"
    assert moves_to("ams", *both(), drained=(MachineDrain("ams", app_only=True),)) is None
    assert moves_to("ams", *both(fra=-1), drained=(MachineDrain("ams"),)) is None
    assert moves_to("ams", *both(fra=1), drained=(MachineDrain("ams"),)) is None
    assert moves_to("ams", *both(), drained=(MachineDrain("ams"), MachineDrain("fra"))) is None
    assert moves_to("ams", *both(ams=-9), drained=(MachineDrain("fra"),)) == "fra"


def test_the_first_holder_is_healthy_and_not_drained() -> None:
    assert moves_to("", *both()) == "ams"
    assert moves_to("gone", *both(ams=-1)) == "fra"
    assert moves_to("", *both(), drained=(MachineDrain("ams", app_only=True),)) == "fra"


@pytest.mark.parametrize(
    ("seen", "why"),
    [
        ((probes("fra"), probes("wit", floating=-9)), "refused"),
        ((probes("fra", floating=-9), probes("wit")), ""),
        ((probes("wit", floating=-3),), ""),
        ((probes("wit", ams=-9, floating=-9),), ""),
        ((probes("wit", floating=-9), probes("lon")), ""),
    ],
)
def test_only_outsiders_that_reach_the_holder_judge_the_address(seen: tuple[EntryProbes, ...], why: str) -> None:
    assert rules.explain_dead_address(SITE, seen, "ams", 5.0) == why


def test_the_pauses_grow_but_stay_short_while_something_is_wrong() -> None:
    assert [rules.hook_interval_s(HELD, s, is_unanswered=False) for s in (0, 40, 9e9)] == [10, 40, 600]
    assert rules.hook_interval_s(HELD, 9e9, is_unanswered=True) == 30
    failing = replace(HELD, problem="locked")
    assert [rules.hook_interval_s(failing, s, is_unanswered=False) for s in (0, 9e9)] == [2, 30]


def test_a_repeated_call_records_no_second_move() -> None:
    once = rules.confirm_holder(replace(HELD, holder="", problem="locked", problem_wall_s=1.0), 5.0)
    assert (once.holder, once.problem, len(once.moves)) == ("ams", "", 1)
    assert rules.confirm_holder(once, 9.0).moves == once.moves


def overview(site: EntrySite, record: FloatingRecord, announces: bool | None = None) -> EntryOverview:
    heard = (LatestEntryReport(0, EntryReport(e.name, obeys=0, announces=announces)) for e in MACHINES)
    return EntryOverview(site, 0, 99, tuple(heard), 0.0, probes=both(), floating=record)


@pytest.mark.parametrize(
    ("seen", "drain_waits", "undrain_waits"),
    [
        (overview(SITE, HELD), True, False),
        (overview(SITE, replace(HELD, problem="HTTP 401")), True, True),
        (replace(overview(SITE, HELD), probes=(probes("wit", floating=-1),)), True, True),
        (overview(SITE, replace(HELD, wanted="fra", holder="")), True, True),
        (overview(SITE, replace(HELD, wanted="fra", holder="fra")), False, False),
        (overview(SITE, replace(HELD, address="203.0.113.8", holder="fra")), True, True),
        (overview(ANYCAST, FloatingRecord(), True), True, False),
        (overview(ANYCAST, FloatingRecord(), None), True, True),
        (overview(ANYCAST, FloatingRecord(), False), False, True),
    ],
)
def test_a_drain_and_an_undrain_wait_for_the_address(
    seen: EntryOverview, drain_waits: bool, undrain_waits: bool
) -> None:
    assert bool(list_drain_waits(seen, MachineDrain("ams"), 0)) == drain_waits
    assert any(each.topic == "floating" for each in list_undrain_waits(seen, "ams", 0)) == undrain_waits
    assert list_drain_waits(seen, MachineDrain("ams", app_only=True), 0) == []
