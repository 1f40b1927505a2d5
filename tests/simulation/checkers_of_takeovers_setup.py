"""The setup that `test_checkers_of_takeovers.py` shares with other tests."""

from dataclasses import replace

from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from simulator.history import StateChanged
from tests.simulation.checkers_setup import LEADS, TAKEN_OVER

OLD = replace(LEADS, ttl_s=5.0)
NEW = ClusterState("7", 2, "fra", CommitMode.SOLO, (), 6, "ams is lost: …", 0.0, passed_over=("ams",))


def changed(old: ClusterState, reason: str, at_s: float, *, ran: bool = False) -> StateChanged:
    new = replace(NEW, reason=reason)
    return replace(TAKEN_OVER, at_s=at_s, old=old, new=new, holds=frozenset({1}), ran=ran)
