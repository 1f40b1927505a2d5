"""S2: the order in which the sync set grows and shrinks."""

from dataclasses import replace

import pytest

from flightmode.agent.action_executor import ActionOutcome
from flightmode.agent.loop import next_memory
from flightmode.decide.next_decision import decide
from flightmode.model.cluster.action import ExtendFence, SetSyncNames, SwapState
from flightmode.model.cluster.cluster_state import CommitMode
from flightmode.model.cluster.decision_memory import DecisionMemory
from flightmode.model.cluster.heartbeat import HeartbeatTimes, ReceivedHeartbeats
from flightmode.model.cluster.member import ClusterNode, NodeKind
from flightmode.model.cluster.view import JobKind, LastRenewal, ObservedMember, RunningAgentJob, View
from flightmode.model.postgres.postgres_state import FenceView, PostgresRunState, PostgresView, ReplicationRow
from flightmode.model.wal.lsn import Lsn
from tests.unit.decide.views import (
    ALL_WELL,
    AMS,
    ARMED,
    FRA,
    HERE,
    LIFTED,
    NOW_S,
    POLICY,
    PRIMARY,
    SOLO,
    STANDBY,
    STREAMING,
    WIT,
    leader,
    member,
    memory,
    result,
    seen,
    solo_leader,
    store,
    verbs,
    watched,
)

NO_NAMES = replace(PRIMARY, sync_names=(), sync_since=None)
LONELY = replace(PRIMARY, replicas=())
GONE = watched(gone_s=NOW_S)
OLD = {"primary_since_s": NOW_S - 60, "admit_from": Lsn(1)}


def test_all_well_means_nothing_to_do():
    assert verbs(decide(leader())) in ([], ["ExtendFence"])


def test_the_leader_wakes_when_a_new_standby_has_streamed_for_long_enough():
    almost = watched(since_s=NOW_S - POLICY.stable_for_s + 0.1)
    decision = decide(solo_leader(server=NO_NAMES, memory=memory(watched=(almost,), **OLD)))
    assert "SetSyncNames" not in verbs(decision)
    assert decision.wake_s == pytest.approx(0.1)


