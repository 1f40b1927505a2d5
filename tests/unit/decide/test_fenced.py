"""`why` reports that the fence stopped PostgreSQL, and not that it died."""

from dataclasses import replace

from flightmode.decide import decide
from flightmode.model.action import SwapState
from flightmode.model.cluster import Handover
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
