"""When a drill may begin, and what it announces."""

from dataclasses import replace
from typing import Any

import pytest

from flightmode.model.archive import RehearsalReport
from flightmode.model.cluster import Handover, Mode, Pause
from flightmode.model.drill import ALL, Drills, Kind, Result, Verdict
from flightmode.parts.drills.rules.guard import refusals, unwell
from flightmode.parts.drills.rules.look import BackupLook, EntryLook, Look, NodeLook
from flightmode.parts.drills.rules.plan import pause_limit_s, plan_of
from flightmode.parts.entry.rules.shortfalls import DnsUnmanaged
from flightmode.preflight.proofs import ServiceOutOfReach, ServiceUnproved
from flightmode.preflight.shortfalls import DiskFills
from tests.unit.views import POLICY, STATE, WALL_S

NODES = tuple(NodeLook(each.name) for each in POLICY.nodes)
BACKUPS = BackupLook(600, WALL_S - 600)
WELL = Look(
    "ams",
    WALL_S,
    replace(POLICY, people=("jo", "al")),
    STATE,
    "ams",
    NODES,
    backups=BACKUPS,
    entries=(EntryLook("web1"), EntryLook("web2")),
    proxies=("web1",),
)
UNSOUND = replace(BACKUPS, rehearsal=RehearsalReport("fra", 0, 0, 0, problem="torn"))


def why(kind: Kind = Kind.PRIMARY, *recent: Result, **changes: Any) -> list[str]:
    return [each.what for each in refusals(kind, replace(WELL, **changes), Drills(recent=recent))]


def test_a_healthy_cluster_allows_every_drill_on_its_own_target() -> None:
    plans = [plan_of(kind, WELL, Drills()) for kind in ALL]
    assert [each.target for each in plans] == ["ams", "ams", "ams", "fra", "wit", "web1", "", ""]
    assert [each.limit_s for each in plans] == [10, 13, 13, 6, 3, 3, 14400, 900]
    assert not any(each.refusals or each.not_applicable for each in plans)
    assert pause_limit_s(Kind.LINK, replace(POLICY, ttl_s=30)) == 38


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"state": None}, "unknown"),
        ({"findings": (DiskFills.found("little room"),)}, "little room"),
        ({"nodes": NODES[:2]}, "wit is silent"),
        ({"state": replace(STATE, mode=Mode.SOLO, sync=())}, "no standby"),
        ({"state": replace(STATE, pause=Pause(0, "jo"))}, "paused"),
        ({"state": replace(STATE, handover=Handover("fra", ""))}, "changing"),
        ({"writes": None}, "changing"),
        ({"flying": True}, "flight"),
        ({"requests": ("restart",)}, "a restart"),
        ({"nodes": (*NODES[:2], NodeLook("wit", job="clone"))}, "wit is busy"),
        ({"nodes": (*NODES[:2], NodeLook("wit", version="2"))}, "different releases"),
        ({"entries": (EntryLook("web1", "drained"),)}, "web1 does not serve"),
        ({"entries": (EntryLook("web1", in_dns=False),)}, "web1 does not serve"),
        ({"backups": None}, "no backups"),
        ({"backups": BackupLook(600)}, "no backup yet"),
        ({"backups": BackupLook(600, WALL_S - 601)}, "10 min old"),
        ({"backups": replace(BACKUPS, problem="HTTP 403")}, "HTTP 403"),
        ({"backups": replace(BACKUPS, running=True)}, "is running"),
        ({"backups": UNSOUND}, "test restore"),
        ({"proxies": ()}, "no proxy"),
        ({"policy": replace(POLICY, crashes_max=1)}, "crashes_max"),
    ],
)
def test_each_defect_refuses(changes: dict[str, Any], words: str) -> None:
    (found,) = why(**changes)
    assert words in found


def test_every_reason_is_given() -> None:
    assert len(why(flying=True, backups=None, proxies=(), writes=None)) == 4


def test_a_restore_may_run_without_a_proxy_and_after_a_failed_one() -> None:
    assert why(Kind.RESTORE, proxies=(), backups=UNSOUND) == []


@pytest.mark.parametrize(
    ("ages_s", "most", "waits"),
    [((100,), 2, [500]), ((601,), 2, []), ((100,), 3, []), ((400, 100), 3, [200])],
)
def test_a_failover_is_left_for_the_next_real_crash(
    ages_s: tuple[int, ...], most: int, waits: list[int]
) -> None:
    state = replace(STATE, crashes_wall_s=tuple(WALL_S - each for each in ages_s))
    look = replace(WELL, state=state, policy=replace(POLICY, crashes_max=most))
    assert [each.wait_s for each in refusals(Kind.PRIMARY, look, Drills())] == waits
    assert refusals(Kind.HOST, look, Drills()) == ()


def test_an_entry_is_only_stopped_if_customers_can_be_sent_elsewhere_and_back() -> None:
    unmanaged = (DnsUnmanaged.found("no provider"),)
    assert (why(findings=unmanaged), len(why(Kind.ENTRY, findings=unmanaged))) == ([], 1)
    assert why(Kind.LINK, findings=unmanaged) == []
    assert why(Kind.LINK, findings=unmanaged, entries=(EntryLook("ams"),))
    assert "older" in why(Kind.ENTRY, entries=(EntryLook("web1", obstacle="older"),))[0]
    last = Result("x", Kind.ENTRY, Verdict.PASSED, "", 0, WALL_S - 1800, fault_wall_s=0)
    assert ("wait 30 min" in why(Kind.ENTRY, last)[0], why(Kind.HOST, last)) == (True, [])


@pytest.mark.parametrize(
    ("kind", "changes"),
    [
        (Kind.ENTRY, {"entries": ()}),
        (Kind.ENTRY, {"entries": WELL.entries[:1]}),
        (Kind.ALERT, {"policy": POLICY}),
        (Kind.RESTORE, {"backups": None}),
        (Kind.WITNESS, {"policy": replace(POLICY, nodes=POLICY.nodes[:2])}),
    ],
)
def test_a_kind_that_the_cluster_lacks_is_not_applicable(kind: Kind, changes: Any) -> None:
    assert plan_of(kind, replace(WELL, **changes), Drills()).not_applicable


def test_the_schedule_wakes_nobody() -> None:
    assert "wake" in plan_of(Kind.ALERT, WELL, Drills(), scheduled=True).not_applicable


@pytest.mark.parametrize("lack", [ServiceOutOfReach, ServiceUnproved])
def test_a_missing_proof_refuses_only_a_failover_to_its_node(lack: type[ServiceUnproved]) -> None:
    for node, kinds in (("fra", {Kind.PRIMARY, Kind.HOST, Kind.LINK}), ("ams", ()), ("wit", ())):
        findings = (lack.found("no storage", node),)
        assert {each for each in ALL if why(each, findings=findings)} == set(kinds)
        assert unwell(replace(WELL, findings=findings)) == ()
