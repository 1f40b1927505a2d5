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
    return (*bare[:1], *[each for each in zones if is_wildcard(each)][:1])


def find_due_domain(now: DnsSituation, tests: Iterable[DnsProviderTrial], wall_s: float) -> str:
    """Return the name to try now, or "".  Each request tries each name once, one after another.

    A test record must have shown that the provider removes one address, and keeps the other.
    """
    id = now.wishes.trial
    begun = {each.name: each for each in now.ledger.trials if each.id == id}
    if not all(each.has_passed for each in begun.values()):
        return ""
    fresh = (each for each in tests if each.id == id and abs(wall_s - each.wall_s) < _FRESH_S)
    names = (name for each in fresh if not each.problem for name in each.names)
    return next((each for each in names if each not in begun), "")


def list_results(ledger: DnsDutyState, tests: Iterable[DnsProviderTrial]) -> list[FailoverTrial]:
    """Return the trials that follow these tests, up to the first that has not passed."""
    known, results = {(each.id, each.name): each for each in ledger.trials}, []
    for id, name in ((e.id, name) for e in tests if not e.problem for name in e.names):
        results.append(known.get((id, name), FailoverTrial(id, name)))
        if not results[-1].has_passed:
            break
    return results


def plan_removal(now: DnsSituation, name: str) -> DnsStep | None:
    """Return the trial's removal, or None if the site can't spare an address now."""
    if now.wishes.drains or now.ledger.removals or any(e.is_out for e in now.ledger.ejections):
        return None
    for records in (each for each in now.ledger.records if each.name == name):
        published = [now.health[each] for each in records.values if each in now.health]
        if len(published) > 1 and all(each.is_stably_healthy(0.0) for each in published):
            # If the writer's machine dies before it adds the address again, the other one serves.
            leaving = max(published, key=lambda each: each.machine == now.ledger.node)
            return DnsStep(leaving.address, False, "preflight tries a failover", trial=now.wishes.trial)
    return None


def end_blocked_trial(now: DnsSituation, name: str) -> DnsDutyState:
    """End a due trial that can't be made now.  It must not happen later, when nobody watches."""
    if not name or plan_removal(now, name) is not None:
        return now.ledger
    problem = "it needs two healthy entries in DNS, and no drain"
    return record_trial(now.ledger, FailoverTrial(now.wishes.trial, name, problem=problem))


def record_trial(ledger: DnsDutyState, trial: FailoverTrial) -> DnsDutyState:
    """Record a trial, and forget those of earlier requests."""
    return replace(ledger, trials=(*(e for e in ledger.trials if e.id == trial.id), trial))


def record_trial_progress(trial: FailoverTrial, found: DnsRecordSet) -> FailoverTrial:
    """Record that the provider no longer lists the address, or lists it again."""
    if trial.has_ended or (trial.name, dns_record_type(trial.address)) != (found.name, found.kind):
        return trial
    if trial.address not in found.values:
        return replace(trial, was_removed=True)
    return replace(trial, has_passed=trial.was_removed)


def end_trial_on_problem(trial: FailoverTrial, problems: Mapping[tuple[str, str], str]) -> FailoverTrial:
    """End a trial whose name and type has a problem."""
    problem = problems.get((trial.name, dns_record_type(trial.address)), "")
    return trial if trial.has_ended else replace(trial, problem=problem)
