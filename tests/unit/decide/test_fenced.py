"""`why` reports that the fence stopped PostgreSQL, and not that it died."""

from dataclasses import replace

import pytest

from flightmode.agent.journal_replay import _strip_messages
from flightmode.api.state.health_findings import findings_at
from flightmode.decide.next_decision import decide
from flightmode.model.cluster.action import SwapState
from flightmode.model.cluster.cluster_state import Handover
from flightmode.model.cluster.failover_readiness_results import ReadinessSurvey
from flightmode.model.postgres.postgres_state import FenceView
from tests.unit.decide.views import CRASHED, IDLE, NOW_S, memory, view

EXPIRED = replace(IDLE, expired=True, ended_by="deadline")


def test_a_handover_names_the_fence() -> None:
    remembered = memory(primary_since_s=NOW_S - 60)
    decision = decide(view(server=CRASHED, fence=EXPIRED, memory=remembered))
    (swap,) = (each for each in decision.actions if isinstance(each, SwapState))
    assert "the fence stopped PostgreSQL here" in decision.why
    assert "no renewal was confirmed in time" in decision.why
    assert swap.state.handover == Handover("fra", "Postgres was stopped by the fence of ams")


def test_a_new_agent_names_it_when_it_starts_postgres_again() -> None:
    decision = decide(view(server=CRASHED, fence=EXPIRED, memory=memory()))
    assert "the fence stopped PostgreSQL here" in decision.why
    assert "starting PostgreSQL" in decision.why


def test_who_died_by_itself_is_not_told_of_as_fenced() -> None:
    remembered = memory(primary_since_s=NOW_S - 60)
    decision = decide(view(server=CRASHED, fence=IDLE, memory=remembered))
    assert "PostgreSQL died here" in decision.why


@pytest.mark.parametrize(
    ("fence", "cause"),
    [
        (EXPIRED, "2 times the fence of ams stopped PostgreSQL (no renewal was confirmed in time)"),
        (IDLE, "2 times PostgreSQL on ams crashed, or hung and was killed"),
    ],
)
def test_status_tells_the_fence_from_a_crash_and_names_the_load(fence: FenceView, cause: str) -> None:
    seen = view(server=CRASHED, fence=fence, memory=memory(primary_since_s=NOW_S - 60))
    seen, state = replace(seen, survey=ReadinessSurvey(load="tasks waited")), seen.store.state
    for wall_s in (seen.wall_s - 1, seen.wall_s):
        now = replace(seen, wall_s=wall_s, store=replace(seen.store, state=state))
        (swap,) = (each for each in decide(now).actions if isinstance(each, SwapState))
        state = replace(swap.state, handover=None)
    after = replace(seen, store=replace(seen.store, state=state))
    (found,) = (each for each in findings_at(after, NOW_S) if each.code == "FM659")
    assert f"2 times within 10 minutes: {cause}, while tasks waited. " in found.what


def test_a_handover_in_an_older_journal_replays_without_a_difference() -> None:
    seen = view(server=CRASHED, fence=EXPIRED, memory=memory(primary_since_s=NOW_S - 60))
    (swap,) = (each for each in decide(seen).actions if isinstance(each, SwapState))
    older = replace(swap, state=replace(swap.state, stops=()))
    assert (older != swap, _strip_messages(older)) == (True, _strip_messages(swap))
