"""Bootstrap, etcd outages, the witness, publishing, pauses, and the invariant check."""

from dataclasses import replace

import pytest

from flightmode.decide.invariants import check_invariants
from flightmode.decide.next_decision import decide
from flightmode.model.cluster.action import ExtendFence, LiftFence, Promote, Publish, SetSyncNames, SwapState
from flightmode.model.cluster.cluster_state import ClusterPause, CommitMode, Handover, RequestKind
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.failover_readiness_results import NodeReadiness, ReadinessSurvey
from flightmode.model.postgres.postgres_state import PostgresRunState, PostgresView
from tests.unit.decide.views import (
    ABSENT,
    ALL_WELL,
    AMS,
    ARMED,
    DETACHED,
    FRA,
    IDLE,
    LIFTED,
    NOW_S,
    PRIMARY,
    SOLO,
    STANDBY,
    STOPPED,
    SYNC,
    WALL_S,
    WIT,
    done,
    follower,
    leader,
    member,
    memory,
    request,
    seen,
    silent_leader,
    solo_leader,
    store,
    verbs,
    view,
)

EMPTY_FRA = seen(member(FRA, ABSENT))
EMPTY_WIT = seen(member(WIT, ABSENT))
NEW = {"fence": IDLE, "renewed": None, "memory": memory(term=0, watched=())}


class TestBootstrap:
    nothing = store(None, members=(EMPTY_FRA, EMPTY_WIT))

    def test_the_chosen_node_makes_a_database(self):
        assert verbs(decide(view(server=ABSENT, store=self.nothing, **NEW))) == ["Initdb"]

    def test_and_records_itself_as_the_first_leader(self):
        decision = decide(view(server=STOPPED, store=self.nothing, **NEW))
        (swap,) = done(decision, SwapState)
        assert isinstance(swap, SwapState)
        assert swap.expected_revision == 0
        assert swap.state.leader == "ams"
        assert swap.state.mode is CommitMode.SOLO

    def test_the_first_term_is_newer_than_any_that_somebody_remembers(self):
        old = seen(member(FRA, ABSENT, term=17))
        remembered = store(None, members=(old, EMPTY_WIT))
        (swap,) = done(decide(view(server=STOPPED, store=remembered, **NEW)), SwapState)
        assert isinstance(swap, SwapState)
        assert swap.state.term == 18

    def test_the_others_wait(self):
        decision = decide(view(FRA, server=ABSENT, store=self.nothing, **NEW))
        assert verbs(decision) == []

    def test_not_before_every_database_node_has_been_heard(self):
        alone = store(None, members=(EMPTY_WIT,))
        assert verbs(decide(view(server=ABSENT, store=alone, **NEW))) == []

    @pytest.mark.parametrize("server", [ABSENT, STOPPED])
    def test_an_emptied_store_never_makes_a_second_truth(self, server):
        holder = store(None, members=(seen(member(FRA, STANDBY)), EMPTY_WIT))
        decision = decide(view(server=server, store=holder, **NEW))
        assert verbs(decision) == []
        assert decision.problem is not None
        assert decision.problem.startswith("FM611")

    @pytest.mark.parametrize(
        "run",
        [
            PostgresRunState.STARTING,
            PostgresRunState.SILENT,
            PostgresRunState.DYING,
            PostgresRunState.STOPPED,
        ],
    )
    def test_who_does_not_know_yet_what_it_has_is_not_taken_for_empty(self, run):
        """The node's first query of PostgreSQL is slow, or its control file can't be read."""
        slow = store(None, members=(seen(member(FRA, PostgresView(run))), EMPTY_WIT))
        decision = decide(view(server=STOPPED, store=slow, **NEW))
        assert verbs(decision) == []
        assert str(decision.problem).startswith("FM611")

    @pytest.mark.parametrize(
        ("changes", "code"),
        [(None, "FM605"), ({"pg_major": 14}, "FM607"), ({"unfinished": "clone"}, "FM608")],
    )
    def test_unusable_data_is_refused_with_its_reason(self, changes, code):
        data = None if changes is None else replace(STOPPED.data, **changes)
        decision = decide(view(server=replace(STOPPED, data=data), store=self.nothing, **NEW))
        assert verbs(decision) == []
        assert str(decision.problem).startswith(code)


