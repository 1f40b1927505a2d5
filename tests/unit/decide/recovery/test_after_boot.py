"""After a boot, a leader runs no primary while a copy that answers has more WAL (S15)."""

from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.agent.list_copies import list_copies
from flightmode.decide.next_decision import decide
from flightmode.decide.recovery.plan_completion import plan_completion
from flightmode.errors.base import LossPreview
from flightmode.model.backups.witness_wal import StandbyWal
from flightmode.model.cluster.action import (
    CompleteStandby,
    FinishRequest,
    ListCopies,
    Promote,
    StartPostgres,
    SwapState,
)
from flightmode.model.cluster.cluster_state import (
    ClusterState,
    CommitMode,
    RequestKind,
    StandbyCompletion,
    TimelineSkip,
)
from flightmode.model.cluster.member import ObservedMember, WalEndReport
from flightmode.model.cluster.old_sentences import FORCED, LONGEST
from flightmode.model.cluster.view import JobKind, JobResult, View
from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.model.postgres.server_failure import FailureStage, ServerFailure
from flightmode.model.wal.copy_survey import CopySurvey
from flightmode.model.wal.longest_history import Copy, LongestHistory, SilentCopy, WalRange, build_node_copy
from flightmode.model.wal.lsn import Lsn
from flightmode.postgres.datadir.begin_timeline import begin_timeline
from flightmode.store import codec
from tests.unit.decide.recovery.after_boot_setup import FAILED, MORE, SURVEY, answered, booted, fra, stored_on_5
from tests.unit.decide.views import (
    AMS,
    CRASHED,
    DETACHED,
    FRA,
    HERE,
    IDLE,
    NOW_S,
    ON_3,
    PRIMARY,
    SOLO,
    STANDBY,
    STOPPED,
    STOPPED_STANDBY,
    SYNC,
    follower,
    member,
    memory,
    request,
    result,
    seen,
    store,
    verbs,
    view,
)

EQUAL, AHEAD = (build_node_copy("the witness", ON_3, end) for end in (HERE, MORE))
SILENT = SilentCopy("the witness", "it is down")
RESERVED = replace(SOLO, previous=None, timeline=5)


DEAD = fra(ago_s=99)


def as_claimant(before: View) -> View:
    """Return the view of a standby whose agent has claimed this term."""
    return replace(before, server=DETACHED, store=replace(before.store, saw_term_begin=True))


@pytest.mark.parametrize(
    ("seen_now", "step"),
    [
        (replace(booted(SYNC, fra(), EQUAL), results=()), "ListCopies"),
        (booted(SYNC, fra(), EQUAL), "StartPostgres"),
        (booted(SOLO, fra(), EQUAL), "StartPostgres"),
        (booted(SOLO, fra(), build_node_copy("abandoned", ON_3.truncate_at(2), MORE)), "StartPostgres"),
        (booted(SYNC, fra(), SILENT), "reserve timeline"),
        (replace(booted(SOLO, DEAD, EQUAL), server=STOPPED), "reserve timeline"),
        (booted(SYNC, fra(MORE), EQUAL), "switch over"),
        (booted(SOLO, fra(MORE), AHEAD), "switch over"),
        (booted(RESERVED, fra(MORE), EQUAL, was_promotable=("fra",)), "switch over"),
        (booted(RESERVED, fra(), EQUAL, starting_since_s=NOW_S, was_promotable=("fra",)), "switch over"),
        (booted(SYNC, fra(), AHEAD), "reserve timeline"),
        (booted(RESERVED, fra(), EQUAL), "reserve timeline"),
        (as_claimant(booted(SOLO, DEAD, AHEAD)), "CompleteStandby"),
        (replace(booted(SOLO, DEAD, AHEAD), server=DETACHED), "reserve timeline"),
        (replace(booted(replace(SOLO, reason=FORCED), DEAD, AHEAD), server=DETACHED), "reserve timeline"),
    ],
)
def test_the_next_step(seen_now: View, step: str) -> None:
    assert ", ".join(verbs(decide(seen_now))) == step


