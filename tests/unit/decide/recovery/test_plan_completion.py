"""What a forced standby takes from which copy, and what it would lose."""

from dataclasses import replace

from flightmode.decide.recovery.plan_completion import plan_completion
from flightmode.model.backups.witness_wal import StandbyWal
from flightmode.model.cluster.action import CompleteStandby
from flightmode.model.wal.copy_survey import THIS_NODE, WITNESS_COPY, CopySurvey
from flightmode.model.wal.lsn import Lsn
from tests.unit.model.wal.longest_history_setup import FAILED_OVER, FIRST, FORCED, node, piece, store

ORDER = CompleteStandby(2, "fra", may_rebuild=True)
BEHIND, DIVERGED = (StandbyWal("7", FIRST, Lsn(end), FIRST) for end in (50, 150))
STORAGE, WITNESS = store("first", FIRST, (10, 120), backup=(10, 20)), store("wit", FAILED_OVER, (90, 300))
BOTH = CopySurvey((WITNESS, STORAGE))


def test_only_a_node_that_cannot_follow_is_rebuilt() -> None:
    standbys = (BEHIND, DIVERGED, replace(BEHIND, newest_history=FORCED))
    plans = (plan_completion(ORDER, each, BOTH) for each in standbys)
    assert [(each.base_copy, each.end) for each in plans] == [(THIS_NODE, 300), ("first", 300), ("first", 300)]


def test_without_a_rebuild_the_witnesss_commits_would_be_lost() -> None:
    plan = plan_completion(replace(ORDER, may_rebuild=False), DIVERGED, BOTH)
    assert (plan.end, plan.pieces, plan.left_out) == (150, (), (piece("wit", 100, 300),))


def test_a_history_that_was_given_up_before_is_neither_added_nor_missed() -> None:
    plan = plan_completion(replace(ORDER, history=FORCED), BEHIND, CopySurvey((STORAGE,)))
    assert (plan.history, plan.end, plan.left_out) == (FIRST, 100, ())


def test_an_unreadable_segment_comes_from_the_other_storage_or_is_a_loss() -> None:
    failed, two = [piece("first", 60, 70)], CopySurvey((STORAGE, store("second", FIRST, (10, 80))))
    assert plan_completion(ORDER, BEHIND, two, failed).end == 120
    assert plan_completion(ORDER, BEHIND, CopySurvey((STORAGE,)), failed).left_out == (piece("first", 60, 120),)


def test_a_third_node_that_is_ahead_counts() -> None:
    order = replace(ORDER, nodes=(node("lhr", FAILED_OVER, 310),))
    assert plan_completion(order, BEHIND, BOTH).left_out == (piece("lhr", 300, 310),)


def test_a_long_absence_takes_a_newer_backup_unless_that_fails() -> None:
    storage = store("first", FIRST, (10, 900), backup=(800, 810))
    survey = CopySurvey((storage,), rebuild_bytes=500)
    assert plan_completion(ORDER, BEHIND, survey).base_copy == "first"
    assert plan_completion(ORDER, BEHIND, survey, [("first", storage.bases[0])]).base_copy == THIS_NODE


def test_a_rebuild_drops_this_nodes_own_commits_unless_the_failover_was_ordinary() -> None:
    skipped = CopySurvey((replace(WITNESS, history=FORCED), STORAGE))
    assert plan_completion(ORDER, DIVERGED, skipped).left_out == (piece(THIS_NODE, 100, 150),)
    assert plan_completion(ORDER, DIVERGED, BOTH).left_out == ()


def test_a_timeline_that_only_a_storage_knows_is_named_and_not_followed() -> None:
    ours, theirs = store(WITNESS_COPY, FIRST, (40, 300)), store("first", FORCED, (10, 200), backup=(10, 20))
    order, survey = replace(ORDER, history=FIRST), CopySurvey((ours, theirs))
    plan = plan_completion(order, BEHIND, survey)
    assert (plan.history, plan.end, plan.left_out) == (FIRST, 300, (piece("first", 100, 200),))
    assert plan_completion(replace(order, reserved_timeline=3), BEHIND, survey).history == FORCED
    assert plan_completion(replace(order, reserved_timeline=5), BEHIND, survey) == plan
    guessed = CopySurvey((ours, replace(theirs, is_guessed=True)))
    assert plan_completion(replace(order, reserved_timeline=3), BEHIND, guessed) == plan


def test_after_a_failed_backup_the_other_storage_is_tried() -> None:
    first = replace(STORAGE, bases=(replace(STORAGE.bases[0], backup="incremental"), *STORAGE.bases))
    survey = CopySurvey((WITNESS, first, replace(STORAGE, name="second")))
    assert plan_completion(ORDER, DIVERGED, survey, [("first", first.bases[0])]).base_copy == "second"