class TestIsolation:
    blind = store(reachable=False, read_s=NOW_S - 7)

    @pytest.mark.parametrize(("for_s", "wake_s"), [(3.0, 0.1), (60.0, 0.5)])
    def test_a_store_that_was_only_silent_is_looked_at_again_soon(self, for_s, wake_s):
        """After a short silence etcd seems to refuse writes, because its revision stood still.

        Meanwhile a leader may be waiting to record mode solo.
        """
        refuses = store(reachable=False, refuses_since_s=NOW_S - for_s)
        decision = decide(leader(store=refuses))
        assert (decision.rule, decision.wake_s) == ("isolation: refused", wake_s)

    @pytest.mark.parametrize("make", [leader, solo_leader, follower])
    def test_a_silent_store_changes_nothing(self, make):
        decision = decide(make(store=self.blind))
        assert decision.actions == ()
        assert decision.rule == "isolation: wait"

    def test_what_was_agreed_before_is_told_again_when_its_answer_was_lost(self):
        """A leader in mode solo has no deadline, and its commits wait for no standby (I6)."""
        alone = store(SOLO, reachable=False, read_s=NOW_S - 7)
        unheard = solo_leader(store=alone, fence=leader().fence)
        assert verbs(decide(unheard)) == ["LiftFence", "SetSyncNames"]
        doubtful = replace(alone, in_doubt=alone.state_revision)
        given = replace(alone, state=replace(SOLO, given=True))
        for other in (self.blind, doubtful, given):
            assert verbs(decide(replace(unheard, store=other))) == []

    def test_it_says_how_long_postgres_may_go_on(self):
        assert "another 4.0 s" in decide(leader(store=self.blind)).why
        assert "keeps serving" in decide(solo_leader(store=self.blind)).why

    def test_before_the_first_answer_it_says_so(self):
        never = store(None, reachable=False, read_s=-1.0)
        assert "since this agent started" in decide(follower(store=never)).why


def test_a_witness_only_publishes():
    decision = decide(view(WIT, server=ABSENT, fence=IDLE, renewed=None, memory=memory(0)))
    assert [type(action) for action in decision.actions] == [Publish]


