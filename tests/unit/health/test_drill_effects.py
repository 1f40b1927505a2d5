"""A drill explains only its own trouble, and only for a time."""

from dataclasses import replace

import pytest

from flightmode.health import entry_finding_codes as entry_lacks
from flightmode.health import finding_codes as lacks
from flightmode.health.finding import Finding
from flightmode.health.outside_heartbeat_rules import HURT, reason_to_withhold_ping
from flightmode.model.drills.drill import SETTLE_S, DrillKind, DrillPhase, DrillsRecord, DrillVerdict
from flightmode.model.monitoring.status import Status
from flightmode.parts.drills.rules.alert_suppression import REJOINS_S, REPORTED_S, drop_drill_findings
from tests.unit.drill_values import FAULT_S, LIMIT_S, NOW, PHASE_S, result, running

PAUSE_S = LIMIT_S + REPORTED_S
END_S = PHASE_S + SETTLE_S


def seen(kind: type[lacks.Shortfall], node: str | None = None) -> Status:
    finding = Finding(kind.code, node=node, hurts=kind.hurts)
    verdict = "hurt" if kind.hurts else "served"
    return Status("wit", age_s=0.1, store_reachable=True, writes="fra", customers=verdict, findings=(finding,))


def is_explained(status: Status, drills: DrillsRecord, after_s: float) -> bool:
    return not drop_drill_findings(status, drills, NOW + after_s).findings


@pytest.mark.parametrize(
    ("kind", "status", "until_s"),
    [
        (DrillKind.HOST, seen(lacks.MachineDown, "ams"), END_S),
        (DrillKind.STANDBY, seen(lacks.Alone), END_S),
        (DrillKind.ENTRY, seen(entry_lacks.DeadAddress, "ams"), FAULT_S + REJOINS_S),
        (DrillKind.PRIMARY, seen(lacks.ProxySilent, "ams"), FAULT_S + REJOINS_S),
        (DrillKind.PRIMARY, seen(lacks.NobodyServes), PAUSE_S),
        (DrillKind.LINK, seen(lacks.StatementsFail, "app"), PAUSE_S),
        (DrillKind.HOST, seen(lacks.ClientsTurnedAway, "ams"), PAUSE_S),
        (DrillKind.ENTRY, seen(entry_lacks.AddressFails), PAUSE_S),
    ],
)
def test_its_own_trouble_is_explained_for_a_time(kind: DrillKind, status: Status, until_s: float) -> None:
    drills = running(kind)
    found = [is_explained(status, drills, at_s) for at_s in (-9, 1, until_s, until_s + 1)]
    assert found == [False, True, True, False]


@pytest.mark.parametrize(
    ("drills", "status"),
    [
        (running(), seen(lacks.MachineDown, "fra")),
        (running(), seen(lacks.DiskNearlyFull, "ams")),
        (running(), seen(lacks.ProxySilent, "app")),
        (running(), seen(lacks.Unseen)),
        (running(DrillKind.WITNESS), seen(lacks.NobodyServes)),
        (running(DrillKind.WITNESS), seen(lacks.Alone)),
        (running(DrillKind.ENTRY), seen(lacks.MachineDown, "ams")),
        (running(DrillKind.ENTRY), seen(entry_lacks.SiteFails)),
        (running(DrillKind.RESTORE), seen(lacks.StatementsFail, "app")),
        (running(ending=DrillVerdict.FAILED), seen(lacks.MachineDown, "ams")),
        (running(phase=DrillPhase.READY, fault_wall_s=None), seen(lacks.MachineDown, "ams")),
        (
            DrillsRecord(recent=(result(verdict=DrillVerdict.FAILED),)),
            seen(lacks.MachineDown, "ams"),
        ),
    ],
)
def test_other_trouble_is_real(drills: DrillsRecord, status: Status) -> None:
    assert drop_drill_findings(status, drills, NOW + 1) == status


def test_a_drill_that_has_passed_explains_its_last_traces() -> None:
    drills, status = DrillsRecord(recent=(result(),)), seen(lacks.Unseen, "ams")
    assert is_explained(status, drills, 60 + SETTLE_S)
    assert not is_explained(status, drills, 61 + SETTLE_S)


def test_the_target_without_etcd_is_quiet_until_its_fault_must_be_over() -> None:
    blind = replace(seen(lacks.NobodyServes), node="ams", store_reachable=False)
    drills = running(DrillKind.LINK)
    assert is_explained(blind, drills, FAULT_S + REJOINS_S)
    assert not is_explained(blind, drills, FAULT_S + REJOINS_S + 1)
    assert not is_explained(replace(blind, node="fra"), drills, FAULT_S)
    assert not is_explained(replace(blind, store_reachable=True), drills, FAULT_S)
    assert not is_explained(blind, running(phase=DrillPhase.GUARD, fault_wall_s=None), 1)
    assert not is_explained(blind, running(DrillKind.PRIMARY), FAULT_S)


def test_the_heartbeat_reports_only_harm_that_the_drill_does_not_explain() -> None:
    hurt = seen(lacks.StatementsFail, "app")
    assert reason_to_withhold_ping(drop_drill_findings(hurt, running(), NOW + 1)) == ""
    both = replace(hurt, findings=(*hurt.findings, *seen(lacks.ProxySilent, "app").findings))
    assert reason_to_withhold_ping(drop_drill_findings(both, running(), NOW + 1)) == HURT