class TestSomebodyElsesNames:
    """`ALTER SYSTEM SET synchronous_standby_names` overrides Flightmode's own setting (I2)."""

    OVERRULED = replace(PRIMARY, sync_names=(), sync_since=None)

    @pytest.mark.parametrize("names", [(), ("?",), ("ber",)], ids=["nobody", "another text", "ber"])
    def test_that_it_does_not_wait_any_more_is_recorded_before_anything_else(self, names):
        server = replace(PRIMARY, sync_names=names, sync_since=None)
        decision = decide(leader(server=server))
        assert verbs(decision)[-2:] == ["degrade", "LiftFence"]
        assert "SetSyncNames" not in verbs(decision)
        assert decision.problem.startswith("FM631: ")
        assert dict(decision.memory.removed) == {"fra": NOW_S}

    def test_that_it_was_taken_out_is_remembered_also_when_nobody_heard_of_it(self):
        """The unanswered swap may have succeeded, and a flapping standby must wait longer (S2)."""
        before = leader(server=self.OVERRULED)
        decision = decide(before)
        swap = next(action for action in decision.actions if isinstance(action, SwapState))
        kept = next_memory(before, decision, (ActionOutcome(swap, "FM102: no answer"),))
        assert dict(kept.removed) == {"fra": NOW_S}

    @pytest.mark.parametrize(
        ("ago_s", "named", "is_flapping"),
        [(5.0, None, False), (0.5, "fra", True), (59.0, "fra", True), (61.0, "fra", False)],
    )
    def test_only_an_earlier_removal_within_the_window_is_flapping(self, ago_s, named, is_flapping):
        """A swap that is sent again is the same removal."""
        before, earlier = leader(server=self.OVERRULED), (("fra", NOW_S - ago_s),)
        decision = decide(replace(before, memory=replace(before.memory, removed=(("wit", 1.0), *earlier), named=named)))
        assert decision.memory.named is None
        assert decision.memory.removed == (("wit", 1.0), *(earlier if is_flapping else ()), ("fra", NOW_S))

    def test_while_a_job_runs_too(self):
        job = RunningAgentJob(JobKind.PREPARE, 3, NOW_S - 1)
        assert "degrade" in verbs(decide(leader(server=self.OVERRULED, job=job)))

    def test_before_clients_come_in_it_is_only_set_again(self):
        closed = replace(self.OVERRULED, admits_clients=False)
        decision = decide(leader(server=closed))
        assert verbs(decision)[-1] == "SetSyncNames"
        assert decision.problem is None

    def test_it_is_told_until_it_is_over(self):
        told = memory(primary_since_s=NOW_S - 60, admit_from=Lsn(1), overruled=True)
        assert "FM631" in str(decide(solo_leader(server=self.OVERRULED, memory=told)).problem)
        assert decide(solo_leader(memory=told)).problem is None
        assert decide(leader(memory=told)).problem is None

    def test_an_agent_that_was_started_anew_tells_it_once_it_has_tried(self):
        failed = result(JobKind.SYNC_NAMES, error="FM212: it did not become so")
        decision = decide(solo_leader(server=self.OVERRULED, results=(failed,)))
        assert "FM631" in str(decision.problem)

    @pytest.mark.parametrize(("earlier", "wait_s"), [((), 0.25), ((("fra", NOW_S - 30),), 10.0)])
    def test_a_standby_that_streamed_all_the_while_waits_from_its_removal(self, earlier, wait_s):
        def after(ago_s: float) -> DecisionMemory:
            return replace(memory(**OLD), removed=(*earlier, ("fra", NOW_S - ago_s)), overruled=True)

        assert verbs(decide(solo_leader(server=NO_NAMES, memory=after(wait_s - 0.1)))) == []
        again = decide(solo_leader(server=NO_NAMES, memory=after(wait_s + 0.1)))
        assert SetSyncNames(3, ("fra",)) in again.actions

    def test_who_is_alone_waits_for_nobody_whatever_others_have_set(self):
        """'*' would block every commit when no standby streams."""
        foreign = replace(PRIMARY, sync_names=("?",), sync_since=None, replicas=())
        told = memory(primary_since_s=NOW_S - 60, admit_from=Lsn(1), overruled=True)
        decision = decide(solo_leader(server=foreign, memory=told))
        assert SetSyncNames(3, ()) in decision.actions


