"""S10: a refusal counts against a node only if another node accepts the same login."""

from dataclasses import replace

import pytest

from flightmode.decide.next_decision import decide
from flightmode.decide.refused_logins import list_logins_to_compare, may_be_own_fault
from flightmode.model.cluster.cluster_state import ClusterPause, ClusterState
from flightmode.model.cluster.view import View
from flightmode.model.postgres.login_refusal import LoginChecks, LoginRefusal
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.model.wal.lsn import Lsn
from tests.unit.decide import views as v

LOGIN = LoginRefusal("shop", "XX000", "invalid data", v.NOW_S - 20, v.STANDBY.replayed)
PAUSED = replace(v.SYNC, pause=ClusterPause(v.WALL_S + 60, "ada"))


def build_primary(login: LoginRefusal = LOGIN, state: ClusterState = v.SYNC, **of_standby: object) -> View:
    other = v.seen(v.member(v.FRA, v.STANDBY, **{"accepted_logins": (login,), **of_standby}))
    return v.leader(logins=LoginChecks(login, v.NOW_S), store=v.store(state, members=(v.ALL_WELL[0], other)))


def build_standby(login: LoginRefusal = LOGIN, state: ClusterState = v.SYNC, **of_primary: object) -> View:
    other = v.seen(v.member(v.AMS, v.PRIMARY, **{"accepted_logins": (login,), **of_primary}))
    return v.follower(logins=LoginChecks(login, v.NOW_S), store=v.store(state, members=(other, v.ALL_WELL[1])))


def test_the_primary_is_killed_and_the_standby_is_copied() -> None:
    assert v.verbs(decide(build_primary())) == ["KillRemnants"]
    assert v.verbs(decide(build_primary(replace(LOGIN, database=""), refused_login=LOGIN))) == ["KillRemnants"]
    decision = decide(build_standby())
    assert (v.verbs(decision), decision.memory.task_stage) == (["StopPostgres"], "clone")


@pytest.mark.parametrize(
    "view",
    [
        build_primary(accepted_logins=()),
        build_primary(accepted_logins=(replace(LOGIN, since_s=1.0),)),
        build_primary(refused_login=replace(LOGIN, database="blog")),
        build_primary(replace(LOGIN, since_s=v.NOW_S - 3.9)),
        build_primary(state=v.SOLO),
        build_primary(state=PAUSED),
        build_primary(state=replace(v.SYNC, crashes_wall_s=(v.WALL_S - 9, v.WALL_S - 5))),
        replace(build_primary(), policy=replace(v.POLICY, hang_after_s=0)),
        build_standby(accepted_logins=()),
        replace(build_standby(), server=replace(build_standby().server, is_marked_ahead=True)),
        build_standby(state=PAUSED),
        build_standby(replace(LOGIN, sqlstate="28000")),
        replace(build_standby(), memory=v.memory(watched=(), found_damaged_s=v.NOW_S - 600)),
    ],
)
def test_otherwise_postgres_keeps_running(view: View) -> None:
    assert not {"KillRemnants", "StopPostgres"} & set(v.verbs(decide(view)))


def test_a_standby_tries_a_login_only_after_it_has_replayed_its_possible_cause() -> None:
    assert list_logins_to_compare(build_standby(refused_login=LOGIN)) == [LOGIN]
    assert list_logins_to_compare(build_standby(refused_login=replace(LOGIN, position=Lsn(LOGIN.position + 1)))) == []


def test_a_crowd_a_start_and_an_unknown_cause_are_no_fault_of_the_node() -> None:
    states = ("XX000", "58P01", "57P03", "53300", "53200", "")
    assert [each for each in states if may_be_own_fault(each, PostgresRunState.PRIMARY)] == ["XX000", "58P01", "57P03"]
    assert not may_be_own_fault("57P03", PostgresRunState.STARTING)


@pytest.mark.parametrize(
    ("sqlstate", "why", "is_copied"),
    [
        ("58P01", 'could not access file "pg_hint_plan": No such file or directory', False),
        ("58P01", "konnte nicht auf Datei »$libdir/anon« zugreifen: Datei oder Verzeichnis nicht gefunden", False),
        ("XX000", 'incompatible library "/usr/lib/postgresql/15/lib/anon.so": version mismatch', False),
        ("58P01", 'could not open file "global/pg_filenode.map": No such file or directory', True),
        ("58P01", "could not access status of transaction 731", True),
    ],
)
def test_a_missing_library_is_no_damage_of_the_data(sqlstate: str, why: str, is_copied: bool) -> None:
    decision = decide(build_standby(replace(LOGIN, sqlstate=sqlstate, why=why)))
    assert (decision.memory.task_stage == "clone") == is_copied
