"""When a drill may begin, and what it announces."""

from dataclasses import replace
from typing import Any

import pytest

from flightmode.health.entry_finding_codes import DnsUnmanaged
from flightmode.health.external_service_checks import ServiceOutOfReach, ServiceUnproved
from flightmode.health.finding_codes import DiskFills
from flightmode.health.worker_finding_codes import FilesInLayer
from flightmode.model.backups.backup_archive import RehearsalReport
from flightmode.model.cluster.cluster_state import ClusterPause, CommitMode, Handover
from flightmode.model.drills.drill import ALL, DrillKind, DrillResultRecord, DrillsRecord, DrillVerdict
from flightmode.parts.drills.rules.cluster_snapshot import (
    BackupSnapshot,
    DrillEntrySnapshot,
    NodeSnapshot,
)
from flightmode.parts.drills.rules.plan import pause_limit_s, plan_drill
from flightmode.parts.drills.rules.preconditions import list_health_problems, list_refusals
from tests.unit.parts.drills.rules.guard_setup import BACKUPS, NODES, WELL
from tests.unit.views import POLICY, STATE, WALL_S

UNSOUND = replace(BACKUPS, rehearsal=RehearsalReport("fra", 0, 0, 0, problem="torn"))


def why(kind: DrillKind = DrillKind.PRIMARY, *recent: DrillResultRecord, **changes: Any) -> list[str]:
    return [each.what for each in list_refusals(kind, replace(WELL, **changes), DrillsRecord(recent=recent))]


def test_files_in_a_container_stop_no_drill_because_none_restarts_it() -> None:
    findings = (FilesInLayer.build_finding("3 files", "ams"),)
    assert not any(why(kind, findings=findings) for kind in ALL)


def test_a_healthy_cluster_allows_every_drill_on_its_own_target() -> None:
    plans = [plan_drill(kind, WELL, DrillsRecord()) for kind in ALL]
    assert [each.target for each in plans] == ["ams", "ams", "ams", "fra", "wit", "web1", "", ""]
    assert [each.limit_s for each in plans] == [10, 13, 13, 6, 3, 3, 14400, 900]
    assert not any(each.refusals or each.not_applicable for each in plans)
    assert pause_limit_s(DrillKind.LINK, replace(POLICY, ttl_s=30)) == 38


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"state": None}, "unknown"),
        ({"findings": (DiskFills.build_finding("little room"),)}, "little room"),
        ({"nodes": NODES[:2]}, "wit is silent"),
        ({"state": replace(STATE, mode=CommitMode.SOLO, sync=())}, "no standby"),
        ({"state": replace(STATE, pause=ClusterPause(0, "jo"))}, "paused"),
        ({"state": replace(STATE, handover=Handover("fra", ""))}, "changing"),
        ({"writes": None}, "changing"),
        ({"flying": True}, "flight"),
        ({"requests": ("restart",)}, "a restart"),
        ({"nodes": (*NODES[:2], NodeSnapshot("wit", job="clone"))}, "wit is busy"),
        ({"nodes": (*NODES[:2], NodeSnapshot("wit", version="2"))}, "different releases"),
        ({"entries": (DrillEntrySnapshot("web1", "drained"),)}, "web1 does not serve"),
        ({"entries": (DrillEntrySnapshot("web1", in_dns=False),)}, "web1 does not serve"),
        ({"backups": None}, "no backups"),
        ({"backups": BackupSnapshot(600)}, "no backup yet"),
        ({"backups": BackupSnapshot(600, WALL_S - 601)}, "10 min old"),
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
    assert why(DrillKind.RESTORE, proxies=(), backups=UNSOUND) == []


@pytest.mark.parametrize(
    ("ages_s", "most", "waits"),
    [((100,), 2, [500]), ((601,), 2, []), ((100,), 3, []), ((400, 100), 3, [200])],
)
def test_a_failover_is_left_for_the_next_real_crash(ages_s: tuple[int, ...], most: int, waits: list[int]) -> None:
    state = replace(STATE, crashes_wall_s=tuple(WALL_S - each for each in ages_s))
    look = replace(WELL, state=state, policy=replace(POLICY, crashes_max=most))
    assert [each.wait_s for each in list_refusals(DrillKind.PRIMARY, look, DrillsRecord())] == waits
    assert list_refusals(DrillKind.HOST, look, DrillsRecord()) == ()


def test_an_entry_is_only_stopped_if_customers_can_be_sent_elsewhere_and_back() -> None:
    unmanaged = (DnsUnmanaged.build_finding("no provider"),)
    assert (why(findings=unmanaged), len(why(DrillKind.ENTRY, findings=unmanaged))) == ([], 1)
    assert why(DrillKind.LINK, findings=unmanaged) == []
    assert why(DrillKind.LINK, findings=unmanaged, entries=(DrillEntrySnapshot("ams"),))
    assert "older" in why(DrillKind.ENTRY, entries=(DrillEntrySnapshot("web1", obstacle="older"),))[0]
    last = DrillResultRecord("x", DrillKind.ENTRY, DrillVerdict.PASSED, "", 0, WALL_S - 1800, fault_wall_s=0)
    assert ("wait 30 min" in why(DrillKind.ENTRY, last)[0], why(DrillKind.HOST, last)) == (True, [])


@pytest.mark.parametrize(
    ("kind", "changes"),
    [
        (DrillKind.ENTRY, {"entries": ()}),
        (DrillKind.ENTRY, {"entries": WELL.entries[:1]}),
        (DrillKind.ALERT, {"policy": POLICY}),
        (DrillKind.RESTORE, {"backups": None}),
        (DrillKind.WITNESS, {"policy": replace(POLICY, nodes=POLICY.nodes[:2])}),
    ],
)
def test_a_kind_that_the_cluster_lacks_is_not_applicable(kind: DrillKind, changes: Any) -> None:
    assert plan_drill(kind, replace(WELL, **changes), DrillsRecord()).not_applicable


def test_the_schedule_wakes_nobody() -> None:
    assert "wake" in plan_drill(DrillKind.ALERT, WELL, DrillsRecord(), scheduled=True).not_applicable


@pytest.mark.parametrize("lack", [ServiceOutOfReach, ServiceUnproved])
def test_a_missing_proof_refuses_only_a_failover_to_its_node(lack: type[ServiceUnproved]) -> None:
    for node, kinds in (
        ("fra", {DrillKind.PRIMARY, DrillKind.HOST, DrillKind.LINK}),
        ("ams", ()),
        ("wit", ()),
    ):
        findings = (lack.build_finding("no storage", node),)
        assert {each for each in ALL if why(each, findings=findings)} == set(kinds)
        assert list_health_problems(replace(WELL, findings=findings)) == ()
