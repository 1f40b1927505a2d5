"""S12: a major upgrade ends with the old or the new version, and with every commit.

A run is repeatable.  So the moments of an undisturbed upgrade show where to put a fault, to hit
each of its steps.
"""

import pytest

from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.model.postgres.major_upgrade import MajorUpgradeRecord, UpgradePhase
from simulator.fault import Fault
from simulator.history import Answered, BecamePrimary, CopyBegan, StateChanged
from simulator.run import Result
from tests.simulation.major_upgrade_setup import (
    ASKED_S,
    WITHIN_S,
    each_loss_of_answers,
    each_node_fault,
    place_at_steps,
    survives,
    undisturbed,
    upgraded,
)
from tests.simulation.stories import gap_s, leaders, play, rules, story


def last(result: Result) -> tuple[ClusterState, MajorUpgradeRecord]:
    state = list(result.history.of(StateChanged))[-1].new
    assert state is not None
    assert state.upgrade is not None, story(result)
    return state, state.upgrade


def began_s(phase: UpgradePhase) -> float:
    changes = undisturbed().history.of(StateChanged)
    return next(c.at_s for c in changes if c.new and c.new.upgrade and c.new.upgrade.phase is phase)


def copied(result: Result) -> list[str]:
    return [each.node for each in result.history.of(CopyBegan) if each.at_s > ASKED_S]


@pytest.mark.slow
def test_clients_return_to_the_same_leader_when_the_new_standby_is_synchronous() -> None:
    result = undisturbed()
    state, upgrade = last(result)
    assert (upgrade.phase, upgrade.why, state.postgres_major(15)) == (UpgradePhase.DONE, "", 16)
    assert (leaders(result), copied(result)) == (["ams"], [])
    changes = [each.new for each in result.history.of(StateChanged) if each.at_s > ASKED_S]
    assert {each.mode for each in changes if each} == {CommitMode.SYNC}
    (served,) = [each for each in result.history.of(BecamePrimary) if each.at_s > ASKED_S]
    assert served.at_s > began_s(UpgradePhase.STARTING)
    assert gap_s(result, ASKED_S) < 8.0


@pytest.mark.slow
def test_a_third_database_node_comes_back_by_a_copy() -> None:
    result = undisturbed(three=True)
    assert last(result)[1].phase is UpgradePhase.DONE
    assert len(copied(result)) == 1


@pytest.mark.slow
def test_a_second_upgrade_follows_a_failed_one_and_a_successful_one() -> None:
    again = (Fault(at_s, "upgrade", amount=WITHIN_S) for at_s in (12.0, 28.0))
    result = upgraded(Fault(0.0, "fail step", "ams", 10.0, "prepare"), *again, lasts_s=42.0)
    state, upgrade = last(result)
    assert (upgrade.phase, upgrade.old_major, state.postgres_major(15)) == (
        UpgradePhase.DONE,
        16,
        17,
    )


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("node", "step"), [("ams", "prepare"), ("fra", "prepare"), ("ams", "note_slots")])
def test_a_failed_check_changes_nothing(node: str, step: str) -> None:
    result = upgraded(Fault(0.0, "fail step", node, other=step), lasts_s=12.0)
    state, upgrade = last(result)
    assert (upgrade.phase, state.postgres_major(15), leaders(result)) == (
        UpgradePhase.FAILED,
        15,
        ["ams"],
    )
    assert f"{step} failed" in upgrade.why
    assert gap_s(result, ASKED_S) < 1.0


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("how", "node", "step"),
    [
        ("fail step", "ams", "upgrade"),
        ("fail step", "ams", "switch"),
        ("fail step", "ams", "carry_over"),
        ("fail step", "fra", "build_standby"),
        ("hang step", "ams", "upgrade"),
        ("hang step", "fra", "build_standby"),
    ],
)
def test_a_failure_or_the_deadline_brings_the_old_version_back(how: str, node: str, step: str) -> None:
    result = upgraded(Fault(0.0, how, node, other=step), lasts_s=26.0)
    state, upgrade = last(result)
    assert (upgrade.phase, state.postgres_major(15)) == (UpgradePhase.FAILED, 15)
    assert (f"{step} failed" if how == "fail step" else "within 12 s") in upgrade.why
    assert (leaders(result), copied(result)) == (["ams", "fra"], ["ams"])
    assert gap_s(result, ASKED_S) < WITHIN_S + 3.0


@pytest.mark.slow
def test_a_person_can_force_a_third_node_if_pg_upgrade_and_the_standby_fail() -> None:
    upgrade = last(undisturbed(three=True))[1]
    (third,) = {"fra", "wit"} - {upgrade.standby}
    result = upgraded(
        Fault(0.0, "fail step", "ams", other="upgrade"),
        Fault(ASKED_S + 2.5, "power", upgrade.standby),
        Fault(18.0, "ask", third, other="failover"),
        lasts_s=32.0,
        three=True,
    )
    assert (leaders(result), last(result)[1].phase) == (["ams", third], UpgradePhase.FAILED)
    assert "may lack" in last(result)[1].failure_outcome_text
    assert any("leading: give way" in each for each in rules(result, "ams"))


STRANDED = (
    Fault(0.0, "fail step", "ams", other="upgrade"),
    Fault(40.0, "restore", "ams", amount=9),
)


