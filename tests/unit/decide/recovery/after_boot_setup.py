"""The setup that `test_after_boot.py` shares with other tests."""

from dataclasses import replace

from flightmode.decide.next_decision import decide
from flightmode.model.cluster.action import (
    FinishRequest,
    SwapState,
)
from flightmode.model.cluster.cluster_state import (
    ClusterState,
    RequestKind,
)
from flightmode.model.cluster.member import ObservedMember
from flightmode.model.cluster.view import JobKind, View
from flightmode.model.wal.longest_history import Copy, SilentCopy, build_node_copy
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from tests.unit.decide.views import (
    CRASHED,
    DETACHED,
    FRA,
    HERE,
    IDLE,
    NOW_S,
    ON_3,
    member,
    memory,
    request,
    result,
    seen,
    store,
    view,
)

MORE = Lsn(HERE + 8)
SURVEY = 41


def fra(end: Lsn = HERE, *, ago_s: float = 0.3, is_final: bool = True) -> ObservedMember:
    return seen(member(FRA, DETACHED, replayed=end, has_replayed_all=is_final, reports_wal_end=True), ago_s=ago_s)


def booted(
    state: ClusterState, standby: ObservedMember, witness: Copy | SilentCopy, waited_s: float = 1, **known: object
) -> View:
    """Return the view of ams, whose survey began `waited_s` ago, and has just ended."""
    since_s = NOW_S - waited_s
    comparing = memory(3, is_wal_unproven=True, comparing_since_s=since_s, sign_of_life_s=since_s, survey_id=SURVEY)
    return view(
        store=store(state, members=(standby,)),
        server=replace(CRASHED, history=ON_3),
        fence=IDLE,
        results=(replace(result(JobKind.COPIES), copies=(build_node_copy("ams", ON_3, HERE), witness)),),
        memory=replace(comparing, **known),
    )


FAILED = result(JobKind.COMPLETE, error="FM617: a gap")


def stored_on_5(fork: int, *, is_guessed: bool) -> Copy:
    history = TimelineHistory(5, (*ON_3.ancestors, TimelineSwitch(3, Lsn(fork))))
    return replace(build_node_copy("the first storage", history, Lsn(MORE + 8)), is_guessed=is_guessed)


def answered(before: View, **options: bool) -> View:
    """The view after the answer was noted, and a timeline was reserved."""
    asked = replace(before, store=replace(before.store, requests=(request(RequestKind.FAILOVER, "ams", **options),)))
    done = decide(asked)
    for each in (done, decide(replace(asked, memory=done.memory))):
        assert [x.ok for x in each.actions if isinstance(x, FinishRequest)] == [True] * ("drop_commits" in options)
    reserve = decide(replace(before, memory=done.memory))
    swap = reserve.actions[0]
    assert isinstance(swap, SwapState)
    return replace(before, store=replace(before.store, state=swap.state), memory=reserve.memory)
