"""S3.1, the fast path: when the leader's host counts as lost, and what counts as a sign of life."""

from dataclasses import replace

import pytest

from flightmode.decide.detect_leader_host_loss import required_silence_s, term_if_leader_lost
from flightmode.decide.next_decision import decide
from flightmode.model.cluster.action import Publish, SwapState
from flightmode.model.cluster.cluster_state import ClusterPause, CommitMode
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.heartbeat import HostStall, ReceivedHeartbeats
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.cluster.old_sentences import WAITED_LONGER
from flightmode.model.cluster.view import View
from tests.unit.decide.host_loss_setup import (
    GONE_S,
    HEARD_WAL,
    LISTENING,
    QUIET,
    SILENT,
    lost,
)
from tests.unit.decide.views import (
    ABSENT,
    ALL_WELL,
    AMS,
    DETACHED,
    FRA,
    HERE,
    NOW_S,
    POLICY,
    PRIMARY,
    RECEIVER,
    SOLO,
    STANDBY,
    SYNC,
    WALL_S,
    WIT,
    follower,
    member,
    memory,
    seen,
    store,
    verbs,
    view,
)


def heard(**changes: float | None) -> ReceivedHeartbeats:
    return replace(LISTENING, heard=(replace(SILENT, **changes),))  # type: ignore[arg-type]


def test_a_host_that_two_nodes_miss_is_replaced_before_the_ttl() -> None:
    assert verbs(decide(lost())) == ["Detach"]
    decision = decide(lost(server=DETACHED))
    (claim,) = (each for each in decision.actions if isinstance(each, SwapState))
    assert claim.purpose == "claim"
    assert (claim.state.term, claim.state.mode) == (4, CommitMode.SOLO)
    assert "fra and wit have heard nothing of it for 1.6 s" in claim.state.reason


@pytest.mark.parametrize("process", ["agent_udp_s", "agent_tcp_s", "fence_s"])
def test_one_heartbeat_of_three_is_a_sign_of_life(process: str) -> None:
    assert verbs(decide(lost(listening=heard(**{process: NOW_S - 1.4})))) == []


@pytest.mark.parametrize("process", ["agent_udp_s", "agent_tcp_s", "fence_s"])
def test_what_was_never_heard_has_not_fallen_silent(process: str) -> None:
    assert verbs(decide(lost(listening=heard(**{process: None})))) == []


def test_a_renewal_is_a_sign_of_life() -> None:
    renewed = replace(QUIET, state_changed_s=NOW_S - 1.4)
    assert verbs(decide(lost(store=renewed))) == []


def test_anything_from_the_leaders_postgres_is_a_sign_of_life() -> None:
    speaking = replace(STANDBY, receiver=replace(RECEIVER, heard_ago_s=1.4))
    assert verbs(decide(lost(server=speaking))) == []


def test_wal_that_came_while_nobody_looked_is_a_sign_of_life() -> None:
    """Since the last observation, the WAL receiver got more WAL and then exited."""
    before = replace(HEARD_WAL, wal_seen=type(HERE)(HERE - 8))
    assert verbs(decide(lost(server=DETACHED, memory=before))) == ["Follow"]


def test_a_clock_that_was_set_back_does_not_make_old_wal_new_for_ever() -> None:
    odd = replace(STANDBY, receiver=replace(RECEIVER, heard_ago_s=-3600.0))
    assert decide(lost(server=odd)).memory.wal_heard_s == NOW_S


def test_who_slept_can_not_say_that_others_were_silent() -> None:
    sleepy = replace(LISTENING, attentive_since_s=NOW_S - 1.4)
    assert verbs(decide(lost(listening=sleepy))) == []


def test_an_agent_that_is_new_waits_as_long_as_its_earlier_life_may_have_promised() -> None:
    assert verbs(decide(lost(listening=replace(LISTENING, since_s=NOW_S - 4.9)))) == []
    assert verbs(decide(lost(listening=replace(LISTENING, since_s=NOW_S - 5.0)))) == ["Detach"]


@pytest.mark.parametrize(
    "third",
    [
        seen(member(WIT, ABSENT)),
        seen(member(WIT, ABSENT, suspects=2)),
        seen(member(WIT, ABSENT, suspects=3), ago_s=2.1),
        seen(member(AMS, PRIMARY, suspects=3)),
        seen(member(FRA, STANDBY, suspects=3)),
        seen(member(replace(WIT, name="who"), ABSENT, suspects=3)),
    ],
    ids=["hears it", "another term", "long ago", "the leader itself", "myself", "a stranger"],
)
def test_the_second_observer_is_another_node_that_says_so_now(third: MemberRecord) -> None:
    assert verbs(decide(lost(store=replace(QUIET, members=(third,))))) == []


def test_nobody_is_replaced_early_in_a_pause_or_in_mode_solo() -> None:
    paused = replace(SYNC, pause=ClusterPause(WALL_S + 60, "ada"))
    assert verbs(decide(lost(store=replace(QUIET, state=paused)))) == []
    assert verbs(decide(lost(store=replace(QUIET, state=SOLO)))) == []


def test_nobody_is_replaced_early_when_that_is_turned_off() -> None:
    assert verbs(decide(lost(policy=replace(POLICY, suspect_after_s=0.0)))) == []


def test_a_claim_that_lost_its_reason_is_taken_back() -> None:
    again = lost(server=DETACHED, listening=heard(fence_s=NOW_S - 0.1))
    assert verbs(decide(again)) == ["Follow"]


def test_a_silent_store_makes_nobody_suspect() -> None:
    gone = lost(store=replace(QUIET, reachable=False))
    assert term_if_leader_lost(gone) is None
    assert decide(gone).actions == ()


# ------------------------------------------------------------------ the witness