class TestGrowing:
    def test_first_commits_are_made_to_wait(self):
        decision = decide(solo_leader(server=NO_NAMES))
        assert SetSyncNames(3, ("fra",)) in decision.actions

    def test_then_it_is_recorded_with_the_fence_armed_before(self):
        decision = decide(solo_leader())
        assert verbs(decision) == ["ExtendFence", "add"]
        (extend,) = (a for a in decision.actions if isinstance(a, ExtendFence))
        assert extend.deadline_s == NOW_S - 0.4 + 5 * 0.9
        (swap,) = (a for a in decision.actions if isinstance(a, SwapState))
        assert (swap.state.mode, swap.state.sync, swap.state.term) == (CommitMode.SYNC, ("fra",), 3)

    def test_not_before_the_setting_is_proven(self):
        unproven = replace(PRIMARY, sync_since=None)
        assert "add" not in verbs(decide(solo_leader(server=unproven)))

    def test_not_before_the_standby_has_flushed_what_the_proof_says(self):
        behind = replace(STREAMING, flushed=Lsn(0x3FFFFFF))
        late = replace(PRIMARY, replicas=(behind,), position=Lsn(0x4000010))
        assert "add" not in verbs(decide(solo_leader(server=late)))

    def test_not_while_the_fence_cannot_be_given_its_deadline(self):
        """The leader keeps renewing and publishing meanwhile."""
        moment = solo_leader(fence=FenceView(False), renewed=LastRenewal(3, NOW_S - 1.2, solo=True))
        assert verbs(decide(moment)) == ["renew"]

    def test_not_while_the_walsender_calls_it_async(self):
        row = replace(STREAMING, sync_state="async")
        assert "add" not in verbs(decide(solo_leader(server=replace(PRIMARY, replicas=(row,)))))

    def test_not_while_the_store_has_confirmed_nothing_lately(self):
        """The fence's new deadline could pass before the swap's outcome is known (I6)."""
        old = LastRenewal(3, NOW_S - 1.6, solo=True)
        assert "add" not in verbs(decide(solo_leader(renewed=old)))

    def test_not_with_a_permission_that_is_nearly_over(self):
        old = LastRenewal(3, NOW_S - 4.2, solo=True)
        assert "add" not in verbs(decide(solo_leader(renewed=old)))

    def test_not_a_standby_that_is_far_behind(self):
        far = replace(STREAMING, flushed=Lsn(HERE - (2 << 20)))
        decision = decide(solo_leader(server=replace(NO_NAMES, replicas=(far,))))
        assert "SetSyncNames" not in verbs(decision)

    def test_not_a_standby_that_has_just_begun_to_stream(self):
        young = memory(**OLD, watched=(watched(since_s=NOW_S - 0.2, spoke_s=NOW_S),))
        assert "SetSyncNames" not in verbs(decide(solo_leader(server=NO_NAMES, memory=young)))

    @pytest.mark.parametrize(("policy", "waits"), [(POLICY, True), (replace(POLICY, stable_for_s=1.0), False)])
    def test_a_moment_of_streaming_is_enough_unless_the_setting_asks_for_more(self, policy, waits):
        back = memory(**OLD, watched=(watched(since_s=NOW_S - 0.3, spoke_s=NOW_S),))
        decision = decide(solo_leader(server=NO_NAMES, memory=back, policy=policy))
        assert ("SetSyncNames" in verbs(decision)) is waits
        assert "add" not in verbs(decision), "only the proof makes it promotable"

    def test_a_standby_that_flapped_waits_longer(self):
        nine_s = (watched(since_s=NOW_S - 9, spoke_s=NOW_S),)
        flapped = memory(**OLD, watched=nine_s, removed=(("fra", NOW_S - 70), ("fra", NOW_S - 20)))
        decision = decide(solo_leader(server=NO_NAMES, memory=flapped))
        assert "SetSyncNames" not in verbs(decision)
        long_ago = memory(**OLD, watched=nine_s, removed=(("fra", NOW_S - 70), ("fra", NOW_S - 61)))
        decision = decide(solo_leader(server=NO_NAMES, memory=long_ago))
        assert "SetSyncNames" in verbs(decision)

    def test_a_position_of_an_earlier_history_keeps_no_standby_out(self):
        went_back = memory(**OLD, removed_at=Lsn(HERE + 1000))
        assert "SetSyncNames" in verbs(decide(solo_leader(server=NO_NAMES, memory=went_back)))

    def test_a_loss_counts_while_the_job_that_names_the_standby_still_runs(self):
        named = decide(solo_leader(server=NO_NAMES)).memory
        waiting = replace(PRIMARY, sync_since=None, replicas=())
        decision = decide(solo_leader(server=waiting, memory=named, job=RunningAgentJob(JobKind.SYNC_NAMES, 3, NOW_S)))
        assert decision.memory.removed == (("fra", NOW_S),)

    def test_one_loss_is_no_flapping(self):
        once = memory(**OLD, watched=(watched(since_s=NOW_S - 0.3, spoke_s=NOW_S),), removed=(("fra", NOW_S - 5),))
        assert "SetSyncNames" in verbs(decide(solo_leader(server=NO_NAMES, memory=once)))

    def test_one_loss_still_needs_a_moment_of_streaming(self):
        once = memory(**OLD, watched=(watched(since_s=NOW_S - 0.2, spoke_s=NOW_S),), removed=(("fra", NOW_S - 5),))
        assert "SetSyncNames" not in verbs(decide(solo_leader(server=NO_NAMES, memory=once)))

    def test_the_loss_of_the_witness_is_not_the_standbys(self):
        removed = (("wit", NOW_S - 6), ("fra", NOW_S - 5))
        assert "SetSyncNames" in verbs(decide(solo_leader(server=NO_NAMES, memory=memory(**OLD, removed=removed))))

    def test_the_leader_wakes_when_the_wait_after_the_removal_ends(self):
        decision = decide(solo_leader(server=NO_NAMES, memory=memory(**OLD, removed=(("fra", NOW_S - 0.15),))))
        assert decision.wake_s == pytest.approx(0.1)

    def test_a_second_removal_that_is_sent_again_is_still_flapping(self):
        twice = memory(**OLD, removed=(("fra", NOW_S - 20), ("fra", NOW_S - 0.5)))
        decision = decide(leader(server=NO_NAMES, memory=twice))
        assert decision.memory.removed == (("fra", NOW_S - 20), ("fra", NOW_S))

    def test_not_a_standby_with_a_problem(self):
        ams, fra, wit = ALL_WELL
        sick = replace(fra, member=replace(fra.member, problem="FM610: astray"))
        told = store(SOLO, members=(ams, sick, wit))
        assert "SetSyncNames" not in verbs(decide(solo_leader(server=NO_NAMES, store=told)))

    def test_a_failed_try_is_not_repeated_at_once(self):
        failed = (result(JobKind.SYNC_NAMES, error="FM212: not proven"),)
        decision = decide(solo_leader(server=NO_NAMES, results=failed))
        assert "SetSyncNames" not in verbs(decision)

    def test_a_stranger_is_never_waited_for(self):
        row = replace(STREAMING, name="somebody")
        known = memory(**OLD, watched=(watched("somebody", spoke_s=NOW_S),))
        server = replace(NO_NAMES, replicas=(row,))
        assert "SetSyncNames" not in verbs(decide(solo_leader(server=server, memory=known)))