@pytest.mark.parametrize("listed", [result(JobKind.COPIES), result(JobKind.COPIES, error="FM699: no space")])
def test_a_leader_whose_wal_was_not_read_replays_it_before_it_yields_to_a_lagging_standby(listed: JobResult) -> None:
    assert verbs(decide(replace(booted(SYNC, fra(MORE), EQUAL), results=(listed,)))) == ["switch over"]
    before = replace(booted(RESERVED, fra(MORE), EQUAL, new_timeline=5), results=(listed,))
    assert StartPostgres(PostgresRole.STANDBY, 3, None, None) in decide(before).actions
    assert "switch over" not in verbs(decide(replace(before, server=replace(DETACHED, starved=False))))
    assert verbs(decide(replace(before, server=replace(DETACHED, starved=True)))) == ["switch over"]


@pytest.mark.parametrize(("theirs", "counted"), [(8192, 8000), (16384, 16384), (8200, 8200), (None, None)])
async def test_half_a_record_is_no_further_wal_and_a_failed_look_keeps_our_end(
    theirs: int | None, counted: int | None
) -> None:
    own, ports = build_node_copy("ams", ON_3, Lsn(8000)), AsyncMock()
    ports.read_local_copy.return_value = own, Lsn(16384)
    ports.survey.side_effect = [CopySurvey((build_node_copy("wit", ON_3, Lsn(theirs)),)) if theirs else OSError()]
    first, second = (await list_copies(ListCopies(3, "1", Copy("ams", ON_3), 2), ports, ports, None)).copies
    assert (first, second.end if isinstance(second, Copy) else None) == (own, counted)


def test_the_journal_and_the_api_can_read_the_copies() -> None:
    before = booted(SYNC, DEAD, SILENT)
    assert codec.load(View, codec.dump(before)) == before


def test_a_start_without_the_standby_skips_a_timeline() -> None:
    reserve = decide(before := booted(SYNC, DEAD, EQUAL, 61))
    swap = reserve.actions[0]
    assert isinstance(swap, SwapState)
    assert (swap.state.mode, swap.state.timeline, swap.state.previous) == (CommitMode.SOLO, 5, None)
    start = decide(replace(before, store=replace(before.store, state=swap.state), memory=reserve.memory))
    assert StartPostgres(PostgresRole.PRIMARY, 3, None, None, (4,), True) in start.actions


def test_only_a_person_gives_up_wal_that_was_seen() -> None:
    before = booted(RESERVED, fra(), AHEAD, new_timeline=5)
    assert StartPostgres(PostgresRole.STANDBY, 3, None, None) in decide(before).actions
    before = replace(before, server=DETACHED)
    assert verbs(decide(before)) == ["CompleteStandby"]
    unheard = StandbyCompletion(HERE, unknown=("It is unknown what the witness has",), silent=("the witness",))
    for ended in (
        result(JobKind.COMPLETE, error="FM617: a gap"),
        replace(result(JobKind.COMPLETE), completion=unheard),
    ):
        after = replace(before, results=(*before.results, ended))
        assert (verbs(decide(after)), str(decide(after).problem)[:5]) == ([], "FM634")
    consent = request(RequestKind.FAILOVER, "ams", drop_commits=True)
    assert "Promote" in verbs(decide(replace(after, store=replace(after.store, requests=(consent,)))))


def forced_and_booted(*ended: JobResult, **options: bool) -> View:
    before = booted(replace(SOLO, reason=FORCED, passed_over=("fra",), timeline=5), DEAD, AHEAD, 99, new_timeline=5)
    asked = (request(RequestKind.FAILOVER, "ams", **options),) if options else ()
    return replace(
        before, server=DETACHED, results=(*before.results, *ended), store=replace(before.store, requests=asked)
    )


UNHEARD = replace(
    result(JobKind.COMPLETE),
    completion=StandbyCompletion(HERE, unknown=("the witness is silent",), silent=("the witness",)),
)


@pytest.mark.parametrize("ended", [FAILED, UNHEARD])
def test_a_forced_claimant_that_has_booted_tries_until_it_has_the_wal(ended: JobResult) -> None:
    waits = decide(before := forced_and_booted(ended))
    assert (verbs(waits), str(waits.problem)[:5]) == ([], "FM634")
    assert verbs(decide(forced_and_booted(replace(ended, ended_s=NOW_S - 60)))) == ["CompleteStandby"]
    assert "Promote" in verbs(decide(replace(before, server=replace(DETACHED, replayed=MORE))))


def test_the_alarm_lasts_from_one_try_to_the_next() -> None:
    before = forced_and_booted(replace(FAILED, ended_s=NOW_S))
    published = member(FRA, DETACHED, problem="FM634: a gap")
    assert decide(replace(before, memory=replace(before.memory, published=published))).problem == "FM634: a gap"