class TestPublishing:
    def test_what_changed_is_published_at_once(self):
        published = memory(published=member(FRA, STANDBY, streaming=False))
        assert done(decide(follower(memory=published)), Publish)

    def test_who_takes_over_says_so_afterwards(self):
        """Each publication is an etcd transaction, and would prolong the outage."""
        claiming = silent_leader(server=DETACHED)
        assert verbs(decide(claiming)) == ["claim"]
        assert not done(decide(claiming), Publish)
        due = replace(claiming, memory=memory(published_s=NOW_S - 1.0))
        assert done(decide(due), Publish)
        promoting = solo_leader(server=STANDBY, memory=memory(promoting_since_s=NOW_S - 0.1))
        assert not done(decide(promoting), Publish)
        assert done(decide(replace(promoting, server=PRIMARY)), Publish)

    def test_who_hands_over_reports_its_end_but_not_the_steps_to_it(self):
        offered = store(replace(SYNC, handover=Handover("fra", "Postgres on ams died")))
        dying = PostgresView(PostgresRunState.DYING)
        assert not done(decide(leader(server=dying, fence=IDLE, store=offered)), Publish)
        assert done(decide(leader(server=STOPPED, fence=IDLE, store=offered)), Publish)

    def test_a_new_term_alone_is_no_news_from_a_stopped_node(self):
        claimed = replace(SOLO, term=4, leader="fra", previous="ams")
        down = leader(server=STOPPED, fence=IDLE, store=store(claimed))
        (action,) = done(decide(down), Publish)
        assert isinstance(action, Publish)
        there = store(claimed, members=(seen(replace(action.member, term=3)), *ALL_WELL[1:]))
        assert not done(decide(replace(down, store=there)), Publish)
        assert done(decide(replace(down, store=there, memory=memory(published_s=NOW_S - 1.0))), Publish)

    def test_what_did_not_is_published_every_second(self):
        first = decide(follower(memory=memory(published=None)))
        (action,) = done(first, Publish)
        assert isinstance(action, Publish)
        quiet = memory(watched=(), published=action.member, published_s=NOW_S - 0.9)
        there = store(members=(seen(member(AMS, PRIMARY)), seen(action.member)))
        assert not done(decide(follower(memory=quiet, store=there)), Publish)
        due = replace(quiet, published_s=NOW_S - 1.0)
        assert done(decide(follower(memory=due, store=there)), Publish)

    def test_an_older_word_that_came_last_is_put_right_at_once(self):
        """The old record comes from a commit that etcd delayed, and the proxies rely on it."""
        first = decide(follower(memory=memory(published=None)))
        (action,) = done(first, Publish)
        assert isinstance(action, Publish)
        quiet = memory(watched=(), published=action.member, published_s=NOW_S - 0.1)
        older = replace(action.member, parting=True)
        there = store(members=(seen(member(AMS, PRIMARY)), seen(older)))
        assert done(decide(follower(memory=quiet, store=there)), Publish)

    def test_a_lowered_synchronous_commit_is_warned_of(self):
        lowered = replace(PRIMARY, lowered_commit=("*/reports",))
        (action,) = done(decide(leader(server=lowered, memory=memory(published=None))), Publish)
        assert isinstance(action, Publish)
        assert any("reports" in warning for warning in action.member.warnings)
        many = replace(PRIMARY, lowered_commit=tuple(f"*/u{number}" for number in range(1000)))
        (action,) = done(decide(leader(server=many, memory=memory(published=None))), Publish)
        assert isinstance(action, Publish)
        told = action.member.warnings
        assert "FM641: and 995 more of this kind" in told, "etcd has not room for all"

    def test_a_setting_that_safety_rests_on_is_warned_of(self):
        stray = replace(PRIMARY, stray_settings=("fsync = off",))
        (action,) = done(decide(leader(server=stray, memory=memory(published=None))), Publish)
        assert isinstance(action, Publish)
        (warning,) = action.member.warnings
        assert warning.startswith("FM642: fsync = off: ")
        assert warning.endswith(" ALTER SYSTEM RESET fsync")

    def test_what_others_judge_is_in_the_record(self):
        """The record has the certificate's expiry, the old data directories and the survey."""
        aside, ready = (
            ("postgres.old-20260102T030405",),
            NodeReadiness(missing_libraries=("ip4r (a)",)),
        )
        about = leader(
            server=replace(PRIMARY, replaced=aside),
            certificate_ends_s=WALL_S + 60,
            memory=memory(published=None),
            survey=ReadinessSurvey(ready, NOW_S - 59),
        )
        for survey, expected in ((about.survey, ready), (ReadinessSurvey(ready, NOW_S - 61), None)):
            (action,) = done(decide(replace(about, survey=survey)), Publish)
            assert isinstance(action, Publish)
            told = action.member
            assert (told.certificate_ends_wall_s, told.replaced) == (WALL_S + 60, aside)
            assert told.readiness == expected, "what is older than a minute is not told"


class TestPausing:
    def test_a_pause_is_recorded_in_the_state(self):
        asked = request(RequestKind.PAUSE, until_wall_s=WALL_S + 600)
        (swap,) = done(decide(leader(store=store(requests=(asked,)))), SwapState)
        assert isinstance(swap, SwapState)
        assert swap.state.pause == ClusterPause(WALL_S + 600, "ada")

    def test_its_fence_hears_of_it_at_once(self):
        asked = request(RequestKind.PAUSE, until_wall_s=WALL_S + 600)
        decision = decide(leader(store=store(requests=(asked,))))
        assert verbs(decision)[-2:] == ["pause", "ExtendFence"]
        assert done(decision, ExtendFence)[-1] == ExtendFence(3, NOW_S + 600)

    def test_a_shorter_one_first_ends_the_longer_one_and_its_deadline(self):
        """I8: otherwise a standby could claim after the shorter pause, while this primary runs."""
        asked = request(RequestKind.PAUSE, until_wall_s=WALL_S + 60)
        recorded = replace(SYNC, pause=ClusterPause(WALL_S + 600, "ada"))
        long = replace(ARMED, deadline_s=NOW_S + 600)
        decision = decide(leader(store=store(recorded, requests=(asked,)), fence=long))
        assert verbs(decision) == ["ExtendFence", "resume"]

    def test_and_then_answered(self):
        asked = request(RequestKind.PAUSE, until_wall_s=WALL_S + 600)
        recorded = replace(SYNC, pause=ClusterPause(WALL_S + 600, "ada"))
        decision = decide(leader(store=store(recorded, requests=(asked,))))
        assert "FinishRequest" in verbs(decision)

    def test_a_resume_ends_it(self):
        recorded = replace(SYNC, pause=ClusterPause(WALL_S + 600, "ada"))
        asked = request(RequestKind.RESUME)
        (swap,) = done(decide(leader(store=store(recorded, requests=(asked,)))), SwapState)
        assert isinstance(swap, SwapState)
        assert swap.state.pause is None


