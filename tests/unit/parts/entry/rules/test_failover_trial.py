"""When `preflight` may take an address from a real name."""

from dataclasses import replace
from typing import Any

import pytest

from flightmode.model.entry import (
    Drain,
    Ejection,
    FailoverTrial,
    Look,
    RecordSet,
    Removal,
    Trial,
    Wishes,
)
from flightmode.parts.entry.rules.failover_trial import find_due, note_records, plan_removal
from flightmode.parts.entry.rules.health import health_of
from flightmode.parts.entry.rules.records import Situation
from tests.unit.parts.entry.rules.overviews import ONE, SITE, TWO, WELL, ledger, probes

NAME = SITE.domains[0]
NOW = Situation(SITE, health_of(SITE, WELL.probes), WELL.dns, Wishes(trial="new"))
TEST = Trial("ams", "new", 1000.0, names=(NAME,))


@pytest.mark.parametrize("change", [{"id": "old"}, {"wall_s": 0.0}, {"problem": "drops both"}])
def test_only_a_fresh_test_record_that_has_passed_allows_it(change: dict[str, Any]) -> None:
    assert find_due(NOW, [TEST], 1010.0) == NAME
    assert find_due(NOW, [replace(TEST, **change)], 1010.0) == ""


@pytest.mark.parametrize(
    "change",
    [
        {"ledger": ledger(ONE, "198.51.100.1")},
        {"ledger": replace(WELL.dns, removals=(Removal("late", NAME, TWO),))},
        {"ledger": replace(WELL.dns, ejections=(Ejection(ONE),))},
        {"wishes": Wishes((Drain("web2", app_only=True),))},
        {"health": health_of(SITE, probes(Look(TWO, False, 1.0)))},
    ],
)
def test_it_needs_another_address_that_works_and_stays(change: dict[str, Any]) -> None:
    assert plan_removal(NOW, NAME) is not None
    assert plan_removal(replace(NOW, **change), NAME) is None


def test_it_passes_only_if_the_address_was_seen_gone_and_back() -> None:
    both, other = RecordSet(NAME, "A", (ONE, TWO)), RecordSet(NAME, "A", (TWO,))
    trial = FailoverTrial("new", NAME, ONE)
    assert note_records(note_records(trial, RecordSet(NAME, "AAAA")), both) == trial
    assert note_records(note_records(trial, other), both).has_passed
