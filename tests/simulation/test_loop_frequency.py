"""Limits how often the agent's loop runs: each iteration queries etcd, the fence and PostgreSQL."""

from collections import Counter

import pytest

from flightmode.agent import loop
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.view import View
from tests.simulation.stories import play

pytestmark = pytest.mark.slow

# An agent wakes twice a second on its timer, and when it sees a renewal.  The leader also wakes to
# send each renewal.
MOST_PER_S = 4.0


def test_a_quiet_cluster_wakes_nobody_to_tell_that_it_is_still_there(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    looks: Counter[str] = Counter()

    def counted(view: View) -> Decision:
        looks[view.me.name] += 1
        return decide(view)

    decide = loop.decide
    monkeypatch.setattr(loop, "decide", counted)
    result = play()
    per_s = {name: count / result.virtual_s for name, count in looks.items()}
    assert max(per_s.values()) < MOST_PER_S, per_s