class TestRefusals:
    def test_a_failover_is_refused_while_the_leader_serves(self):
        asked = request(RequestKind.FAILOVER, "fra")
        assert "FinishRequest" in verbs(decide(leader(store=store(requests=(asked,)))))

    def test_the_leader_is_never_cloned_over(self):
        asked = request(RequestKind.REINIT, "ams")
        decision = decide(leader(store=store(requests=(asked,))))
        assert "FinishRequest" in verbs(decision)
        assert "StopPostgres" not in verbs(decision)


class TestTheNet:
    """`check_invariants` states the order of S2 and S3 a second time, to catch wrong decisions."""

    def wrong(self, moment, *actions):
        with pytest.raises(AssertionError):
            check_invariants(moment, Decision("x", "x", actions, moment.memory, 1.0))

    def test_a_deadline_lifted_in_sync(self):
        self.wrong(leader(), LiftFence(3))

    def test_names_cleared_before_it_is_recorded(self):
        self.wrong(leader(), SetSyncNames(3, ()))

    def test_names_cleared_ahead_of_the_record(self):
        alone = SwapState("degrade", 90, replace(SYNC, mode=CommitMode.SOLO, sync=(), renewal=41))
        self.wrong(leader(), LiftFence(3), alone)
        self.wrong(leader(), SetSyncNames(3, ()), alone)
        check_invariants(leader(), Decision("x", "x", (alone, LiftFence(3)), leader().memory, 1.0))

    def test_names_cleared_in_doubt(self):
        self.wrong(solo_leader(store=store(SOLO, in_doubt=90)), SetSyncNames(3, ()))

    def test_a_standby_recorded_before_the_proof(self):
        moment = solo_leader(server=replace(PRIMARY, sync_since=None))
        added = replace(SOLO, mode=CommitMode.SYNC, sync=("fra",), renewal=41)
        self.wrong(moment, SwapState("add", 90, added))

    def test_a_standby_recorded_with_an_unarmed_fence(self):
        added = replace(SOLO, mode=CommitMode.SYNC, sync=("fra",), renewal=41)
        self.wrong(solo_leader(fence=LIFTED), SwapState("add", 90, added))

    def test_a_claim_while_attached(self):
        claimed = replace(SYNC, term=4, leader="fra", mode=CommitMode.SOLO, sync=(), renewal=41)
        self.wrong(follower(), SwapState("claim", 90, claimed))

    def test_a_term_that_skips(self):
        claimed = replace(SYNC, term=5, leader="fra", mode=CommitMode.SOLO, sync=(), renewal=41)
        moment = follower(server=replace(STANDBY, following=None, receiver=None))
        self.wrong(moment, SwapState("claim", 90, claimed))

    def test_a_renewal_by_somebody_else(self):
        self.wrong(follower(), SwapState("renew", 90, replace(SYNC, renewal=41)))

    def test_a_promotion_without_the_term(self):
        self.wrong(follower(), Promote(3))

    def test_two_swaps(self):
        once = SwapState("renew", 90, replace(SYNC, renewal=41))
        self.wrong(leader(), once, once)

    def test_a_swap_of_a_state_that_was_not_seen(self):
        self.wrong(leader(), SwapState("renew", 89, replace(SYNC, renewal=41)))


def test_all_is_well_in_the_world_of_these_tests():
    assert len(ALL_WELL) == 3