def test_a_forced_claimant_gives_up_only_what_the_person_has_named() -> None:
    assert (
        CompleteStandby(3, "ams", ON_3, asks_witness=False) in decide(forced_and_booted(without_witness=True)).actions
    )
    assert CompleteStandby(3, "ams", ON_3, drops_commits=True) in decide(forced_and_booted(drop_commits=True)).actions
    assert "Promote" in verbs(decide(forced_and_booted(UNHEARD, drop_commits=True)))


def test_a_leader_shows_the_loss_to_a_person_who_asks_for_that() -> None:
    careful = {"drop_commits": True, "stop_at_any_loss": True}
    assert CompleteStandby(3, "ams", ON_3) in decide(forced_and_booted(**careful)).actions
    (finish,) = (x for x in decide(forced_and_booted(UNHEARD, **careful)).actions if isinstance(x, FinishRequest))
    assert (finish.ok, "the witness is silent" in finish.why) == (False, True)


@pytest.mark.parametrize("found", [LossPreview(HERE, ()), LossPreview(MORE, ("the witness",)), None])
def test_a_leader_asks_again_about_a_loss_that_the_person_has_not_seen(found: LossPreview | None) -> None:
    before = forced_and_booted(replace(replace(FAILED, error_preview=found) if found else UNHEARD, ended_s=NOW_S - 60))

    def accept(shown: LossPreview | None) -> View:
        asked = request(RequestKind.FAILOVER, "ams", drop_commits=True, preview=shown)
        return replace(before, store=replace(before.store, requests=(asked,)))

    (finish,) = (x for x in decide(accept(LossPreview(MORE, ()))).actions if isinstance(x, FinishRequest))
    assert (finish.ok, finish.preview) == (False, found or LossPreview(HERE, ("the witness",)))
    again, order = decide(accept(finish.preview)), CompleteStandby(3, "ams", ON_3, drops_commits=True, preview=found)
    assert order in again.actions if found else "Promote" in verbs(again)


def test_the_standby_that_gets_the_term_compares_too_and_never_hands_it_back() -> None:
    given = view(store=store(replace(SOLO, reason=LONGEST)), fence=IDLE)
    assert verbs(decide(replace(given, server=DETACHED, memory=memory(2)))) == ["ListCopies"]
    assert verbs(decide(replace(given, server=STOPPED_STANDBY, memory=memory(promoting_since_s=NOW_S)))) == []


@pytest.mark.parametrize(
    ("fork", "reserved", "is_guessed", "is_lacking"),
    [
        (HERE - 8, 3, False, False),
        (HERE - 8, 5, False, True),
        (HERE, 3, True, False),
        (HERE, 5, False, True),
        (MORE, 5, False, True),
        (MORE, 3, True, True),
    ],
)
def test_each_boot_tells_a_foreign_timeline_from_one_that_the_disks_have_lost(
    fork: int, reserved: int, is_guessed: bool, is_lacking: bool
) -> None:
    state = replace(SYNC, timeline=reserved, skips=(TimelineSkip(reserved, 0, is_start=True),))
    for timeline in (7, 9):
        before = booted(state, DEAD, stored_on_5(fork, is_guessed=is_guessed), 61)
        asked = decide(replace(before, results=())).memory
        reserve = decide(
            replace(before, memory=replace(asked, comparing_since_s=NOW_S - 61, sign_of_life_s=NOW_S - 61))
        )
        swap = reserve.actions[0]
        assert isinstance(swap, SwapState)
        state = swap.state
        assert state.timeline == timeline
        start = decide(replace(before, store=replace(before.store, state=state), memory=reserve.memory))
        role, skipped = (PostgresRole.STANDBY, ()) if is_lacking else (PostgresRole.PRIMARY, tuple(range(4, timeline)))
        assert StartPostgres(role, 3, None, None, skipped, not is_lacking) in start.actions


@pytest.mark.parametrize("reserved", [5, 6])
def test_a_claimant_adds_no_foreign_wal(reserved: int) -> None:
    state = replace(SOLO, timeline=reserved, passed_over=("fra",))
    at_end, later = (
        as_claimant(booted(state, DEAD, stored_on_5(fork, is_guessed=True), timeline_reserved_at_survey=reserved))
        for fork in (HERE, MORE)
    )
    assert "Promote" in verbs(decide(at_end))
    assert [each.history for each in decide(later).actions if isinstance(each, CompleteStandby)] == [ON_3]