def witness(**changes: object) -> View:
    base = {
        "server": ABSENT,
        "store": store(state_changed_s=GONE_S),
        "listening": LISTENING,
        "renewed": None,
        "memory": memory(watched=()),
    }
    return view(WIT, **{**base, **changes})


def published(decision: Decision) -> MemberRecord:
    (told,) = (each.member for each in decision.actions if isinstance(each, Publish))
    return told


def test_a_witness_says_at_once_whose_host_it_misses_and_in_which_term() -> None:
    before = published(decide(witness(memory=memory(published_s=-1e9), listening=ReceivedHeartbeats())))
    assert before.suspects is None
    just_said = memory(published=before, published_s=NOW_S - 0.1)
    assert published(decide(witness(memory=just_said))).suspects == 3


def test_a_witness_takes_back_at_once_what_is_no_longer_so() -> None:
    suspecting = published(decide(witness(memory=memory(published_s=-1e9))))
    just_said = memory(published=suspecting, published_s=NOW_S - 0.1)
    back = witness(memory=just_said, listening=heard(agent_udp_s=NOW_S))
    assert published(decide(back)).suspects is None


def test_a_witness_that_is_new_has_promised_nothing_and_may_speak() -> None:
    new = ReceivedHeartbeats(NOW_S - 2.0, NOW_S - 2.0, (SILENT,))
    assert term_if_leader_lost(witness(listening=new)) == 3


def test_a_witness_looks_again_just_when_the_silence_is_long_enough() -> None:
    soon = witness(listening=heard(fence_s=NOW_S - 1.3))
    assert decide(soon).wake_s == pytest.approx(0.2)


def test_who_hears_no_heartbeats_at_all_says_so() -> None:
    deaf = witness(listening=ReceivedHeartbeats(deaf="there is no key"), memory=memory(published_s=-1e9))
    assert any("there is no key" in each for each in published(decide(deaf)).warnings)


def test_who_hears_one_process_only_says_which_it_does_not() -> None:
    half = witness(listening=heard(fence_s=None, agent_tcp_s=None), memory=memory(published_s=-1e9))
    (warning,) = published(decide(half)).warnings
    assert "ams: never heard from its agent over TCP, its fence" in warning


def test_the_leader_itself_warns_of_nothing() -> None:
    leads = view(AMS, memory=memory(published_s=-1e9), listening=ReceivedHeartbeats(deaf="no key"))
    assert published(decide(leads)).warnings == ()


def test_a_standby_that_hears_its_living_leader_no_more_says_so() -> None:
    """A new firewall rule can cause this, and then no promise reaches the leader either (S6)."""
    silent = heard(agent_udp_s=NOW_S - 11, agent_tcp_s=NOW_S - 11, fence_s=NOW_S - 11)
    behind = follower(memory=memory(watched=(), published_s=-1e9), listening=silent)
    (warning,) = published(decide(behind)).warnings
    assert "heartbeats from ams no longer arrive" in warning
    lost = replace(behind, store=store(state_changed_s=NOW_S - 6))
    assert not any("firewall" in each for each in published(decide(lost)).warnings)


# ------------------------------------------------------------------ after a host stood still


def stalled(*lengths_s: float, ago_s: float = 60.0) -> ReceivedHeartbeats:
    return replace(LISTENING, stalls=tuple(HostStall("fra", NOW_S - ago_s, each) for each in lengths_s))


@pytest.mark.parametrize(
    ("listening", "suspect_after_s", "required_s"),
    [
        (stalled(1.1), 1.5, 2.2),
        (stalled(1.6, 1.1), 1.5, 3.2),
        (stalled(3.0), 1.5, 3.5),
        (stalled(3.0, ago_s=3599), 1.5, 3.5),
        (stalled(3.0, ago_s=3601), 1.5, 1.5),
        (stalled(5.1), 1.5, 1.5),
        (stalled(5.1, 1.1), 1.5, 2.2),
        (stalled(3.0), 4.0, 4.0),
    ],
)
def test_a_recent_stall_lengthens_the_wait_within_limits(
    listening: ReceivedHeartbeats, suspect_after_s: float, required_s: float
) -> None:
    policy = replace(POLICY, suspect_after_s=suspect_after_s)
    assert required_silence_s(lost(listening=listening, policy=policy)) == pytest.approx(required_s)


def test_a_stall_does_not_turn_the_fast_path_on() -> None:
    assert term_if_leader_lost(lost(listening=stalled(0.7), policy=replace(POLICY, suspect_after_s=0.0))) is None


def test_a_witness_that_saw_a_stall_reports_later_and_says_why() -> None:
    early = decide(witness(listening=stalled(0.9), memory=memory(published_s=-1e9)))
    assert (published(early).suspects, published(early).waited_because) == (None, None)
    assert early.wake_s == pytest.approx(0.2)
    late = published(decide(witness(listening=stalled(0.78), memory=memory(published_s=-1e9))))
    assert (late.suspects, late.waited_because) == (3, "fra stood still for 0.8 s within the last hour")


def test_a_claim_names_the_stall_that_either_observer_saw() -> None:
    def reason(view: View) -> str:
        return next(each.state.reason for each in decide(view).actions if isinstance(each, SwapState))

    own = reason(lost(server=DETACHED, listening=stalled(0.78)))
    assert own.endswith(f"{WAITED_LONGER}fra stood still for 0.8 s within the last hour")
    members = (*ALL_WELL[:2], seen(member(WIT, ABSENT, suspects=3, waited_because="a stall")))
    told = reason(lost(server=DETACHED, store=store(state_changed_s=GONE_S, members=members)))
    assert told.endswith(f"{WAITED_LONGER}a stall")
    assert WAITED_LONGER not in reason(lost(server=DETACHED, listening=stalled(0.7)))
