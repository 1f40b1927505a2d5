"""A drill explains only its own trouble, and only for a time."""

from dataclasses import replace

import pytest

from flightmode.model.drill import SETTLE_S, Drills, Kind, Phase, Verdict
from flightmode.model.status import Status, StatusFinding
from flightmode.parts.drills.rules.effects import REJOINS_S, REPORTED_S, without_drills
from flightmode.parts.entry.rules import shortfalls as entry_lacks
from flightmode.preflight import shortfalls as lacks
from flightmode.preflight.outside_heartbeat import HURT, objection
from tests.unit.drill_values import FAULT_S, LIMIT_S, NOW, PHASE_S, result, running

PAUSE_S = LIMIT_S + REPORTED_S
END_S = PHASE_S + SETTLE_S


def seen(kind: type[lacks.Shortfall], node: str | None = None) -> Status:
    finding = StatusFinding(kind.code, node=node, hurts=kind.hurts)
    verdict = "hurt" if kind.hurts else "served"
    return Status("wit", 0.1, True, writes="fra", customers=verdict, findings=(finding,))


def is_explained(status: Status, drills: Drills, after_s: float) -> bool:
    return not without_drills(status, drills, NOW + after_s).findings


@pytest.mark.parametrize(
    ("kind", "status", "until_s"),
    [
        (Kind.HOST, seen(lacks.MachineDown, "ams"), END_S),
        (Kind.STANDBY, seen(lacks.Alone), END_S),
        (Kind.ENTRY, seen(entry_lacks.DeadAddress, "ams"), FAULT_S + REJOINS_S),
        (Kind.PRIMARY, seen(lacks.ProxySilent, "ams"), FAULT_S + REJOINS_S),
        (Kind.PRIMARY, seen(lacks.NobodyServes), PAUSE_S),
        (Kind.LINK, seen(lacks.StatementsFail, "app"), PAUSE_S),
        (Kind.HOST, seen(lacks.ClientsTurnedAway, "ams"), PAUSE_S),
        (Kind.ENTRY, seen(entry_lacks.AddressFails), PAUSE_S),
    ],
)
def test_its_own_trouble_is_explained_for_a_time(
    kind: Kind, status: Status, until_s: float
) -> None:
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
        (running(Kind.WITNESS), seen(lacks.NobodyServes)),
        (running(Kind.WITNESS), seen(lacks.Alone)),
        (running(Kind.ENTRY), seen(lacks.MachineDown, "ams")),
        (running(Kind.ENTRY), seen(entry_lacks.SiteFails)),
        (running(Kind.RESTORE), seen(lacks.StatementsFail, "app")),
        (running(ending=Verdict.FAILED), seen(lacks.MachineDown, "ams")),
        (running(phase=Phase.READY, fault_wall_s=None), seen(lacks.MachineDown, "ams")),
        (Drills(recent=(result(verdict=Verdict.FAILED),)), seen(lacks.MachineDown, "ams")),
    ],
)
def test_other_trouble_is_real(drills: Drills, status: Status) -> None:
    assert without_drills(status, drills, NOW + 1) == status


def test_a_drill_that_has_passed_explains_its_last_traces() -> None:
    drills, status = Drills(recent=(result(),)), seen(lacks.Unseen, "ams")
    assert is_explained(status, drills, 60 + SETTLE_S)
    assert not is_explained(status, drills, 61 + SETTLE_S)


def test_the_target_without_etcd_is_quiet_until_its_fault_must_be_over() -> None:
    blind = replace(seen(lacks.NobodyServes), node="ams", store_reachable=False)
    drills = running(Kind.LINK)
    assert is_explained(blind, drills, FAULT_S + REJOINS_S)
    assert not is_explained(blind, drills, FAULT_S + REJOINS_S + 1)
    assert not is_explained(replace(blind, node="fra"), drills, FAULT_S)
    assert not is_explained(replace(blind, store_reachable=True), drills, FAULT_S)
    assert not is_explained(blind, running(phase=Phase.GUARD, fault_wall_s=None), 1)
    assert not is_explained(blind, running(Kind.PRIMARY), FAULT_S)


def test_the_heartbeat_reports_only_harm_that_the_drill_does_not_explain() -> None:
    hurt = seen(lacks.StatementsFail, "app")
    assert objection(without_drills(hurt, running(), NOW + 1)) == ""
    both = replace(hurt, findings=(*hurt.findings, *seen(lacks.ProxySilent, "app").findings))
    assert objection(without_drills(both, running(), NOW + 1)) == HURT
