"""S9: a standby that does not start takes a new copy, but only if its data is the cause."""

from dataclasses import replace

import pytest

from flightmode.decide.damaged_data import is_failure_caused_by_data, is_login_refused_for_damage
from flightmode.decide.next_decision import decide
from flightmode.model.cluster.action import Clone
from flightmode.model.cluster.cluster_state import ClusterPause
from flightmode.model.cluster.view import JobKind, RunningAgentJob, View
from flightmode.model.postgres.login_refusal import LoginRefusal
from flightmode.model.postgres.postgres_state import PostgresRunState, PostgresView
from flightmode.model.postgres.server_failure import FailureStage, ServerFailure
from tests.unit.decide import views as v

PANIC = ServerFailure(FailureStage.RECOVERY, "replication checkpoint has wrong magic 0", sqlstate="XX000")
EXITED = replace(v.STOPPED_STANDBY, failure=PANIC)
UNREADABLE = PostgresView(
    PostgresRunState.STOPPED, failure=ServerFailure(FailureStage.CONTROL_FILES, "global/pg_control is damaged")
)
WAITING = PostgresView(PostgresRunState.STARTING, failure=ServerFailure(FailureStage.WAL_GONE, "it was removed"))
STARTED = v.result(JobKind.START, ago_s=130)
NO_PRIMARY = v.store(v.SOLO, members=(v.seen(v.member(v.AMS, v.STOPPED)), *v.ALL_WELL[1:]))
SIX_HOURS_S = 6 * 3600


def build_damaged(server: PostgresView, for_s: float = 200.0, copied_ago_s: float | None = None) -> View:
    copied_s = None if copied_ago_s is None else v.NOW_S - copied_ago_s
    memory = v.memory(watched=(), failing_since_s=v.NOW_S - for_s, found_damaged_s=copied_s)
    return v.follower(server=server, store=v.store(v.SOLO), results=(STARTED,), memory=memory)


def replaces_data(view: View) -> bool:
    decision = decide(view)
    return "Clone" in v.verbs(decision) or decision.memory.task_stage == "clone"


@pytest.mark.parametrize("server", [EXITED, UNREADABLE])
def test_a_stopped_node_takes_a_copy_and_says_why(server: PostgresView) -> None:
    assert server.failure is not None
    view = build_damaged(server)
    decision = decide(view)
    assert v.done(decision, Clone) == [Clone(3, "ams")]
    assert server.failure.message in decision.why
    copying = decide(replace(view, memory=decision.memory, job=RunningAgentJob(JobKind.CLONE, 3, v.NOW_S)))
    assert f"{server.failure.message}. Its data is damaged, so it is taking a new copy" in (copying.problem or "")


def test_a_recovery_that_waits_for_removed_wal_is_stopped_for_a_copy() -> None:
    decision = decide(build_damaged(WAITING))
    assert (v.verbs(decision), decision.memory.task_stage) == (["StopPostgres"], "clone")


@pytest.mark.parametrize("server", [EXITED, UNREADABLE, WAITING])
def test_each_guard_alone_prevents_the_copy(server: PostgresView) -> None:
    view = build_damaged(server)
    assert replaces_data(view)
    assert not replaces_data(build_damaged(server, for_s=14))
    assert not replaces_data(replace(view, store=NO_PRIMARY))
    assert not replaces_data(replace(view, store=v.store(replace(v.SOLO, pause=ClusterPause(v.WALL_S + 60, "ada")))))
    assert not replaces_data(replace(view, server=replace(server, disk_free=0.01)))
    assert not replaces_data(replace(view, server=replace(server, is_marked_ahead=True)))
    assert not replaces_data(build_damaged(server, copied_ago_s=SIX_HOURS_S - 1))
    assert replaces_data(build_damaged(server, copied_ago_s=SIX_HOURS_S + 1))


@pytest.mark.parametrize("server", [EXITED, UNREADABLE])
def test_a_member_of_the_sync_set_waits_for_its_removal(server: PostgresView) -> None:
    decision = decide(replace(build_damaged(server), store=v.store(v.SYNC)))
    assert (decision.rule, v.verbs(decision), decision.memory.found_damaged_s) == ("rejoin: counted on", [], None)