class TestShrinking:
    def test_a_standby_that_is_gone_is_first_recorded_as_gone(self):
        since = replace(GONE, gone_s=NOW_S - 0.1)
        decision = decide(leader(server=LONELY, memory=memory(**OLD, watched=(since,))))
        assert verbs(decision)[-3:] == ["degrade", "LiftFence", "SetSyncNames"]
        assert SetSyncNames(3, ()) in decision.actions
        assert decision.memory.removed == (("fra", NOW_S),)

    @pytest.mark.parametrize("renewed_ago_s", [0.4, 1.2], ids=["renewed", "renewal due"])
    def test_a_moment_without_it_may_be_of_a_postgres_that_dies(self, renewed_ago_s):
        renewed = LastRenewal(3, NOW_S - renewed_ago_s, solo=False)
        decision = decide(leader(server=LONELY, renewed=renewed))
        assert "degrade" not in verbs(decision)
        assert decision.memory.watched == (GONE,)
        assert decision.wake_s <= 0.02
        since = replace(GONE, gone_s=NOW_S - 0.09)
        decision = decide(leader(server=LONELY, memory=memory(**OLD, watched=(since,))))
        assert "degrade" not in verbs(decision)
        assert decision.memory.watched == (since,), "the first look without it counts"

    def test_one_that_was_silent_before_it_went_is_gone_at_once(self):
        silent = watched(spoke_s=NOW_S - 2.1)
        decision = decide(leader(server=LONELY, memory=memory(**OLD, watched=(silent,))))
        assert "degrade" in verbs(decision)

    def test_one_that_broke_off_and_streams_again_is_new(self):
        decision = decide(leader(memory=memory(**OLD, watched=(GONE,))))
        assert "degrade" not in verbs(decision)
        assert [(each.since_s, each.gone_s) for each in decision.memory.watched] == [(NOW_S, None)]

    def test_that_it_connects_again_is_no_sign_of_life(self):
        """Otherwise a standby that keeps reconnecting and receives no WAL would never be lost."""
        back = replace(PRIMARY, replicas=(replace(STREAMING, pid=71, reply_marker="12:00:09"),))
        old = watched(spoke_s=NOW_S - 1.9, gone_s=NOW_S - 0.05)
        (now,) = decide(leader(server=back, memory=memory(**OLD, watched=(old,)))).memory.watched
        assert (now.since_s, now.spoke_s, now.gone_s) == (NOW_S, NOW_S - 1.9, None)
        silent = memory(**OLD, watched=(replace(old, spoke_s=NOW_S - 2.0),))
        assert "degrade" in verbs(decide(leader(server=back, memory=silent)))

    @pytest.mark.parametrize(
        ("changes", "is_one"),
        [
            ({"flushed": Lsn(HERE + 1), "pid": 71}, True),
            ({"reply_marker": "12:00:09"}, True),
            ({"reply_marker": "12:00:09", "pid": 71}, False),
            ({"flushed": Lsn(HERE - 1)}, False),
        ],
        ids=["more is flushed", "a reply", "a reply on a new connection", "less is flushed"],
    )
    def test_what_a_sign_of_life_is(self, changes, is_one):
        server = replace(PRIMARY, replicas=(replace(STREAMING, **changes),))
        (now,) = decide(leader(server=server)).memory.watched
        assert now.spoke_s == (NOW_S if is_one else NOW_S - 0.2)

    def test_what_etcd_takes_to_answer_makes_no_look_older(self):
        since = memory(**OLD, watched=(replace(GONE, gone_s=NOW_S - 0.4),))
        late = leader(server=LONELY, memory=since, looked_s=NOW_S - 0.35)
        assert "degrade" not in verbs(decide(late))
        assert "degrade" in verbs(decide(replace(late, looked_s=NOW_S - 0.3)))

    @pytest.mark.parametrize("run", [PostgresRunState.SILENT, PostgresRunState.STARTING])
    def test_a_look_that_shows_nothing_shows_no_standby_go(self, run):
        blind = decide(leader(server=PostgresView(run)))
        assert blind.memory.watched == memory().watched
        after = memory(**OLD, watched=blind.memory.watched)
        assert "degrade" not in verbs(decide(leader(server=LONELY, memory=after)))

    def test_one_that_has_just_gone_is_not_taken_into_the_set(self):
        catching_up = replace(STREAMING, streaming=False)
        server = replace(NO_NAMES, replicas=(catching_up,))
        assert "SetSyncNames" not in verbs(decide(solo_leader(server=server)))

    def test_a_standby_that_says_nothing_is_as_good_as_gone(self):
        mute = memory(**OLD, watched=(watched(spoke_s=NOW_S - 2.1),))
        assert "degrade" in verbs(decide(leader(memory=mute)))

    def test_only_then_commits_may_go_without_it(self):
        decision = decide(solo_leader(server=LONELY))
        assert verbs(decision) == ["SetSyncNames"]
        assert SetSyncNames(3, ()) in decision.actions

    def test_in_doubt_commits_go_on_waiting(self):
        doubt = store(SOLO, in_doubt=90)
        decision = decide(solo_leader(server=LONELY, store=doubt))
        assert verbs(decision) == ["renew"]

    def test_a_former_life_s_swap_is_settled_before_commits_stop_waiting(self):
        decision = decide(solo_leader(server=LONELY, renewed=None))
        assert verbs(decision) == ["renew"]

    def test_mode_solo_recorded_by_another_s_swap_is_believed_when_the_term_was_seen_to_begin(self):
        fresh = store(SOLO, saw_term_begin=True)
        decision = decide(solo_leader(server=LONELY, renewed=None, store=fresh))
        assert "SetSyncNames" in verbs(decision)

    def test_the_deadline_is_lifted_only_in_confirmed_solo(self):
        decision = decide(solo_leader(server=replace(LONELY, sync_names=()), fence=ARMED))
        assert "LiftFence" in verbs(decision)
        assert "LiftFence" not in verbs(decide(leader()))

    def test_a_primary_that_has_just_come_up_gives_its_standby_time(self):
        young = memory(primary_since_s=NOW_S - 1.0, watched=(), admit_from=Lsn(1))
        assert "degrade" not in verbs(decide(leader(server=LONELY, memory=young)))


