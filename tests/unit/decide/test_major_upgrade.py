"""S12: the guards of a major upgrade that a single fault in the simulator does not reach."""

from dataclasses import replace
from typing import Any

import pytest

from flightmode.decide.next_decision import decide
from flightmode.model.cluster.action import SwapState
from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.model.cluster.decision_memory import DecisionMemory
from flightmode.model.cluster.view import JobKind, JobResult, MajorView, View
from flightmode.model.postgres.major_upgrade import MajorUpgradeRecord, UpgradePhase, UpgradeReport, UpgradeStepKind
from flightmode.model.postgres.postgres_state import DataDirectory, FenceView, PostgresRunState, PostgresView
from flightmode.model.postgres.upgrade_disk_state import UpgradeDiskState, UpgradeStage
from flightmode.model.wal.lsn import NOWHERE, Lsn
from tests.unit.views import NOW_S, STATE, WALL_S, member, seen, store, view

END = Lsn(0x5000000)
HELD = MajorUpgradeRecord("u", "me", UpgradePhase.STOPPING, 4, "ams", "fra", 15, 18, "7001", 25.0, WALL_S, WALL_S)
OLD = DataDirectory("7001", 15, 2, "shut down", END, standby_signal=False)
OF_STANDBY = replace(OLD, control_state="shut down in recovery", standby_signal=True)


def in_phase(phase: UpgradePhase, **changes: Any) -> ClusterState:
    upgrade = replace(HELD, phase=phase, stopped_at=END, stopped_timeline=OLD.timeline)
    return replace(STATE, upgrade=upgrade, **changes)


def at(stage: UpgradeStage, *done: UpgradeStepKind) -> MajorView:
    return MajorView(UpgradeDiskState(stage), None, tuple(JobResult(each, 4, NOW_S, None) for each in done))


def swapped(given: View) -> ClusterState | None:
    swaps = [each for each in decide(given).actions if isinstance(each, SwapState)]
    return next((each.state for each in swaps if each.purpose != "renew"), None)


@pytest.mark.parametrize(("replayed", "goes_on"), [(END, False), (Lsn(END + 120), True)])
def test_pg_upgrade_waits_until_the_standby_has_replayed_the_last_checkpoint(replayed: Lsn, goes_on: bool) -> None:
    standby = seen(member("fra", position=Lsn(END + 120), replayed=replayed))
    given = view(
        store=store(standby, state=replace(STATE, upgrade=HELD)),
        server=PostgresView(PostgresRunState.STOPPED, OLD),
        results=(JobResult(JobKind.STOP, 4, NOW_S, None),),
        major=at(UpgradeStage.PREPARED),
    )
    state = swapped(given)
    assert (state and state.upgrade) == (in_phase(UpgradePhase.UPGRADING).upgrade if goes_on else None)


def test_the_swap_forgets_the_timeline_of_the_old_version() -> None:
    standby = seen(member("fra", run=PostgresRunState.STOPPED, upgrade=UpgradeReport("u", UpgradeStage.BUILT)))
    new = replace(OLD, system_identifier="8001", pg_major=18)
    state = swapped(
        view(
            store=store(standby, state=in_phase(UpgradePhase.COPYING, timeline=7)),
            server=PostgresView(PostgresRunState.PRIMARY, new, admits_clients=False, prepared=True),
            major=at(UpgradeStage.SWITCHED, UpgradeStepKind.CARRY_OVER),
        )
    )
    assert state is not None
    assert (state.system_identifier, state.timeline, state.sync) == ("8001", 0, ("fra",))


@pytest.mark.parametrize("stage", [UpgradeStage.BUILDING, UpgradeStage.BUILT, UpgradeStage.SWITCHED])
def test_an_old_primary_whose_files_may_be_linked_is_not_rewound(stage: UpgradeStage) -> None:
    state = in_phase(UpgradePhase.FAILED, term=5, leader="fra", mode=CommitMode.SOLO, sync=())
    leader = seen(member("fra", run=PostgresRunState.PRIMARY, term=5))
    given = view(
        store=store(leader, state=state),
        server=PostgresView(PostgresRunState.STOPPED, OLD),
        major=at(stage),
    )
    assert decide(replace(given, fence=FenceView(reachable=True))).rule == "major upgrade: wait"