def test_a_standby_that_lacks_commits_stops_instead_of_claiming_even_if_it_can_take_no_copy() -> None:
    sound = v.follower(
        store=v.store(v.SYNC, state_changed_s=v.NOW_S - 60), memory=v.memory(found_damaged_s=v.NOW_S - 60)
    )
    damaged = replace(sound, server=replace(sound.server, failure=ServerFailure(FailureStage.COMMIT_STATUS, "pg_xact")))
    assert (v.verbs(decide(sound)), v.verbs(decide(damaged))) == (["Detach"], ["StopPostgres"])
    paused = v.store(replace(v.SYNC, pause=ClusterPause(v.WALL_S + 60, "ada")), state_changed_s=v.NOW_S - 60)
    assert v.verbs(decide(replace(damaged, store=paused))) == []


def test_one_exit_is_no_proof() -> None:
    assert v.verbs(decide(build_damaged(EXITED, for_s=100))) == ["StartPostgres"]


def test_a_copy_that_has_not_helped_is_the_last_one() -> None:
    decision = decide(build_damaged(EXITED, for_s=9 * SIX_HOURS_S, copied_ago_s=8 * SIX_HOURS_S))
    assert v.verbs(decision) == ["StartPostgres"]
    assert "`flightmode reinit fra`" in (decision.problem or "")


def test_copies_that_fail_take_turns_with_starts() -> None:
    view = build_damaged(EXITED, for_s=900, copied_ago_s=300)
    earlier = v.result(JobKind.CLONE, error="FM214: no room", ago_s=260)
    later = v.result(JobKind.CLONE, error="FM214: no room", ago_s=125)
    assert v.verbs(decide(replace(view, results=(STARTED, earlier)))) == ["Clone"]
    assert v.verbs(decide(replace(view, results=(STARTED, later)))) == ["StartPostgres"]


def test_a_disk_that_does_not_answer_is_no_damage() -> None:
    assert not replaces_data(build_damaged(replace(UNREADABLE, failure=None)))


@pytest.mark.parametrize("has_sqlstate", [True, False])
@pytest.mark.parametrize(
    ("stage", "sqlstate", "message", "is_damage"),
    [
        ("recovery", "XX001", 'replication slot file "pg_replslot/s/state" has wrong magic number: 0', True),
        ("recovery", "55000", 'invalid data in file "backup_label"', True),
        ("recovery", "XX000", "could not open critical system index 2662", True),
        ("recovery", "58P01", 'could not open file "pg_replslot/s/state": No such file or directory', True),
        ("postmaster", "XX000", "incorrect checksum in control file", True),
        ("postmaster", "58P01", 'could not open directory "pg_notify": No such file or directory', True),
        ("recovery", "53100", 'could not extend file "base/5/16384": No space left on device', False),
        ("recovery", "XX000", 'could not write to file "pg_wal/xlogtemp.7": Disk quota exceeded', False),
        ("recovery", "42501", 'could not open file "pg_logical/replorigin_checkpoint": Permission denied', False),
        ("recovery", "22023", "recovery aborted because of insufficient parameter settings", False),
        ("recovery", "53400", "could not find free replication state, increase max_replication_slots", False),
        ("recovery", "53200", "out of memory", False),
        ("postmaster", "XX000", "could not create any TCP/IP sockets", False),
        ("postmaster", "XX000", "could not map anonymous shared memory: Cannot allocate memory", False),
        ("postmaster", "XX000", 'required WAL directory "pg_wal" does not exist', False),
        ("recovery", "58P01", 'could not open directory "pg_tblspc/16384": No such file or directory', False),
        ("postmaster", "58P01", 'could not access file "pg_hint_plan": No such file or directory', False),
        ("postmaster", "F0000", 'could not load server certificate file "/etc/flightmode/tls/node.crt"', False),
    ],
)
def test_only_some_exits_show_damage(
    stage: str, sqlstate: str, message: str, is_damage: bool, has_sqlstate: bool
) -> None:
    failure = ServerFailure(FailureStage(stage), message, sqlstate=sqlstate if has_sqlstate else "")
    assert is_failure_caused_by_data(failure) == is_damage


@pytest.mark.parametrize(
    ("sqlstate", "why", "is_damage"),
    [
        ("22023", '"base/5" is not a valid data directory', True),
        ("28000", 'role "postgres" does not exist', True),
        ("3D000", 'database "template1" does not exist', True),
        ("3D000", 'database "shop" does not exist', False),
        ("42501", 'could not open file "global/pg_filenode.map": Permission denied', False),
    ],
)
def test_a_refused_login_may_show_damage_without_its_sqlstate(sqlstate: str, why: str, is_damage: bool) -> None:
    assert is_login_refused_for_damage(LoginRefusal("", sqlstate, why, 0.0, v.HERE)) == is_damage
