"""Nodes that still have the old history, after an in-place restore of the cluster (S11)."""

from dataclasses import replace

from flightmode.decide.next_decision import decide
from flightmode.model.cluster.cluster_state import ClusterPause, CommitMode
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from flightmode.operations.backups.restore_in_place import build_restored_state
from tests.unit.decide.views import (
    ALL_WELL,
    DETACHED,
    IDLE,
    ON_3,
    STANDBY,
    STOPPED_STANDBY,
    SYNC,
    WALL_S,
    follower,
    memory,
    seen,
    silent_leader,
    store,
    verbs,
)

PAUSED = replace(SYNC, pause=ClusterPause(WALL_S + 60, "ada"))
ANEW = build_restored_state(PAUSED, ("ams", "fra"), WALL_S - 3600, WALL_S, 5)
SERVES = replace(ANEW, pause=None)
EARLIER = TimelineHistory(4, (*ON_3.ancestors, TimelineSwitch(3, Lsn(0x4800000))))
"""The restored history, which forks from the old one at the restore's target."""


def test_the_new_term_has_the_same_leader_alone():
    assert (ANEW.term, ANEW.leader, ANEW.mode) == (SYNC.term + 1, SYNC.leader, CommitMode.SOLO)
    assert (ANEW.sync, ANEW.passed_over, ANEW.previous) == ((), ("fra",), None)
    assert ANEW.pause == PAUSED.pause, "nothing starts before the data are in their place"


def test_a_standby_with_the_history_of_before_never_takes_over():
    """The leader stays silent, for example because it was cut off during the restore."""
    for server in (STANDBY, DETACHED):
        view = silent_leader(server=server, store=store(SERVES, state_changed_s=0.0))
        assert "SwapState" not in verbs(decide(replace(view, memory=memory(SERVES.term))))


def test_it_is_stopped_and_copied_from_the_leader():
    ams, *others = ALL_WELL
    told = replace(ams.member, history=EARLIER, term=SERVES.term)
    serves = store(SERVES, members=(seen(told), *others))
    now = memory(SERVES.term)
    assert verbs(decide(follower(store=serves, memory=now))) == ["StopPostgres"]
    stopped = follower(server=STOPPED_STANDBY, fence=IDLE, store=serves, memory=now)
    assert stopped.server.run is PostgresRunState.STOPPED
    assert verbs(decide(stopped)) == ["Clone"]
