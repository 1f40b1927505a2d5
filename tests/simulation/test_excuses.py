"""A checker excuses a pause only as far as its reason goes."""

from dataclasses import replace

import pytest

from flightmode.decide.recovery import await_copies
from flightmode.model.cluster.cluster_state import CommitMode
from simulator.checkers.solo_not_fenced import who_is_alone_is_not_fenced
from simulator.history import StateKnown, Struck
from simulator.regression_plans import KEPT, load
from simulator.run import run
from tests.simulation.checkers_setup import FENCED, LEADS, found


@pytest.mark.parametrize(
    ("missed_s", "is_found"), [((), True), ((36.0,), True), ((39.5,), True), ((36.5, 38.2), False)]
)
def test_a_fence_in_trouble_excuses_only_the_calls_that_it_missed(missed_s: tuple[float, ...], is_found: bool) -> None:
    alone = replace(LEADS, mode=CommitMode.SOLO, sync=())
    fenced = replace(FENCED, state=alone, fence_well=False, missed_calls=tuple((x, x + 1.0) for x in missed_s))
    assert bool(found(who_is_alone_is_not_fenced, StateKnown(36.0, "ams", alone), fenced)) is is_found


@pytest.mark.slow
@pytest.mark.parametrize(("at_s", "within_s"), [(0.0, 2.0), (0.5, 1.0)])
def test_only_an_agent_that_dies_within_a_renewal_gets_more_time(at_s: float, within_s: float) -> None:
    plan = load(KEPT / "an-agent-dies-between-renewal-and-grant.json")
    result = run(replace(plan, after=(replace(plan.after[0], at_s=at_s),)))
    assert (result.violations, next(result.history.of(Struck)).within_s) == ([], within_s)


@pytest.mark.slow
def test_a_leader_that_waits_for_wal_without_an_alarm_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(await_copies, "SILENT_MACHINE_S", 1000.0)
    monkeypatch.setattr("simulator.forgetful_disks.is_lack_reported", lambda _: False)
    result = run(load(KEPT / "only-the-absent-standby-links-leader-and-witness.json"))
    assert any("not writable 30 s after the healing of all but fra" in each.what for each in result.violations)