def test_names_that_drifted_are_set_again_before_clients_come_in():
    drifted = replace(PRIMARY, sync_names=("?",), sync_since=None, admits_clients=False)
    assert SetSyncNames(3, ("fra",)) in decide(leader(server=drifted)).actions


def test_names_that_are_still_being_proven_are_cleared_when_the_candidate_is_gone():
    """Otherwise every write would hang for the length of a CHECKPOINT."""
    proving = RunningAgentJob(JobKind.SYNC_NAMES, 3, NOW_S - 0.3)
    waiting = replace(LONELY, sync_since=None)
    decision = decide(solo_leader(server=waiting, job=proving))
    assert verbs(decision) == ["SetSyncNames"]
    assert SetSyncNames(3, ()) in decision.actions


def test_nobody_is_recorded_while_the_names_are_being_proven():
    proving = RunningAgentJob(JobKind.SYNC_NAMES, 3, NOW_S - 0.3)
    assert "add" not in verbs(decide(solo_leader(job=proving)))


def test_nothing_is_set_while_a_job_runs():
    busy = solo_leader(server=NO_NAMES, job=RunningAgentJob(JobKind.PREPARE, 3, NOW_S))
    assert "SetSyncNames" not in verbs(decide(busy))


def test_the_fence_is_not_lifted_between_arming_and_recording():
    assert "LiftFence" not in verbs(decide(solo_leader(fence=ARMED)))
    assert "LiftFence" not in verbs(decide(solo_leader(fence=LIFTED)))


