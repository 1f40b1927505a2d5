"""When a standby whose WAL is gone keeps its data, and gets the WAL from the backups."""

from dataclasses import replace

import pytest

from flightmode.decide.next_decision import decide
from flightmode.model.cluster.action import Clone, Refill
from flightmode.model.cluster.cluster_state import RequestKind
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.cluster.view import JobKind, JobResult, View
from flightmode.model.postgres.postgres_state import DataDirectory, PhysicalSlot
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from tests.unit.decide.views import (
    ABSENT,
    ALL_WELL,
    CRASHED,
    HERE,
    IDLE,
    ON_3,
    POLICY,
    SOLO,
    STOPPED_STANDBY,
    SYNC,
    done,
    follower,
    memory,
    request,
    result,
    seen,
    store,
    verbs,
)

DOWN = replace(STOPPED_STANDBY, history=ON_3)
LOST = (PhysicalSlot("fra", False, "lost"),)
AGAIN = (PhysicalSlot("fra", False, "reserved"),)
"""The new slot that a refill attempt has created.  It does not show that WAL is missing."""
FAILED = "FM901: the storage does not answer"
WITH_BACKUPS = replace(POLICY, backups=True)


def leader(**changes: object) -> MemberRecord:
    return replace(ALL_WELL[0].member, **{"slots": LOST, **changes})  # type: ignore[arg-type]


def lacking(**changes: object) -> View:
    """fra is down, and ams, which serves alone, no longer has the WAL that fra needs."""
    there = store(SOLO, members=(seen(leader()), *ALL_WELL[1:]))
    base = {"server": DOWN, "fence": IDLE, "store": there, "policy": WITH_BACKUPS}
    return follower(**{**base, **changes})


def with_new_slot(*results: JobResult, leader_ago_s: float = 0.3) -> View:
    """Return the view after these jobs.  `leader_ago_s` is the age of the leader's record."""
    told = seen(leader(slots=AGAIN), ago_s=leader_ago_s)
    return lacking(results=results, store=store(SOLO, members=(told, *ALL_WELL[1:])))


def copies(decision: Decision) -> bool:
    return done(decision, Clone) == [Clone(3, "ams")] and done(decision, Refill) == []


def in_data(**changes: object) -> View:
    """Return the view of a standby that lacks WAL, with these changes to its data directory."""
    assert DOWN.data is not None
    data = replace(DOWN.data, **changes)  # type: ignore[arg-type]
    return lacking(server=replace(DOWN, data=data))


def test_one_that_only_lacks_wal_gets_it_from_the_backups() -> None:
    decision = decide(lacking())
    assert done(decision, Refill) == [Refill(3, "ams")]
    assert done(decision, Clone) == []


def test_without_backups_it_is_copied() -> None:
    assert copies(decide(lacking(policy=POLICY)))


def test_while_the_leader_counts_on_it_nothing_is_done() -> None:
    counted = store(SYNC, members=(seen(leader()), *ALL_WELL[1:]))
    assert verbs(decide(lacking(store=counted))) == []


@pytest.mark.parametrize("who", ["fra", "wit"])
def test_after_a_forced_failover_it_is_copied(who: str) -> None:
    """This holds even if another node was passed over: archived timelines may share a number."""
    forced = replace(SOLO, passed_over=(who,))
    there = store(forced, members=(seen(leader()), *ALL_WELL[1:]))
    assert copies(decide(lacking(store=there)))


@pytest.mark.parametrize(
    "theirs",
    [
        TimelineHistory(4, (*ON_3.ancestors, TimelineSwitch(3, Lsn(HERE + 1)))),
        TimelineHistory(3, (ON_3.ancestors[0], TimelineSwitch(2, Lsn(0x2000001)))),
    ],
    ids=["a later timeline", "a namesake"],
)
def test_one_whose_leader_has_another_history_is_copied(theirs: TimelineHistory) -> None:
    there = store(SOLO, members=(seen(leader(history=theirs)), *ALL_WELL[1:]))
    assert copies(decide(lacking(store=there)))


def test_one_whose_own_history_is_not_known_is_copied() -> None:
    assert copies(decide(lacking(server=STOPPED_STANDBY)))