@pytest.mark.parametrize("ended", [FAILED, UNHEARD])
def test_a_claimant_of_the_sync_set_drops_no_wal_that_it_has_seen(ended: JobResult) -> None:
    before = as_claimant(booted(replace(SOLO, passed_over=("fra",)), DEAD, AHEAD))
    waits = decide(replace(before, results=(*before.results, ended)))
    assert (verbs(waits), str(waits.problem)[:5]) == ([], "FM634")


async def test_the_listing_keeps_that_a_history_is_guessed() -> None:
    own, storage, ports = build_node_copy("ams", ON_3, HERE), stored_on_5(HERE, is_guessed=True), AsyncMock()
    ports.read_local_copy.return_value, ports.survey.return_value = (own, HERE), CopySurvey((storage,))
    assert (await list_copies(ListCopies(3, "1", own, 2), ports, ports, None)).copies == (own, storage)


async def test_a_hidden_tablespace_leaves_the_new_timeline_to_a_promotion(tmp_path: Path) -> None:
    (tmp_path / "pg_tblspc").mkdir()
    (tmp_path / "pg_tblspc" / "16400").symlink_to(tmp_path / "hidden")
    assert not await begin_timeline(Mock(data_dir=tmp_path), (4,))
    actions = decide(replace(booted(RESERVED, DEAD, EQUAL, new_timeline=5), server=DETACHED)).actions
    assert [each.skipped for each in actions if isinstance(each, Promote)] == [(4,)]


@pytest.mark.parametrize("fork", [HERE, MORE])
@pytest.mark.parametrize("server", [replace(CRASHED, history=ON_3), STOPPED, DETACHED])
def test_a_timeline_that_only_the_storage_knows_waits_for_a_person(fork: int, server: Any) -> None:
    waits = decide(replace(booted(SOLO, DEAD, stored_on_5(fork, is_guessed=False), 999), server=server))
    assert (verbs(waits), str(waits.problem)[:5]) == ([], "FM634")
    assert all(each in str(waits.problem) for each in ("--to ams", "--trust-backups", "--drop-commits"))


def test_the_number_of_a_new_claim_does_not_vouch_for_a_stored_timeline() -> None:
    state = replace(SOLO, timeline=5, skips=(TimelineSkip(5, 0, is_start=True),))
    before = replace(
        booted(state, DEAD, stored_on_5(HERE, is_guessed=False), 999, timeline_reserved_at_survey=5), server=DETACHED
    )
    assert decide(before).problem is None
    assert "--trust-backups" in str(decide(replace(before, store=replace(before.store, saw_term_begin=True))).problem)


def with_copy(before: View, copy: Copy | SilentCopy) -> View:
    return replace(before, results=(replace(before.results[0], copies=(*before.results[0].copies, copy)),))


def test_nobody_is_asked_about_a_timeline_that_a_machine_knows() -> None:
    stored = stored_on_5(HERE, is_guessed=False)
    knows = seen(replace(DEAD.member, history=stored.history), ago_s=99)
    witnessed = with_copy(booted(SYNC, DEAD, stored, 61), replace(stored, name="the witness"))
    for before in (booted(SYNC, knows, stored, 61), witnessed):
        assert verbs(decide(before)) == ["reserve timeline"]


def plan_of(before: View, *copies: Copy) -> LongestHistory:
    (order,) = (x for x in decide(replace(before, server=DETACHED)).actions if isinstance(x, CompleteStandby))
    assert not order.drops_commits
    survey = CopySurvey(tuple(Copy(x.name, x.history, (WalRange(Lsn(0), x.end),)) for x in copies))
    return plan_completion(order, StandbyWal("1", ON_3, HERE, ON_3), survey)


@pytest.mark.parametrize("fork", [HERE, MORE + 4])
def test_the_leader_goes_on_after_either_answer(fork: int) -> None:
    before = booted(SYNC, fra(), stored := stored_on_5(fork, is_guessed=False))
    trusted = answered(before, trust_backups=True, stop_at_any_loss=True)
    plan = plan_of(trusted, stored)
    assert (plan.history, plan.end, plan.left_out) == (stored.history, stored.end, ())
    complete = replace(DETACHED, history=stored.history, replayed=stored.end)
    assert Promote(3, (6,)) in decide(replace(trusted, server=complete)).actions
    rejected = answered(before, drop_commits=True)
    assert StartPostgres(PostgresRole.PRIMARY, 3, None, None, (4, 5, 6), True) in decide(rejected).actions
    plan = plan_of(with_copy(rejected, AHEAD), AHEAD, stored)
    assert (plan.history, plan.end, plan.left_out) == (ON_3, MORE, ())


