"""A node keeps the commits that its leader lacks, and nothing else keeps it from a new copy (I10)."""

from dataclasses import replace

import pytest

from flightmode.decide.next_decision import decide
from flightmode.decide.only_copy import describe_only_copy, judge_old_data
from flightmode.errors import RequestRefused
from flightmode.model.cluster.action import Clone
from flightmode.model.cluster.cluster_state import RequestKind, TimelineSkip
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.monitoring.status import Status, StatusNode, StatusWitnessWal
from flightmode.model.postgres.old_data import OldDataFate
from flightmode.model.postgres.postgres_state import PhysicalSlot, PostgresRunState
from flightmode.model.wal.longest_history import build_node_copy
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from flightmode.operations.nodes.only_copy_check import check_data_dispensable
from tests.unit.decide.views import (
    AMS,
    FRA,
    HERE,
    ON_3,
    PRIMARY,
    SOLO,
    STANDBY,
    STOPPED_STANDBY,
    follower,
    member,
    request,
    seen,
    store,
    verbs,
)

FAR = Lsn(HERE + 9000)
DATA = STOPPED_STANDBY.data


def forked(timeline: int, at: int) -> MemberRecord:
    history = TimelineHistory(timeline, (*ON_3.ancestors, TimelineSwitch(3, Lsn(at))))
    return member(AMS, PRIMARY, history=history, position=FAR)


@pytest.mark.parametrize(
    ("leader", "leader_end", "passed_over", "fate"),
    [
        (member(AMS, PRIMARY, position=Lsn(1)), HERE, (), "outdated"),
        (member(AMS, PRIMARY), HERE - 8, (), "ahead"),
        (forked(4, HERE - 8), FAR, (), "outdated"),
        (forked(5, HERE - 8), FAR, (), "ahead"),
        (forked(5, HERE), FAR, (), "outdated"),
        (forked(4, HERE), FAR, ("fra",), "outdated"),
        (forked(5, HERE), FAR, ("fra",), "kept"),
        (forked(4, HERE - 8), FAR, ("fra",), "kept"),
        (member(AMS, PRIMARY), FAR, ("fra",), "kept"),
    ],
)
def test_only_proven_data_is_outdated(
    leader: MemberRecord, leader_end: int, passed_over: tuple[str, ...], fate: str
) -> None:
    assert DATA is not None
    state, own = replace(SOLO, passed_over=passed_over), build_node_copy("fra", ON_3, HERE)
    assert judge_old_data("fra", state, leader, DATA, own, Lsn(leader_end)) == fate
    assert judge_old_data("fra", state, leader, DATA, None, FAR) is OldDataFate.KEPT
    assert judge_old_data("fra", state, leader, replace(DATA, system_identifier="1"), own, FAR) is OldDataFate.KEPT


@pytest.mark.parametrize(("is_start", "fate"), [(False, "kept"), (True, "outdated")])
def test_a_forced_successor_proves_nothing_by_its_position(is_start: bool, fate: str) -> None:
    assert DATA is not None
    state = replace(SOLO, passed_over=("fra",), skips=(TimelineSkip(5, 0.0, is_start),))
    assert judge_old_data("fra", state, forked(5, HERE + 8), DATA, build_node_copy("fra", ON_3, HERE), FAR) == fate


def test_an_ordinary_failover_that_skips_a_number_raises_no_alarm() -> None:
    assert DATA is not None
    own, leader = build_node_copy("fra", ON_3, HERE), forked(5, HERE - 8)
    assert leader.history is not None
    later = replace(leader, history=TimelineHistory(6, (*leader.history.ancestors, TimelineSwitch(5, FAR))))
    skips = ((TimelineSkip(5, 0.0, is_start=False),), (TimelineSkip(5, 0.0, is_start=True),), ())
    for now in (leader, later):
        fates = [judge_old_data("fra", replace(SOLO, skips=each), now, DATA, own, FAR) for each in skips]
        assert fates == [OldDataFate.KEPT, OldDataFate.AHEAD, OldDataFate.AHEAD]