def test_a_standby_that_is_added_was_passed_over_no_longer():
    waiting = store(replace(SOLO, passed_over=("fra",)))
    (added,) = (a for a in decide(solo_leader(store=waiting)).actions if isinstance(a, SwapState))
    assert added.state.sync == ("fra",)
    assert added.state.passed_over == ()


class TestALostHost:
    """A standby counts as lost sooner if both its replies and its heartbeats stop."""

    @staticmethod
    def listening(silent_s: float, **changes: float | None) -> ReceivedHeartbeats:
        at_s = NOW_S - silent_s
        heard = replace(HeartbeatTimes("fra", at_s, at_s, at_s), **changes)  # type: ignore[arg-type]
        return ReceivedHeartbeats(NOW_S - 60, NOW_S - 60, (heard,))

    @staticmethod
    def quiet(silent_s: float) -> DecisionMemory:
        return memory(watched=(watched(spoke_s=NOW_S - silent_s),), **OLD)

    def test_a_standby_whose_host_is_silent_too_is_left_out_sooner(self) -> None:
        lost = leader(memory=self.quiet(0.5), listening=self.listening(0.81))
        assert "degrade" in verbs(decide(lost))

    def test_one_heartbeat_is_enough_to_wait(self) -> None:
        heard = self.listening(0.9, agent_tcp_s=NOW_S - 0.7)
        assert "degrade" not in verbs(decide(leader(memory=self.quiet(0.5), listening=heard)))

    def test_what_was_never_heard_says_nothing(self) -> None:
        unheard = self.listening(0.9, fence_s=None)
        assert "degrade" not in verbs(decide(leader(memory=self.quiet(0.5), listening=unheard)))

    def test_a_standby_that_replies_is_not_left_out_for_its_heartbeats(self) -> None:
        lost = leader(memory=self.quiet(0.3), listening=self.listening(5.0))
        assert "degrade" not in verbs(decide(lost))

    def test_without_heartbeats_it_takes_as_long_as_before(self) -> None:
        assert "degrade" not in verbs(decide(leader(memory=self.quiet(1.9))))
        assert "degrade" in verbs(decide(leader(memory=self.quiet(2.0))))

    def test_blocked_heartbeats_alone_keep_nobody_busy(self) -> None:
        blocked = leader(memory=self.quiet(0.1), listening=self.listening(300.0))
        assert decide(blocked).wake_s == pytest.approx(0.3)

    def test_it_looks_again_when_the_silence_is_long_enough(self) -> None:
        soon = leader(memory=self.quiet(0.5), listening=self.listening(0.7))
        assert decide(soon).wake_s == pytest.approx(0.1)


class TestWhoIsToGo:
    """fra is no longer in flightmode.toml, but its machine still runs."""

    BER = ClusterNode("ber", NodeKind.DATABASE, "10.0.0.4")
    without = replace(POLICY, nodes=(AMS, BER, WIT))
    all_watched = (
        watched(since_s=NOW_S - 30),
        watched("ber", since_s=NOW_S - 30),
    )
    streaming = replace(STREAMING, name="ber", sync_state="async")

    def leads(self, *members: ObservedMember, replicas: tuple[ReplicationRow, ...]) -> View:
        there = (*store().members, *members)
        return leader(
            policy=self.without,
            memory=memory(watched=self.all_watched, **OLD),
            server=replace(PRIMARY, replicas=replicas),
            store=store(members=there),
        )

    def test_it_is_relieved_once_another_one_is_ready(self):
        ber = seen(replace(member(FRA, STANDBY), name="ber"))
        decision = decide(self.leads(ber, replicas=(STREAMING, self.streaming)))
        (swap,) = (a for a in decision.actions if isinstance(a, SwapState))
        assert (swap.state.mode, swap.state.sync) == (CommitMode.SOLO, ())
        assert "fra is being replaced" in decision.why

    def test_it_is_held_on_to_while_it_is_the_only_copy(self):
        assert "degrade" not in verbs(decide(self.leads(replicas=(STREAMING,))))
