"""Decides how `preflight` tries a failover at a bare domain or a wildcard.

Providers spell these two names in their own ways, so no test record can stand in for them.  A
made-up address would mislead customers there.  So the trial removes one entry's address while
another entry serves.  The ordinary rule then adds it again, on any node that holds the duty.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from flightmode.model.web.entry import (
    DnsDutyState,
    DnsProviderTrial,
    DnsRecordSet,
    FailoverTrial,
    dns_record_type,
    is_wildcard,
)
from flightmode.parts.entry.dns.rules.next_change import DnsSituation, DnsStep

_FRESH_S: Final = 600.0
"""Nobody waits for an older request."""


def choose_trial_domains(zones: Mapping[str, str]) -> tuple[str, ...]:
    """Return one bare domain and one wildcard at most.  `zones` has the zone of each domain."""
    bare = [domain for domain, zone in zones.items() if domain == zone]
    return (*bare[:1], *[domain for domain in zones if is_wildcard(domain)][:1])


def find_due_domain(situation: DnsSituation, tests: Iterable[DnsProviderTrial], wall_s: float) -> str:
    """Return the name to try now, or "".  Each request tries each name once, one after another.

    A test record must have shown that the provider removes one address, and keeps the other.
    """
    request_id = situation.wishes.trial
    begun = {trial.name: trial for trial in situation.ledger.trials if trial.id == request_id}
    if not all(trial.has_passed for trial in begun.values()):
        return ""
    fresh = (test for test in tests if test.id == request_id and abs(wall_s - test.wall_s) < _FRESH_S)
    names = (name for test in fresh if not test.problem for name in test.names)
    return next((name for name in names if name not in begun), "")


def list_results(ledger: DnsDutyState, tests: Iterable[DnsProviderTrial]) -> list[FailoverTrial]:
    """Return the trials that follow these tests, up to the first that has not passed."""
    known = {(trial.id, trial.name): trial for trial in ledger.trials}
    results = []
    for request_id, name in ((test.id, name) for test in tests if not test.problem for name in test.names):
        results.append(known.get((request_id, name), FailoverTrial(request_id, name)))
        if not results[-1].has_passed:
            break
    return results


def plan_removal(situation: DnsSituation, name: str) -> DnsStep | None:
    """Return the trial's removal, or None if the site can't spare an address now."""
    if (
        situation.wishes.drains
        or situation.ledger.removals
        or any(ejection.is_out for ejection in situation.ledger.ejections)
    ):
        return None
    for records in situation.ledger.records:
        if records.name != name:
            continue
        published = [situation.health[address] for address in records.values if address in situation.health]
        if len(published) > 1 and all(health.is_stably_healthy(0.0) for health in published):
            # If the writer's machine dies before it adds the address again, the other one serves.
            leaving = max(published, key=lambda health: health.machine == situation.ledger.node)
            return DnsStep(leaving.address, False, "preflight tries a failover", trial=situation.wishes.trial)
    return None


def end_blocked_trial(situation: DnsSituation, name: str) -> DnsDutyState:
    """End a due trial that can't be made now.  It must not happen later, when nobody watches."""
    if not name or plan_removal(situation, name) is not None:
        return situation.ledger
    problem = "it needs two healthy entries in DNS, and no drain"
    return record_trial(situation.ledger, FailoverTrial(situation.wishes.trial, name, problem=problem))


def record_trial(ledger: DnsDutyState, trial: FailoverTrial) -> DnsDutyState:
    """Record a trial, and forget those of earlier requests."""
    return replace(ledger, trials=(*(earlier for earlier in ledger.trials if earlier.id == trial.id), trial))


def record_trial_progress(trial: FailoverTrial, records: DnsRecordSet) -> FailoverTrial:
    """Record that the provider no longer lists the address, or lists it again."""
    if trial.has_ended or (trial.name, dns_record_type(trial.address)) != (records.name, records.kind):
        return trial
    if trial.address not in records.values:
        return replace(trial, was_removed=True)
    return replace(trial, has_passed=trial.was_removed)


def end_trial_on_problem(trial: FailoverTrial, problems: Mapping[tuple[str, str], str]) -> FailoverTrial:
    """End a trial whose name and type has a problem."""
    problem = problems.get((trial.name, dns_record_type(trial.address)), "")
    return trial if trial.has_ended else replace(trial, problem=problem)
