"""S12: the guards of a major upgrade that a single fault in the simulator does not reach."""

from dataclasses import replace
from typing import Any

import pytest

from flightmode.decide import decide
from flightmode.model.action import SwapState
from flightmode.model.cluster import ClusterState, Mode
from flightmode.model.lsn import NOWHERE, Lsn
from flightmode.model.major_directory import Progress, Stage
from flightmode.model.major_upgrade import Phase, Step, Upgrade, UpgradeReport
from flightmode.model.memory import Memory
from flightmode.model.server import DataDirectory, FenceView, Run, Server
from flightmode.model.view import JobKind, JobResult, MajorView, View
from tests.unit.views import NOW_S, STATE, WALL_S, member, seen, store, view

END = Lsn(0x5000000)
HELD = Upgrade("u", "me", Phase.STOPPING, 4, "ams", "fra", 15, 18, "7001", 25.0, WALL_S, WALL_S)
OLD = DataDirectory("7001", 15, 2, "shut down", END, standby_signal=False)
OF_STANDBY = replace(OLD, control_state="shut down in recovery", standby_signal=True)


def in_phase(phase: Phase, **changes: Any) -> ClusterState:
    upgrade = replace(HELD, phase=phase, stopped_at=END, stopped_timeline=OLD.timeline)
    return replace(STATE, upgrade=upgrade, **changes)


def at(stage: Stage, *done: Step) -> MajorView:
    return MajorView(Progress(stage), None, tuple(JobResult(each, 4, NOW_S, None) for each in done))


def swapped(given: View) -> ClusterState | None:
    swaps = [each for each in decide(given).actions if isinstance(each, SwapState)]
    return next((each.state for each in swaps if each.purpose != "renew"), None)


@pytest.mark.parametrize(("replayed", "goes_on"), [(END, False), (Lsn(END + 120), True)])
def test_pg_upgrade_waits_until_the_standby_has_replayed_the_last_checkpoint(
    replayed: Lsn, goes_on: bool
) -> None:
    standby = seen(member("fra", position=Lsn(END + 120), replayed=replayed))
    given = view(
        store=store(standby, state=replace(STATE, upgrade=HELD)),
        server=Server(Run.STOPPED, OLD),
        results=(JobResult(JobKind.STOP, 4, NOW_S, None),),
        major=at(Stage.PREPARED),
    )
    state = swapped(given)
    assert (state and state.upgrade) == (in_phase(Phase.UPGRADING).upgrade if goes_on else None)


def test_the_swap_forgets_the_timeline_of_the_old_version() -> None:
    standby = seen(member("fra", run=Run.STOPPED, upgrade=UpgradeReport("u", Stage.BUILT)))
    new = replace(OLD, system_identifier="8001", pg_major=18)
    state = swapped(
        view(
            store=store(standby, state=in_phase(Phase.COPYING, timeline=7)),
            server=Server(Run.PRIMARY, new, admits_clients=False, prepared=True),
            major=at(Stage.SWITCHED, Step.CARRY_OVER),
        )
    )
    assert state is not None
    assert (state.system_identifier, state.timeline, state.sync) == ("8001", 0, ("fra",))


@pytest.mark.parametrize("stage", [Stage.BUILDING, Stage.BUILT, Stage.SWITCHED])
def test_an_old_primary_whose_files_may_be_linked_is_not_rewound(stage: Stage) -> None:
    state = in_phase(Phase.FAILED, term=5, leader="fra", mode=Mode.SOLO, sync=())
    leader = seen(member("fra", run=Run.PRIMARY, term=5))
    given = view(store=store(leader, state=state), server=Server(Run.STOPPED, OLD), major=at(stage))
    assert decide(replace(given, fence=FenceView(reachable=True))).rule == "major upgrade: wait"


def test_a_third_node_does_not_rejoin_a_primary_that_may_never_serve() -> None:
    state = in_phase(Phase.COPYING, sync=("lhr",))
    assert state.upgrade is not None
    state = replace(state, upgrade=replace(state.upgrade, standby="lhr"))
    stopped = Server(Run.STOPPED, OF_STANDBY)
    given = view("fra", store=store(state=state), server=stopped, major=at(Stage.NONE))
    assert decide(given).rule == "major upgrade: wait"


@pytest.mark.parametrize(("stopped_at", "leader"), [(NOWHERE, "ams"), (END, None)])
def test_the_lead_is_not_handed_back_to_a_primary_that_may_have_run_pg_upgrade(
    stopped_at: Lsn, leader: str | None
) -> None:
    failed = replace(HELD, phase=Phase.FAILED, stopped_at=stopped_at)
    state = replace(STATE, term=5, leader="fra", previous="ams", mode=Mode.SOLO, sync=())
    given = view(
        "fra",
        store=store(seen(member("ams", run=Run.STOPPED)), state=replace(state, upgrade=failed)),
        server=Server(Run.STOPPED, OF_STANDBY),
        memory=Memory(term=5, promoting_since_s=NOW_S - 9),
    )
    after = swapped(given)
    assert (after and after.leader) == leader


@pytest.mark.parametrize(("runs_s", "leader"), [(0.0, None), (7.9, None), (8.0, "fra")])
def test_a_new_agent_outwaits_a_forgotten_promise_before_it_brings_the_old_version_back(
    runs_s: float, leader: str | None
) -> None:
    known = store(state=in_phase(Phase.RETURNING, ttl_s=8.0))
    known = replace(known, first_read_s=NOW_S - runs_s, state_changed_s=NOW_S)
    stopped = Server(Run.STOPPED, OF_STANDBY)
    after = swapped(view("fra", store=known, server=stopped, major=at(Stage.PREPARED)))
    assert (after and after.leader) == leader


RESTORED = replace(OLD, timeline=4)


@pytest.mark.parametrize(
    ("data", "stage", "standby", "serves"),
    [
        (RESTORED, Stage.NONE, None, True),
        (RESTORED, Stage.NONE, Run.ABSENT, True),
        (RESTORED, Stage.NONE, Run.STOPPED, False),
        (RESTORED, Stage.BUILDING, None, False),
        (replace(RESTORED, system_identifier="9"), Stage.NONE, None, False),
        (OLD, Stage.NONE, None, False),
        (None, Stage.NONE, None, False),
    ],
)
def test_only_restored_data_ends_an_upgrade_whose_standby_is_gone(
    data: DataDirectory | None, stage: Stage, standby: Run | None, serves: bool
) -> None:
    heard_s = NOW_S - (60 if standby is None else 0)
    fra = replace(seen(member("fra", run=standby or Run.STOPPED)), changed_s=heard_s)
    given = view(
        wall_s=WALL_S + 600,
        store=store(fra, state=in_phase(Phase.RETURNING)),
        server=Server(Run.ABSENT if data is None else Run.STOPPED, data),
        major=at(stage),
    )
    after = swapped(given)
    if serves:
        assert after is not None
        assert after.upgrade is not None
        assert (after.upgrade.phase, after.sync, after.passed_over) == (Phase.FAILED, (), ("fra",))
    else:
        assert (after, str(decide(given).problem)[:5]) == (None, "FM615")