@pytest.mark.slow
@pytest.mark.parametrize("three", [False, True])
def test_a_person_can_restore_the_backups_if_pg_upgrade_and_the_standby_fail(three: bool) -> None:
    """The standby returns after that, and keeps its directory with the later commits (I10)."""
    lost = Fault(ASKED_S + 2.5, "power", "standby", 36.0)
    result = upgraded(*STRANDED, lost, lasts_s=46.0, three=three)
    state, upgrade = last(result)
    assert (leaders(result), upgrade.phase, state.postgres_major(15)) == (
        ["ams"],
        UpgradePhase.FAILED,
        15,
    )
    assert sorted(copied(result)) == (["fra", "wit"] if three else ["fra"])
    assert (state.mode, "may lack" in upgrade.failure_outcome_text) == (CommitMode.SYNC, True)


@pytest.mark.slow
def test_a_standby_that_returns_during_the_restore_takes_over_with_every_commit() -> None:
    """It is back just before the restore ends, and must outwait a promise before it claims."""
    result = upgraded(*STRANDED, Fault(ASKED_S + 2.5, "power", "fra", 28.0), lasts_s=46.0)
    assert (leaders(result), "every commit" in last(result)[1].failure_outcome_text) == (
        ["ams", "fra"],
        True,
    )


@pytest.mark.slow
def test_without_its_standby_the_primary_goes_on_to_the_new_version() -> None:
    result = upgraded(Fault(began_s(UpgradePhase.UPGRADING) + 1.0, "power", "fra"))
    state, upgrade = last(result)
    assert (upgrade.phase, upgrade.standby_built, state.postgres_major(15)) == (
        UpgradePhase.DONE,
        False,
        16,
    )
    assert copied(result) == ["fra"]
    assert gap_s(result, ASKED_S) < 10.0


@pytest.mark.slow
def test_a_later_timeline_of_the_old_version_does_not_keep_the_new_one_down() -> None:
    """The lost standby returns with timeline 2, while the leader is off and has timeline 1."""
    before = (Fault(6.0, "ask", other="switchover"), Fault(16.0, "upgrade", amount=WITHIN_S))
    cuts = (Fault(19.0, "power", "ams", 16.0), Fault(33.0, "power", "fra", 10.0))
    state, upgrade = last(play(*before, *cuts, lasts_s=55.0))
    assert (upgrade.phase, upgrade.standby_built, state.leader) == (UpgradePhase.DONE, False, "fra")


def test_the_new_standby_takes_over_if_the_primary_is_lost_just_after_the_swap() -> None:
    result = upgraded(Fault(began_s(UpgradePhase.STARTING) + 0.001, "power", "ams"), lasts_s=26.0)
    state, upgrade = last(result)
    assert (upgrade.phase, state.postgres_major(15), leaders(result)) == (
        UpgradePhase.DONE,
        16,
        ["ams", "fra"],
    )


@pytest.mark.slow
def test_clients_wait_for_a_slow_standby_after_the_swap() -> None:
    result = upgraded(Fault(began_s(UpgradePhase.COPYING), "hang step", "fra", 6.0, "switch"))
    changes = [each.new for each in result.history.of(StateChanged) if each.at_s > ASKED_S]
    assert {each.mode for each in changes if each} == {CommitMode.SYNC}


@pytest.mark.slow
def test_a_failure_of_the_last_work_does_not_stop_clients_and_is_told() -> None:
    result = upgraded(Fault(0.0, "fail step", "ams", other="finish"))
    assert (last(result)[1].phase, "finish failed" in last(result)[1].why) == (
        UpgradePhase.DONE,
        True,
    )


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("fault", "why"),
    [
        (Fault(5.0, "ask", other="pause", amount=3.0), "paused"),
        (Fault(2.0, "kill agent", "wit"), "wit is silent"),
        (Fault(5.0, "power", "fra"), "no standby"),
    ],
)
def test_it_is_refused_with_the_reason(fault: Fault, why: str) -> None:
    result = upgraded(fault, lasts_s=9.0)
    (answer,) = [each for each in result.history.of(Answered) if "upgrade" in each.request]
    assert (answer.ok, why in answer.why) == (False, True), answer
    assert not any("major upgrade: begin" in each for each in rules(result, "ams"))


@pytest.mark.slow
def test_a_switchover_during_the_checks_ends_the_upgrade() -> None:
    result = upgraded(Fault(ASKED_S + 0.2, "ask", other="switchover"), lasts_s=10.0)
    assert (last(result)[1].phase, leaders(result)) == (UpgradePhase.FAILED, ["ams", "fra"])


@pytest.mark.slow_but_first
@pytest.mark.parametrize("node", ["ams", "fra"])
@pytest.mark.parametrize("phase", [UpgradePhase.STOPPING, UpgradePhase.UPGRADING, UpgradePhase.COPYING])
def test_a_power_cut_in_each_phase(node: str, phase: UpgradePhase) -> None:
    survives(Fault(began_s(phase) + 0.05, "power", node), serves_meanwhile=True)


@pytest.mark.slow
@each_node_fault
def test_a_fault_at_some_steps(fault: Fault, three: bool) -> None:
    for placed in place_at_steps(fault, is_sample=True, three=three):
        survives(placed, three=three, serves_meanwhile=True)


@pytest.mark.slow
@each_loss_of_answers
def test_answers_get_lost_from_some_steps_on(fault: Fault) -> None:
    for placed in place_at_steps(fault, is_sample=True):
        survives(placed)
