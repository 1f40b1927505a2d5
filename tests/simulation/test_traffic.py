"""The simulated site has its ordinary trouble, and none of it turns the verdict."""

import pytest

from flightmode.health import classify_client_errors
from simulator.traffic.__main__ import false_alarms
from simulator.traffic.ordinary import EVENTS, periods

pytestmark = pytest.mark.slow


def test_ordinary_days_raise_nothing() -> None:
    assert [each for seed in range(6) for each in false_alarms(seed, 1)] == []


def test_every_kind_of_event_happens() -> None:
    happened = {name for seed in range(6) for _, names in periods(seed, 1) for name in names}
    assert happened == {each.name for each in EVENTS}


def test_a_rule_that_minds_unique_violations_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(classify_client_errors, "_NEVER", ())
    assert any(any(false_alarms(seed, 1)) for seed in range(6))
