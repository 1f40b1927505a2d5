"""When `preflight` may take an address from a real name."""

from dataclasses import replace
from typing import Any

import pytest

from flightmode.model.web.entry import (
    AddressEjection,
    AddressProbe,
    DnsProviderTrial,
    DnsRecordSet,
    DnsRemoval,
    EntryRequests,
    FailoverTrial,
    MachineDrain,
)
from flightmode.parts.entry.dns.rules.failover_trial import find_due_domain, plan_removal, record_trial_progress
from flightmode.parts.entry.dns.rules.next_change import DnsSituation
from flightmode.parts.entry.state.rules.address_health import health_by_address
from tests.unit.parts.entry.overviews import ONE, SITE, TWO, WELL, ledger, probes

NAME = SITE.domains[0]
NOW = DnsSituation(SITE, health_by_address(SITE, WELL.probes), WELL.dns, EntryRequests(trial="new"))
TEST = DnsProviderTrial("ams", "new", 1000.0, names=(NAME,))


@pytest.mark.parametrize("change", [{"id": "old"}, {"wall_s": 0.0}, {"problem": "drops both"}])
def test_only_a_fresh_test_record_that_has_passed_allows_it(change: dict[str, Any]) -> None:
    assert find_due_domain(NOW, [TEST], 1010.0) == NAME
    assert find_due_domain(NOW, [replace(TEST, **change)], 1010.0) == ""


@pytest.mark.parametrize(
    "change",
    [
        {"ledger": ledger(ONE, "198.51.100.1")},
        {"ledger": replace(WELL.dns, removals=(DnsRemoval("late", NAME, TWO),))},
        {"ledger": replace(WELL.dns, ejections=(AddressEjection(ONE),))},
        {"wishes": EntryRequests((MachineDrain("web2", app_only=True),))},
        {"health": health_by_address(SITE, probes(AddressProbe(TWO, False, 1.0)))},
    ],
)
def test_it_needs_another_address_that_works_and_stays(change: dict[str, Any]) -> None:
    assert plan_removal(NOW, NAME) is not None
    assert plan_removal(replace(NOW, **change), NAME) is None


def test_it_passes_only_if_the_address_was_seen_gone_and_back() -> None:
    both, other = DnsRecordSet(NAME, "A", (ONE, TWO)), DnsRecordSet(NAME, "A", (TWO,))
    trial = FailoverTrial("new", NAME, ONE)
    assert record_trial_progress(record_trial_progress(trial, DnsRecordSet(NAME, "AAAA")), both) == trial
    assert record_trial_progress(record_trial_progress(trial, other), both).has_passed
