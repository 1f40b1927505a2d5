"""Each checker finds the violation that a test plants into a history."""

import asyncio
from dataclasses import replace

import pytest

from flightmode.model.cluster.cluster_state import ClusterState, CommitMode, Handover, RequestKind
from simulator.checkers.guards import crashes_do_not_go_round, no_primary_is_killed_in_vain
from simulator.checkers.one_fault import an_outage_is_bounded
from simulator.checkers.only_copy_kept import no_copy_is_thrown_away
from simulator.checkers.paused import a_pause_is_kept
from simulator.checkers.recovers import it_recovers
from simulator.checkers.requests_answered import a_copy_that_is_called_done_was_made
from simulator.checkers.solo_not_fenced import who_is_alone_is_not_fenced
from simulator.checkers.stable_primary import nothing_happens_by_itself, who_is_well_is_not_fenced
from simulator.checkers.stop_announced import a_stop_is_said_before
from simulator.checkers.switchover import a_switchover_happens, a_switchover_loses_nothing
from simulator.conditions import fair
from simulator.data_copy import put_in_place
from simulator.history import (
    Acknowledged,
    Answered,
    Asked,
    BecamePrimary,
    Began,
    Calm,
    CopyBegan,
    Discarded,
    Healed,
    History,
    Killed,
    Looked,
    Parted,
    PermissionEnded,
    Published,
    StateChanged,
    StateKnown,
    Struck,
)
from simulator.host import WALL_S
from simulator.loop import VirtualLoop
from simulator.wal import Data, Wal
from simulator.world import POLICY, World
from tests.simulation.checkers_setup import FENCED, LEADS, PAUSED, TAKEN_OVER, found

KNOWN = StateKnown(20.0, "ams", PAUSED)


@pytest.mark.parametrize("why", ["deadline", "void"])
def test_a_leader_that_is_fenced_in_a_pause_is_found(why: str) -> None:
    (broken,) = found(a_pause_is_kept, KNOWN, replace(FENCED, why=why))
    assert broken.invariant == "I7"
    assert "60.0 s before" in broken.what


def test_a_fencing_is_found_up_to_the_drift_of_the_clocks_before_the_end() -> None:
    assert found(a_pause_is_kept, KNOWN, replace(FENCED, wall_s=WALL_S + 97.0))
    assert not found(a_pause_is_kept, KNOWN, replace(FENCED, wall_s=WALL_S + 98.0))


@pytest.mark.parametrize(
    "excused",
    [
        replace(FENCED, why="clock jump"),
        replace(FENCED, primary=False),
        replace(FENCED, agent_well=False),
        replace(FENCED, fence_well=False),
        replace(FENCED, state=LEADS),
        replace(FENCED, state=TAKEN_OVER.new),
        replace(FENCED, at_s=20.5),
    ],
)
def test_what_no_pause_could_have_held_off_is_excused(excused: PermissionEnded) -> None:
    assert not found(a_pause_is_kept, KNOWN, excused)


@pytest.mark.parametrize("state", [None, LEADS])
def test_a_leader_that_does_not_know_of_the_pause_is_excused(state: ClusterState | None) -> None:
    assert not found(a_pause_is_kept, KNOWN, StateKnown(30.0, "ams", state), FENCED)


def test_who_takes_over_in_a_pause_is_found() -> None:
    (broken,) = found(a_pause_is_kept, TAKEN_OVER)
    assert broken.invariant == "I7"
    assert not found(a_pause_is_kept, replace(TAKEN_OVER, true_wall_s=WALL_S + 101.0))


@pytest.mark.parametrize("why", ["deadline", "void"])
def test_who_is_fenced_alone_is_found(why: str) -> None:
    alone = replace(LEADS, mode=CommitMode.SOLO, sync=())
    known = StateKnown(20.0, "ams", alone)
    (broken,) = found(who_is_alone_is_not_fenced, known, replace(FENCED, state=alone, why=why))
    assert broken.invariant == "I6"


@pytest.mark.parametrize("how", ["clone", "rewind"])
def test_acknowledged_rows_that_nothing_holds_any_more_are_found(how: str) -> None:
    told = (Acknowledged(10.0, "ams", 1), Acknowledged(11.0, "ams", 2))
    gone = Discarded(30.0, "ams", how, frozenset({2, 3}), frozenset({1}))
    (broken,) = found(no_copy_is_thrown_away, *told, gone)
    assert (broken.invariant, how in broken.what) == ("I10", True)
    assert not found(no_copy_is_thrown_away, *told, replace(gone, lost=frozenset({3})))
    assert not found(no_copy_is_thrown_away, *told, replace(gone, source=frozenset({1, 2})))


def directory(*rows: int) -> Data:
    wal = Wal()
    for row in rows:
        wal.write(1, "row", 200, row)
    wal.flush()
    return Data("7", wal, {})


