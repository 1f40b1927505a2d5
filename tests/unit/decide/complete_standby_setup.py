"""The setup that `test_complete_standby.py` shares with other tests."""

from dataclasses import replace

from flightmode.decide.next_decision import decide
from flightmode.model.cluster.cluster_state import RequestKind, StandbyCompletion
from flightmode.model.cluster.view import JobKind, View
from tests.unit.decide import views
from tests.unit.decide.views import DETACHED, HERE, NOW_S, SOLO, WALL_S

FORCED = views.request(RequestKind.FAILOVER, "fra", expires_wall_s=WALL_S + 110)
LATE = views.store(SOLO, state_changed_s=NOW_S - 5.1, requests=(FORCED,))
PROVEN = StandbyCompletion(HERE, WALL_S, 4096, sources=("the witness",))


def after_job(completion: StandbyCompletion | None = PROVEN, error: str | None = None, **changes: object) -> View:
    first = views.follower(store=LATE, server=DETACHED)
    ended = replace(views.result(JobKind.COMPLETE, error=error), completion=completion)
    return replace(first, memory=decide(first).memory, results=(ended,), **changes)  # type: ignore[arg-type]