def test_a_third_node_does_not_rejoin_a_primary_that_may_never_serve() -> None:
    state = in_phase(UpgradePhase.COPYING, sync=("lhr",))
    assert state.upgrade is not None
    state = replace(state, upgrade=replace(state.upgrade, standby="lhr"))
    stopped = PostgresView(PostgresRunState.STOPPED, OF_STANDBY)
    given = view("fra", store=store(state=state), server=stopped, major=at(UpgradeStage.NONE))
    assert decide(given).rule == "major upgrade: wait"


@pytest.mark.parametrize(("stopped_at", "leader"), [(NOWHERE, "ams"), (END, None)])
def test_the_lead_is_not_handed_back_to_a_primary_that_may_have_run_pg_upgrade(
    stopped_at: Lsn, leader: str | None
) -> None:
    failed = replace(HELD, phase=UpgradePhase.FAILED, stopped_at=stopped_at)
    state = replace(STATE, term=5, leader="fra", previous="ams", mode=CommitMode.SOLO, sync=())
    given = view(
        "fra",
        store=store(seen(member("ams", run=PostgresRunState.STOPPED)), state=replace(state, upgrade=failed)),
        server=PostgresView(PostgresRunState.STOPPED, OF_STANDBY),
        memory=DecisionMemory(term=5, promoting_since_s=NOW_S - 9),
    )
    after = swapped(given)
    assert (after and after.leader) == leader


@pytest.mark.parametrize(("runs_s", "leader"), [(0.0, None), (7.9, None), (8.0, "fra")])
def test_a_new_agent_outwaits_a_forgotten_promise_before_it_brings_the_old_version_back(
    runs_s: float, leader: str | None
) -> None:
    known = store(state=in_phase(UpgradePhase.RETURNING, ttl_s=8.0))
    known = replace(known, first_read_s=NOW_S - runs_s, state_changed_s=NOW_S)
    stopped = PostgresView(PostgresRunState.STOPPED, OF_STANDBY)
    after = swapped(view("fra", store=known, server=stopped, major=at(UpgradeStage.PREPARED)))
    assert (after and after.leader) == leader


RESTORED = replace(OLD, timeline=4)


@pytest.mark.parametrize(
    ("data", "stage", "standby", "serves"),
    [
        (RESTORED, UpgradeStage.NONE, None, True),
        (RESTORED, UpgradeStage.NONE, PostgresRunState.ABSENT, True),
        (RESTORED, UpgradeStage.NONE, PostgresRunState.STOPPED, False),
        (RESTORED, UpgradeStage.BUILDING, None, False),
        (replace(RESTORED, system_identifier="9"), UpgradeStage.NONE, None, False),
        (OLD, UpgradeStage.NONE, None, False),
        (None, UpgradeStage.NONE, None, False),
    ],
)
def test_only_restored_data_ends_an_upgrade_whose_standby_is_gone(
    data: DataDirectory | None, stage: UpgradeStage, standby: PostgresRunState | None, serves: bool
) -> None:
    heard_s = NOW_S - (60 if standby is None else 0)
    fra = replace(seen(member("fra", run=standby or PostgresRunState.STOPPED)), changed_s=heard_s)
    given = view(
        wall_s=WALL_S + 600,
        store=store(fra, state=in_phase(UpgradePhase.RETURNING)),
        server=PostgresView(PostgresRunState.ABSENT if data is None else PostgresRunState.STOPPED, data),
        major=at(stage),
    )
    after = swapped(given)
    if serves:
        assert after is not None
        assert after.upgrade is not None
        assert (after.upgrade.phase, after.sync, after.passed_over) == (
            UpgradePhase.FAILED,
            (),
            ("fra",),
        )
    else:
        assert (after, str(decide(given).problem)[:5]) == (None, "FM615")