class Forgetful(list[Data]):
    """A list of old data directories that stays empty, to simulate a clone that deletes them."""

    def append(self, each: Data) -> None:
        pass


@pytest.mark.parametrize("kept", [[], Forgetful()])
def test_a_copy_that_deletes_what_was_there_is_found(kept: list[Data]) -> None:
    history = History([Acknowledged(10.0, "ams", 1), Acknowledged(11.0, "ams", 2)])

    async def put() -> None:
        world = World(1, fair(), history)
        server = world.servers["ams"]
        server.data, server.kept = directory(1, 2), kept
        put_in_place(server, directory(1))

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        runner.run(put())
    broken = list(no_copy_is_thrown_away(history, POLICY))
    assert [each.invariant for each in broken] == ["I10"] * isinstance(kept, Forgetful)


def test_a_switchover_to_who_lacks_rows_is_found() -> None:
    given = replace(TAKEN_OVER, old=LEADS, node="ams", gave=frozenset({1, 2}))
    (broken,) = found(a_switchover_loses_nothing, replace(given, holds=frozenset({1})))
    assert broken.invariant == "S7"
    assert not found(a_switchover_loses_nothing, replace(given, holds=frozenset({1, 2, 3})))


def test_a_stop_that_nobody_was_told_of_is_found() -> None:
    """This includes a stop that was about to be announced, with an etcd that answers at once."""
    parted = Parted(20.0, "ams", LEADS, said=False, asked=False)
    (broken,) = found(a_stop_is_said_before, parted)
    assert broken.invariant == "S7"
    (early,) = found(a_stop_is_said_before, replace(parted, asked=True), Published(20.01, "ams", 0.02))
    assert early.at_s == 20.0
    assert not found(a_stop_is_said_before, replace(parted, said=True))


def test_a_stop_that_etcd_did_not_hear_of_is_excused_and_one_of_who_does_not_lead() -> None:
    parted = Parted(20.0, "ams", LEADS, said=False, asked=True)
    assert not found(a_stop_is_said_before, parted)
    assert not found(a_stop_is_said_before, parted, Published(20.03, "ams", 0.06))
    elsewhere = replace(parted, state=TAKEN_OVER.new, asked=False)
    assert not found(a_stop_is_said_before, elsewhere)


def offered(at_s: float) -> StateChanged:
    handover = Handover("fra", "Postgres on ams died")
    return replace(TAKEN_OVER, at_s=at_s, old=LEADS, new=replace(LEADS, handover=handover))


def test_a_third_failover_by_a_crash_is_found() -> None:
    times = (20.0, 40.0, 60.0)
    (broken,) = found(crashes_do_not_go_round, *map(offered, times))
    assert (broken.invariant, broken.at_s) == ("S10", 60.0)
    apart = POLICY.crash_window_s
    assert not found(crashes_do_not_go_round, *map(offered, (20.0, 40.0, 60.0 + apart)))
    without_a_fence = replace(offered(60.0), able=False)
    assert not found(crashes_do_not_go_round, *map(offered, times[:2]), without_a_fence)


def test_a_primary_that_is_killed_although_it_is_alone_is_found() -> None:
    alone = replace(LEADS, mode=CommitMode.SOLO, sync=())
    known = StateKnown(20.0, "ams", alone)
    (broken,) = found(no_primary_is_killed_in_vain, known, Killed(30.0, "ams", alone))
    assert broken.invariant == "S10"
    synced = StateKnown(25.0, "ams", LEADS)
    assert not found(no_primary_is_killed_in_vain, known, synced, Killed(30.0, "ams", LEADS))
    deaf = Killed(30.0, "ams", alone, hung_s=20.0)
    assert not found(no_primary_is_killed_in_vain, known, deaf)


def test_an_agent_is_not_held_to_what_the_one_before_it_knew() -> None:
    alone = replace(LEADS, mode=CommitMode.SOLO, sync=())
    known, killed = StateKnown(20.0, "ams", alone), Killed(30.0, "ams", alone)
    fenced = replace(FENCED, state=alone)
    assert found(no_primary_is_killed_in_vain, known, Began(25.0, "fra"), killed)
    assert not found(no_primary_is_killed_in_vain, known, Began(25.0, "ams"), killed)
    assert found(who_is_alone_is_not_fenced, known, Began(25.0, "fra"), fenced)
    assert not found(who_is_alone_is_not_fenced, known, Began(25.0, "ams"), fenced)


ROUTES = (("ams", "ams"), ("fra", "ams"), ("wit", "ams"))
WELL = Looked(60.0, ("ams",), served=True, synced=True, followed=True, why="", routes=ROUTES)


