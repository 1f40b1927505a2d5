"""The setup that `test_needs.py` shares with other tests."""

from dataclasses import replace

from flightmode.model.cluster.cluster_state import ClusterPause, CommitMode
from flightmode.model.cluster.failover_readiness_results import EtcdMemberHealth, ReadinessSurvey
from tests.unit.views import NOW_S, READY, STATE, WALL_S

ALL = ("ams", "fra", "wit")


def votes(*well: str, ailed: tuple[tuple[str, float], ...] = (), ago_s: float = 2) -> ReadinessSurvey:
    return ReadinessSurvey(READY, NOW_S, EtcdMemberHealth(NOW_S - ago_s, well, ailed))


SOLO = replace(STATE, mode=CommitMode.SOLO, sync=())
PAUSED = replace(STATE, pause=ClusterPause(WALL_S + 60, "ada"))
