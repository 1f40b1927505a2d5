"""Property tests: what `decide` must never do, for any view."""

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from flightmode.decide.next_decision import decide
from flightmode.model.cluster.action import (
    Clone,
    ExtendFence,
    FencePostgres,
    Initdb,
    LiftFence,
    Promote,
    Publish,
    Refill,
    Rewind,
    SetSyncNames,
    StartPostgres,
    SwapState,
)
from flightmode.model.cluster.cluster_state import ClusterPause, CommitMode, Handover, RequestKind
from flightmode.model.cluster.view import JobKind, LastRenewal, RunningAgentJob, View
from flightmode.model.postgres.postgres_state import PhysicalSlot, PostgresRole, PostgresRunState
from flightmode.model.wal.lsn import Lsn
from tests.unit.decide.views import (
    ABSENT,
    ALL_WELL,
    AMS,
    ARMED,
    CRASHED,
    DETACHED,
    FRA,
    IDLE,
    LIFTED,
    NOW_S,
    ON_3,
    POLICY,
    PRIMARY,
    RECEIVER,
    SOLO,
    STANDBY,
    STOPPED,
    STOPPED_STANDBY,
    SYNC,
    WALL_S,
    memory,
    request,
    result,
    store,
    view,
)

pytestmark = pytest.mark.slow

SERVERS = [
    ABSENT,
    CRASHED,
    STOPPED,
    STOPPED_STANDBY,
    replace(STOPPED_STANDBY, history=ON_3),
    STANDBY,
    DETACHED,
    PRIMARY,
    replace(DETACHED, receiver=RECEIVER),
    replace(PRIMARY, sync_names=(), sync_since=None),
    replace(PRIMARY, replicas=()),
    replace(PRIMARY, admits_clients=False),
    replace(PRIMARY, prepared=False, slots=()),
    *(
        replace(CRASHED, run=run)
        for run in (PostgresRunState.DYING, PostgresRunState.STARTING, PostgresRunState.SILENT)
    ),
]
PAUSE = ClusterPause(WALL_S + 60, "ada")
KINDS = [
    JobKind.CLONE,
    JobKind.REFILL,
    JobKind.REWIND,
    JobKind.START,
    JobKind.STOP,
    JobKind.SYNC_NAMES,
]
LOST = tuple(
    replace(seen, member=replace(seen.member, slots=(PhysicalSlot("fra", False, "lost"),))) for seen in ALL_WELL
)


@st.composite
def states(draw):
    """Any state that the store could hold."""
    base = draw(st.sampled_from([SYNC, SOLO]))
    return replace(
        base,
        leader=draw(st.sampled_from(["ams", "fra"])),
        sync=() if base.mode is CommitMode.SOLO else (draw(st.sampled_from(["ams", "fra"])),),
        previous=draw(st.sampled_from([None, "ams", "fra"])),
        handover=draw(st.sampled_from([None, Handover("ams", "x"), Handover("fra", "x")])),
        pause=draw(st.sampled_from([None, None, PAUSE, ClusterPause(WALL_S - 5, "ada")])),
        crashes_wall_s=draw(st.sampled_from([(), (WALL_S - 9,), (WALL_S - 99, WALL_S - 9)])),
        given=base.mode is CommitMode.SOLO and draw(st.booleans()),
    )