@pytest.mark.parametrize("options", [{}, {"drop_commits": True, "stop_at_any_loss": True}])
def test_a_request_without_an_answer_gets_the_question(options: dict[str, bool]) -> None:
    before = booted(SYNC, fra(), stored_on_5(HERE, is_guessed=False))
    asked = replace(before.store, requests=(request(RequestKind.FAILOVER, "ams", **options),))
    refusal = decide(replace(before, store=asked))
    assert [(x.ok, "FM634" in x.why) for x in refusal.actions if isinstance(x, FinishRequest)] == [(False, True)]
    assert verbs(decide(replace(before, memory=refusal.memory))) == []


def test_a_storage_that_answers_only_the_job_adds_no_unknown_timeline() -> None:
    plan = plan_of(booted(RESERVED, fra(), AHEAD, new_timeline=5), AHEAD, stored_on_5(MORE, is_guessed=False))
    assert (plan.history, plan.end, len(plan.left_out)) == (ON_3, MORE, 1)


def read_swap(before: View) -> ClusterState:
    (state,) = (action.state for action in decide(before).actions if isinstance(action, SwapState))
    return state


def test_a_start_that_has_every_commit_takes_the_next_number_beside_a_silent_copy() -> None:
    """A longer log of the witness then raises no alarm, because nothing in its tail was acknowledged."""
    before = booted(SYNC, fra(), SILENT)
    reserved = read_swap(before)
    assert (reserved.timeline, reserved.skips) == (4, ())
    start = decide(replace(before, store=replace(before.store, state=reserved), memory=decide(before).memory))
    assert StartPostgres(PostgresRole.PRIMARY, 3, None, None, (), begins_timeline=True) in start.actions


@pytest.mark.parametrize(("state", "timeline"), [(SYNC, 4), (SOLO, 5)])
def test_only_a_longer_standby_outside_the_sync_set_skips_a_number(state: ClusterState, timeline: int) -> None:
    given = read_swap(booted(state, fra(MORE), SILENT))
    assert (given.leader, given.timeline, given.passed_over) == ("fra", timeline, ("ams",))


def test_a_person_who_gives_commits_up_makes_the_leader_skip_a_number_after_all() -> None:
    before = booted(replace(SOLO, previous=None, timeline=4), fra(), AHEAD, new_timeline=4)
    consent = request(RequestKind.FAILOVER, "ams", drop_commits=True)
    assert read_swap(replace(before, store=replace(before.store, requests=(consent,)))).timeline == 6


def old_primary(end: Lsn | None, survey_id: int = SURVEY) -> ObservedMember:
    return seen(member(FRA, CRASHED, history=ON_3, reports_wal_end=True, wal_end=WalEndReport(survey_id, end)))


def claimant(previous: ObservedMember, witness: Copy = EQUAL, waited_s: float = 1, **known: object) -> View:
    return as_claimant(booted(replace(SOLO, timeline=4), previous, witness, waited_s, **known))


@pytest.mark.parametrize(
    ("proven_in_boot", "message", "gives"),
    [(None, "No space left", False), ("this", "No space left", True), (None, "invalid checkpoint record", True)],
)
def test_a_leader_that_does_not_start_gives_no_lead_to_a_standby_that_may_have_forgotten_commits(
    proven_in_boot: str | None, message: str, gives: bool
) -> None:
    shorter = seen(replace(fra(Lsn(HERE - 8)).member, wal_proven_in_boot=proven_in_boot))
    before = booted(RESERVED, shorter, EQUAL, starting_since_s=NOW_S, was_promotable=("fra",), new_timeline=5)
    failed = replace(before.server, failure=ServerFailure(FailureStage.RECOVERY, message))
    assert ("switch over" in verbs(decide(replace(before, server=failed)))) == gives


def test_a_claimant_gives_the_lead_back_to_an_old_primary_that_alone_has_more() -> None:
    given = read_swap(claimant(old_primary(MORE)))
    assert (given.leader, given.timeline, given.passed_over) == ("fra", 4, ())


def test_a_claimant_takes_the_wal_from_the_witness_while_that_works() -> None:
    before = claimant(old_primary(MORE), AHEAD)
    assert verbs(decide(before)) == ["CompleteStandby"]
    assert read_swap(replace(before, results=(*before.results, FAILED))).leader == "fra"