@pytest.mark.parametrize(("timeline", "action"), [(4, "Rewind"), (5, "Clone")])
def test_wal_behind_a_skipped_number_is_not_rewound(timeline: int, action: str) -> None:
    etcd = store(SOLO, members=(seen(forked(timeline, HERE - 8)),))
    assert verbs(decide(follower(store=etcd, server=replace(STOPPED_STANDBY, history=ON_3)))) == [action]
    assert (decide(follower(store=etcd)).memory.task_stage == "clone") == (action == "Clone")
    assert bool(describe_only_copy(etcd, member(FRA, STANDBY))) == (action == "Clone")


MARKED = replace(STANDBY, is_marked_ahead=True, following=None, receiver=None, starved=True)
LED = store(SOLO, members=(seen(member(AMS, PRIMARY, slots=(PhysicalSlot("fra", False, "reserved"),))),))


@pytest.mark.parametrize("run", [PostgresRunState.STANDBY, PostgresRunState.STARTING, PostgresRunState.STOPPED])
def test_data_that_an_older_release_has_marked_neither_starts_nor_follows(run: PostgresRunState) -> None:
    decision = decide(follower(store=LED, server=replace(MARKED, run=run, data=DATA)))
    assert (verbs(decision), (decision.problem or "")[:5]) == ([], "FM633")
    assert describe_only_copy(store(), member(FRA, STANDBY, problem=decision.problem))


def test_a_reinit_replaces_marked_data_and_keeps_the_old_directory() -> None:
    asked = replace(LED, requests=(request(RequestKind.REINIT, "fra"),))
    stop = decide(follower(store=asked, server=MARKED))
    assert verbs(stop) == ["StopPostgres"]
    stopped = replace(STOPPED_STANDBY, is_marked_ahead=True)
    assert (
        Clone(SOLO.term, "ams", keeps_old=True)
        in decide(follower(store=asked, server=stopped, memory=stop.memory)).actions
    )


def check(node: StatusNode, *, drop_commits: bool = False, is_leaving: bool = True) -> str:
    status = Status(nodes=(node, StatusNode("wit", "witness")))
    return check_data_dispensable(status, "fra", drop_commits=drop_commits, is_leaving=is_leaving)


def test_a_command_says_what_it_loses_and_needs_the_option() -> None:
    fra = StatusNode("fra", heard=True, only_here="")
    keeps = replace(fra, kept_ahead=("postgres.old-1-ahead",))
    for ahead in (keeps, replace(fra, only_here="some WAL")):
        with pytest.raises(RequestRefused, match="--drop-commits"):
            check(ahead)
        assert "gives up" in check(ahead, drop_commits=True)
    assert "No acknowledged commit is lost" in check(keeps, is_leaving=False)
    assert "What wit has is unknown" in check(fra)
    assert "fra does not answer, so it is unknown" in check(replace(fra, heard=False))
    unknown = replace(fra, only_here=None)
    assert "unknown whether fra" in check(replace(unknown, streaming=True))
    assert "unknown whether fra" in check(unknown, is_leaving=False)
    assert "unknown whether fra" in check(unknown, drop_commits=True)
    with pytest.raises(RequestRefused, match="unknown whether fra"):
        check(unknown)


def test_a_witness_with_older_logs_leaves_only_with_the_option() -> None:
    wal = StatusWitnessWal("wit", 0, False, True, 1)
    status = Status(nodes=(StatusNode("wit", "witness", heard=True),), witness_wal=wal)
    with pytest.raises(RequestRefused, match="--drop-commits"):
        check_data_dispensable(status, "wit", drop_commits=False, is_leaving=True)
    assert "1 older log" in check_data_dispensable(status, "wit", drop_commits=True, is_leaving=True)
    status = replace(status, witness_wal=replace(wal, older_logs=0))
    assert "No acknowledged commit" in check_data_dispensable(status, "wit", drop_commits=False, is_leaving=True)
