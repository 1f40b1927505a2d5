"""The setup that `test_checkers.py` shares with other tests."""

from dataclasses import replace

from flightmode.model.cluster.cluster_state import ClusterPause, ClusterState, CommitMode
from simulator.checkers import Violation
from simulator.checkers.checker import Checker
from simulator.history import Fact, History, PermissionEnded, StateChanged
from simulator.host import WALL_S
from simulator.world import POLICY

LEADS = ClusterState("7", 1, "ams", CommitMode.SYNC, ("fra",), 5, "the first", WALL_S)
PAUSED = replace(LEADS, pause=ClusterPause(WALL_S + 100.0, "a person"))
FENCED = PermissionEnded(
    at_s=40.0,
    node="ams",
    why="deadline",
    primary=True,
    state=PAUSED,
    agent_well=True,
    fence_well=True,
    wall_s=WALL_S + 40.0,
)
TAKEN_OVER = StateChanged(
    at_s=40.0,
    node="fra",
    revision=9,
    old=PAUSED,
    new=replace(LEADS, term=2, leader="fra", mode=CommitMode.SOLO, sync=()),
    sent_s=40.0,
    life=0,
    compared=True,
    true_wall_s=WALL_S + 40.0,
    holds=frozenset(),
    busy=None,
    ran=False,
)


def found(check: Checker, *facts: Fact) -> list[Violation]:
    return list(check(History(list(facts)), POLICY))