@pytest.mark.parametrize(
    ("previous", "is_promoted"),
    [(old_primary(HERE), True), (old_primary(None), True), (old_primary(HERE, SURVEY - 1), False)],
)
def test_a_claimant_waits_only_for_an_old_primary_that_lives_and_has_not_answered(
    previous: ObservedMember, is_promoted: bool
) -> None:
    assert (Promote(3, ()) in decide(claimant(previous)).actions) == is_promoted


@pytest.mark.parametrize(
    ("reported", "witness", "waited_s", "step"),
    [
        (HERE, AHEAD, 1, "leading: complete"),
        (HERE, EQUAL, 59, "leading: await copies"),
        (Lsn(MORE + 8), AHEAD, 59, "leading: await copies"),
        (HERE, EQUAL, 61, "leading: promote"),
    ],
)
def test_a_silent_old_primary_gets_a_minute_unless_the_witness_has_outlasted_the_standby(
    reported: Lsn, witness: Copy, waited_s: float, step: str
) -> None:
    previous = seen(replace(DEAD.member, position=reported), ago_s=99)
    assert decide(claimant(previous, witness, waited_s)).rule == step


def test_a_claimant_that_has_added_the_wal_does_not_begin_to_wait() -> None:
    before = claimant(DEAD, AHEAD)
    added = replace(result(JobKind.COMPLETE), completion=StandbyCompletion(MORE))
    after = replace(before, server=replace(DETACHED, replayed=MORE), results=(*before.results, added))
    assert decide(after).rule == "leading: promote"


def test_an_end_before_the_checkpoint_counts_and_proves_a_loss() -> None:
    def read_until(before: View, end: Lsn) -> View:
        return replace(before, results=(replace(before.results[0], copies=(build_node_copy("ams", ON_3, end),)),))

    stopped = replace(CRASHED, history=ON_3, position=HERE)
    assert read_swap(read_until(replace(booted(SYNC, fra(), EQUAL), server=stopped), Lsn(HERE - 8))).leader == "fra"
    behind = replace(booted(SOLO, fra(Lsn(8), ago_s=99), EQUAL), server=stopped)
    assert decide(read_until(behind, Lsn(HERE - 8))).rule == "leading: await copies"


@pytest.mark.parametrize(
    ("server", "proven_in_boot", "is_proven"),
    [(DETACHED, "this", True), (DETACHED, "earlier", False), (DETACHED, None, False), (STOPPED_STANDBY, "this", False)],
)
def test_a_restarted_agent_inherits_the_proof_of_a_running_standby(
    server: Any, proven_in_boot: str | None, is_proven: bool
) -> None:
    members = (seen(member(FRA, STANDBY, wal_proven_in_boot=proven_in_boot)),)
    first = follower(store=store(members=members), server=server, boot_id="this", memory=memory(is_wal_unproven=True))
    assert decide(first).memory.is_wal_unproven != is_proven


def test_a_claimant_whose_last_record_shows_lost_wal_waits_a_minute_and_then_skips_a_number() -> None:
    reported = (build_node_copy("ams", ON_3, MORE),)
    assert verbs(decide(claimant(DEAD, waited_s=59, reported_wal=reported))) == []
    assert read_swap(claimant(DEAD, waited_s=61, reported_wal=reported)).timeline == 6


def test_a_new_agent_remembers_its_last_record_until_its_standby_has_caught_up() -> None:
    members = (seen(member(AMS, PRIMARY, position=MORE)), seen(member(FRA, STANDBY, replayed=MORE)))
    behind = follower(store=store(members=members), memory=memory(is_wal_unproven=True))
    assert decide(behind).memory.reported_wal == (build_node_copy("fra", ON_3, MORE),)
    assert decide(behind).memory.is_wal_unproven
    assert not decide(replace(behind, server=replace(STANDBY, position=MORE))).memory.is_wal_unproven


def test_only_the_second_attempt_to_add_wal_asks_a_silent_storage_again() -> None:
    before = with_copy(claimant(DEAD, AHEAD, 99), SilentCopy("the first storage", "it hangs"))
    again = replace(before, results=(*before.results, replace(FAILED, ended_s=NOW_S - 60)))
    orders = [action for step in (before, again) for action in decide(step).actions]
    assert [order.unasked for order in orders if isinstance(order, CompleteStandby)] == [("the first storage",), ()]