@st.composite
def views(draw) -> View:
    """Draw any view, likely or not."""
    state = draw(st.one_of(st.none(), states()))
    kinds = draw(st.lists(st.sampled_from(list(RequestKind)), max_size=2, unique=True))
    told = store(
        state,
        reachable=draw(st.booleans()),
        state_changed_s=NOW_S - draw(st.sampled_from([0.1, 4.9, 5.0, 60.0])),
        in_doubt=draw(st.sampled_from([None, None, 0 if state is None else 90])),
        saw_term_begin=draw(st.booleans()),
        members=draw(st.sampled_from([ALL_WELL, ALL_WELL[:1], LOST, ()])),
        requests=tuple(request(kind, draw(st.sampled_from(["ams", "fra"])), until_wall_s=WALL_S + 9) for kind in kinds),
    )
    kind = draw(st.sampled_from(KINDS))
    remembered = memory(
        term=draw(st.sampled_from([2, 3])),
        primary_since_s=draw(st.sampled_from([None, NOW_S - 1, NOW_S - 60])),
        crashed=draw(st.booleans()),
        fenced=draw(st.booleans()),
        promote_asked=draw(st.booleans()),
        unguarded_since_s=draw(st.sampled_from([None, NOW_S - 6])),
        promoting_since_s=draw(st.sampled_from([None, NOW_S - 1, NOW_S - 6])),
        offered_since_s=draw(st.sampled_from([None, NOW_S - 1, NOW_S - 6])),
        admit_from=draw(st.sampled_from([None, Lsn(1)])),
        task=draw(st.sampled_from([None, "r1"])),
        task_stage=draw(st.sampled_from(["", "checkpoint", "stop", "clone"])),
        task_since_s=NOW_S - 1,
    )
    renewed = st.builds(
        LastRenewal,
        st.sampled_from([2, 3]),
        st.sampled_from([NOW_S - 0.4, NOW_S - 6]),
        st.booleans(),
    )
    return view(
        draw(st.sampled_from([AMS, FRA])),
        policy=replace(POLICY, backups=draw(st.booleans())),
        server=draw(st.sampled_from(SERVERS)),
        fence=draw(st.sampled_from([ARMED, LIFTED, IDLE, replace(IDLE, reachable=False)])),
        renewed=draw(st.one_of(st.none(), renewed)),
        job=draw(st.sampled_from([None, None, RunningAgentJob(kind, 3, NOW_S - 1)])),
        results=draw(st.sampled_from([(), (result(kind),), (result(kind, error="FM201: x"),)])),
        store=told,
        memory=remembered,
    )


def check(moment: View) -> None:
    """Assert the rules that must hold for every view."""
    decision = decide(moment)
    state, me = moment.store.state, moment.me.name
    swaps = [a for a in decision.actions if isinstance(a, SwapState)]
    assert decision.wake_s > 0
    if not moment.store.reachable:
        # Without etcd, the leader does only what the last known state allows.
        assert {type(a) for a in decision.actions} <= {LiftFence, ExtendFence, SetSyncNames}
        if decision.actions:
            assert state is not None
            assert state.leader == me
            assert state.mode is CommitMode.SOLO or state.pause == PAUSE
        return
    for swap in swaps:
        if state is not None and state.leader != me:
            if swap.purpose == "take back":
                assert state.given
                assert state.previous == me
                assert moment.server == STOPPED
                continue
            claims = swap.purpose == "claim"
            forced = any(r.kind is RequestKind.FAILOVER for r in moment.store.requests)
            assert claims
            assert forced or me in state.sync
            assert moment.server.receiver is None
            assert moment.server.following is None
            assert moment.server.run is PostgresRunState.STANDBY
    kinds = {type(action) for action in decision.actions} - {Publish}
    if state is not None and moment.store.in_doubt is not None:
        settling = {SwapState} if state.leader == me else kinds
        if LiftFence in kinds:
            # LiftFence runs only after the preceding swap has resolved the doubt.
            order = [type(action) for action in decision.actions]
            assert state.mode is CommitMode.SOLO
            assert order.index(SwapState) < order.index(LiftFence)
        assert kinds - {LiftFence} <= settling
        assert not kinds & {SetSyncNames, Promote}
    if state is not None and state.pause == PAUSE:
        assert FencePostgres not in kinds
        assert not any(s.purpose in ("hand over", "switch over") for s in swaps)
    if state is not None and state.given and Promote in kinds:
        assert [swap.purpose for swap in swaps] == ["take up"]
    if state is None or state.leader != me:
        assert not kinds & {Promote, LiftFence, SetSyncNames}
        starts = [a for a in decision.actions if isinstance(a, StartPostgres)]
        assert all(start.role is PostgresRole.STANDBY for start in starts)
    else:
        assert not kinds & {Clone, Refill, Rewind, Initdb}
    if state is not None and me in state.sync:
        # I5: a node whose data is being changed is never promotable.
        assert not kinds & {Clone, Refill, Rewind}
    if state is not None:
        assert Initdb not in kinds


@settings(max_examples=1500, derandomize=True)
@given(views())
def test_whatever_it_sees_it_keeps_the_rules(moment):
    check(moment)


@settings(max_examples=200, derandomize=True)
@given(views())
def test_the_same_view_gives_the_same_decision(moment):
    assert decide(moment) == decide(moment)