def test_a_directory_that_is_not_certainly_a_sound_standby_s_is_copied() -> None:
    assert copies(decide(in_data(unfinished="rewind")))
    assert copies(decide(in_data(control_state="in production")))
    # Its promotion was interrupted.
    assert copies(decide(in_data(standby_signal=False)))
    assert copies(decide(lacking(server=ABSENT)))
    assert copies(decide(lacking(server=replace(CRASHED, history=ON_3))))


def test_data_of_another_cluster_are_left_alone() -> None:
    assert isinstance(DOWN.data, DataDirectory)
    assert verbs(decide(in_data(system_identifier="42"))) == []


def test_a_node_gets_a_new_copy_if_a_person_asks_for_one() -> None:
    members = (seen(leader()), *ALL_WELL[1:])
    asked = store(SOLO, members=members, requests=(request(RequestKind.REINIT, "fra"),))
    first = decide(lacking(store=asked))
    assert copies(decide(lacking(store=asked, memory=first.memory)))


def test_one_whose_wal_is_gone_all_the_same_is_copied() -> None:
    """The standby got WAL from the backups, and still lacks some."""
    told = memory(watched=(), task_stage="clone", task_since_s=0.0)
    assert copies(decide(lacking(memory=told)))


def test_a_failure_is_followed_by_a_copy_at_once() -> None:
    """This holds even if the leader shows the healthy slot that the failed attempt created."""
    failed = result(JobKind.REFILL, error=FAILED)
    assert copies(decide(lacking(results=(failed,))))
    decision = decide(with_new_slot(failed))
    assert copies(decision)
    assert "did not help" in decision.why
    copied = result(JobKind.CLONE, ago_s=0.0)
    assert verbs(decide(with_new_slot(failed, copied))) == ["StartPostgres"]


def test_after_a_failure_it_starts_while_its_leader_is_away() -> None:
    """It can't be cloned now, and its data is undamaged, so it can serve reads."""
    failed = result(JobKind.REFILL, error=FAILED)
    assert verbs(decide(with_new_slot(failed, leader_ago_s=60.0))) == ["StartPostgres"]


def test_a_standby_that_has_run_since_is_not_copied_for_an_old_failure() -> None:
    """Otherwise its next restart would begin an unnecessary clone."""
    failed = result(JobKind.REFILL, error=FAILED, ago_s=900.0)
    ran = result(JobKind.START, ago_s=800.0)
    assert verbs(decide(with_new_slot(failed, ran))) == ["StartPostgres"]


def test_a_standby_that_ends_at_its_start_with_such_wal_is_copied() -> None:
    """The fetched WAL may create a tablespace whose directory is missing.  A clone handles that."""
    helped = result(JobKind.REFILL, ago_s=3.0)
    died = result(JobKind.START, ago_s=1.0)
    assert copies(decide(with_new_slot(helped, died)))
    away = decide(with_new_slot(helped, died, leader_ago_s=60.0))
    assert verbs(away) == []
    assert away.problem is not None
    assert away.problem.startswith("FM612")
    long_ago = replace(helped, ended_s=helped.ended_s - 4000.0)
    assert verbs(decide(with_new_slot(long_ago, died))) == []


def test_the_backups_are_tried_again_while_no_copy_succeeds() -> None:
    """The disk may have no room for a clone."""
    copy = result(JobKind.CLONE, error="FM214: no room", ago_s=6.0)
    assert copies(decide(with_new_slot(result(JobKind.REFILL, error=FAILED, ago_s=600.0), copy)))
    later = decide(with_new_slot(result(JobKind.REFILL, error=FAILED, ago_s=4000.0), copy))
    assert done(later, Refill) == [Refill(3, "ams")]


def test_once_it_has_its_wal_it_is_started() -> None:
    """The leader's record is older than the new slot."""
    assert verbs(decide(lacking(results=(result(JobKind.REFILL),)))) == ["StartPostgres"]


def test_a_slot_that_is_lost_again_soon_is_followed_by_a_copy() -> None:
    soon = (result(JobKind.REFILL, ago_s=600.0),)
    assert copies(decide(lacking(results=soon)))
    late = (result(JobKind.REFILL, ago_s=4000.0),)
    assert done(decide(lacking(results=late)), Refill) == [Refill(3, "ams")]