@pytest.mark.parametrize(
    ("word", "look"),
    [
        ("writable", replace(WELL, served=False)),
        ("synced", replace(WELL, synced=False)),
        ("followed", replace(WELL, followed=False)),
        ("routed", replace(WELL, routes=(*ROUTES[:2], ("wit", "fra")))),
        ("routed", replace(WELL, routes=(*ROUTES[:2], ("wit", None)))),
        ("routed", replace(WELL, routes=())),
    ],
)
def test_a_cluster_that_does_not_recover_is_found(word: str, look: Looked) -> None:
    healed = Healed(50.0, 50.0)
    (broken,) = found(it_recovers, healed, look)
    assert (broken.invariant, f"not {word} " in broken.what) == ("I9", True)
    assert not found(it_recovers, healed, look, replace(WELL, at_s=79.0))
    assert found(it_recovers, healed, look, replace(WELL, at_s=111.0))


def test_a_cluster_that_comes_and_goes_does_not_count_as_recovered() -> None:
    healed, back = Healed(50.0, 50.0), replace(WELL, at_s=111.9)
    lost = replace(WELL, at_s=111.4, synced=False)
    (broken,) = found(it_recovers, healed, WELL, lost, back)
    assert (broken.invariant, "never for long" in broken.what) == ("I9", True)
    assert not found(it_recovers, healed, WELL, replace(lost, at_s=109.0), back)


def test_a_leader_that_is_fenced_while_all_is_well_is_found() -> None:
    fenced = replace(FENCED, state=LEADS, calm_s=6.0)
    (broken,) = found(who_is_well_is_not_fenced, fenced)
    assert broken.invariant == "I9"
    for excused in (
        replace(fenced, calm_s=4.0),
        replace(fenced, agent_well=False),
        replace(fenced, fence_well=False),
        replace(fenced, state=TAKEN_OVER.new),
        replace(fenced, primary=False),
        replace(fenced, why="void"),
    ):
        assert not found(who_is_well_is_not_fenced, excused)


def test_an_outage_that_lasts_as_long_as_its_fault_is_found() -> None:
    struck = Struck(20.0, 45.0, "kill fence ams", within_s=2.0)
    told = [Acknowledged(at_s, "ams", row) for row, at_s in enumerate((20.1, 21.0, 22.9, 24.8))]
    (broken,) = found(an_outage_is_bounded, struck, *told)
    assert (broken.invariant, broken.at_s) == ("I9", 24.8)
    went_on = (Acknowledged(24.8 + 1.9 * turn, "fra", 9 + turn) for turn in range(1, 12))
    assert not found(an_outage_is_bounded, struck, *told, *went_on)
    assert found(an_outage_is_bounded, struck), "nobody ever wrote"


CALM = Calm(30.0, 60.0)
STARTED = BecamePrimary(40.0, "ams", 1, promoted=False, holds=frozenset(), state=LEADS)


def test_what_happens_by_itself_in_a_calm_cluster_is_found() -> None:
    alone = replace(TAKEN_OVER, old=LEADS, new=replace(LEADS, mode=CommitMode.SOLO, sync=()))
    for happens in (alone, TAKEN_OVER, STARTED):
        (broken,) = found(nothing_happens_by_itself, CALM, happens)
        assert broken.invariant == "I9"
        assert not found(nothing_happens_by_itself, CALM, replace(happens, at_s=61.0))
        assert not found(nothing_happens_by_itself, happens)
    renewed = replace(TAKEN_OVER, old=LEADS, new=replace(LEADS, renewal=6))
    assert not found(nothing_happens_by_itself, CALM, renewed)


def test_a_switchover_of_a_whole_cluster_that_does_not_happen_is_found() -> None:
    asked = Asked(39.5, "r1", RequestKind.SWITCHOVER, whole=True, target="ams")
    done = Answered(39.9, "r1", ok=True, why="fra leads term 2")
    assert not found(a_switchover_happens, asked, done, STARTED)
    for facts in (
        (),
        (STARTED,),
        (done,),
        (replace(done, at_s=43.0), STARTED),
        (replace(done, ok=False), STARTED),
        (replace(done, request="r2"), STARTED),
        (done, replace(STARTED, at_s=43.0)),
        (done, replace(STARTED, node="fra"), STARTED),
    ):
        (broken,) = found(a_switchover_happens, asked, *facts)
        assert broken.invariant == "S7"
        assert not found(a_switchover_happens, replace(asked, whole=False), *facts)


def test_a_standby_that_is_only_said_to_be_copied_anew_is_found() -> None:
    before = CopyBegan(10.0, "fra", "clone", LEADS, 0.0)
    asked = Asked(20.0, "r1", RequestKind.REINIT, False, "fra")
    done = Answered(30.0, "r1", True, "cloned again")
    (broken,) = found(a_copy_that_is_called_done_was_made, before, asked, done)
    assert broken.invariant == "S9"
    copied = replace(before, at_s=25.0)
    assert not found(a_copy_that_is_called_done_was_made, asked, copied, done)
    assert not found(a_copy_that_is_called_done_was_made, before, asked, replace(done, ok=False))
    for other in (replace(copied, node="wit"), replace(copied, how="rewind")):
        assert found(a_copy_that_is_called_done_was_made, asked, other, done)
