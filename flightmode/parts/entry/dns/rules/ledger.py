"""Keeps the ledger of the duty `dns`: what was read, what was changed, and who must wait."""

from collections.abc import Container, Mapping
from dataclasses import replace
from typing import Final

from flightmode.model.web.entry import (
    AddressEjection,
    DnsChange,
    DnsDutyState,
    DnsRecordSet,
    DnsRemoval,
    EntrySite,
    FailoverTrial,
    dns_record_type,
)
from flightmode.parts.entry.dns.rules.failover_trial import record_trial, record_trial_progress
from flightmode.parts.entry.dns.rules.next_change import DnsStep
from flightmode.parts.entry.state.rules.address_health import AddressHealth

CALM_S: Final = 60.0
MOST_CALM_S: Final = 960.0
_FLAP_WINDOW_S: Final = 3600.0
_MOST_CHANGES: Final = 50


def required_healthy_s(ejection: AddressEjection) -> float:
    """Return how long the address must be healthy.  Each recent ejection doubles that time."""
    return min(CALM_S * 2.0 ** max(len(ejection.times_wall_s) - 1, 0), MOST_CALM_S)


def expire_ejections(ledger: DnsDutyState, health: Mapping[str, AddressHealth], wall_s: float) -> DnsDutyState:
    """End the wait of each address that has been healthy for long enough, and forget old ejections."""
    kept = []
    for ejection in ledger.ejections:
        if ejection.address in health:
            is_out = ejection.is_out and not health[ejection.address].is_stably_healthy(required_healthy_s(ejection))
            if is_out or _recent_ejection_times(ejection, wall_s):
                kept.append(replace(ejection, is_out=is_out))
    return replace(ledger, ejections=tuple(kept))


def record_pending_step(ledger: DnsDutyState, name: str, step: DnsStep, removal_id: str, wall_s: float) -> DnsDutyState:
    """Record a step before it is sent, so that the next writer knows of it."""
    if step.adds:
        return replace(ledger, owned=tuple(sorted({*ledger.owned, step.address})))
    if step.trial:
        ledger = record_trial(ledger, FailoverTrial(step.trial, name, step.address))
    removals = (*ledger.removals, DnsRemoval(removal_id, name, step.address, step.why))
    others = tuple(earlier for earlier in ledger.ejections if earlier.address != step.address)
    own = next(iter(set(ledger.ejections) - set(others)), AddressEjection(step.address, is_out=False))
    if not step.ejects or own.is_out:
        return replace(ledger, removals=removals)
    ejection = AddressEjection(step.address, (*_recent_ejection_times(own, wall_s), wall_s))
    return replace(ledger, removals=removals, ejections=(*others, ejection))


def _recent_ejection_times(ejection: AddressEjection, wall_s: float) -> tuple[float, ...]:
    return tuple(time_wall_s for time_wall_s in ejection.times_wall_s if abs(wall_s - time_wall_s) < _FLAP_WINDOW_S)


def store_provider_records(
    ledger: DnsDutyState, site: EntrySite, latest: DnsRecordSet, added: Mapping[str, str]
) -> DnsDutyState:
    """Store what the provider has, and record how the entries' addresses have changed.

    The changes come from the difference, so one whose answer was lost is recorded too.  `added` has
    the reason for each address that this writer has added.  The ledger has the writer and the time.
    """
    before = last_read_records(ledger, latest.name, latest.kind)
    others = tuple(stored for stored in ledger.records if stored != before and stored.name in site.domains)
    records = tuple(sorted((*others, latest), key=lambda stored: (stored.name, stored.kind)))
    ours = {*ledger.owned, *site.machine_by_address}
    reasons = {removal.address: removal.why for removal in ledger.removals if removal.name == latest.name}
    changes = (
        DnsChange(
            ledger.wall_s,
            ledger.node,
            latest.name,
            address,
            site.machine_by_address.get(address, ""),
            is_added := address in latest.values,
            (added if is_added else reasons).get(address, "it was found so at the provider"),
        )
        for address in sorted(ours & (set((before or latest).values) ^ set(latest.values)))
    )
    ttl_s = (before.ttl_s or 0) if before and ours & set(before.values) else 0
    is_shortened = ttl_s > max(site.ttl_s or 0, latest.ttl_s or 0)
    cached_until_wall_s = ledger.wall_s + ttl_s if is_shortened else 0.0
    return replace(
        ledger,
        records=records,
        owned=tuple(sorted(ours & {value for stored in records for value in stored.values})),
        removals=tuple(removal for removal in ledger.removals if removal.name in site.domains),
        changes=(*ledger.changes, *changes)[-_MOST_CHANGES:],
        trials=tuple(record_trial_progress(trial, latest) for trial in ledger.trials),
        cached_until_wall_s=max(ledger.cached_until_wall_s, cached_until_wall_s),
    )


def drop_settled_removals(
    ledger: DnsDutyState, latest: DnsRecordSet, expired_ids: Container[str], confirmed_id: str
) -> DnsDutyState:
    """Drop the removals that can no longer hit these records.

    `expired_ids` were too old for that before the records were read.  The provider has confirmed `confirmed_id`.
    """

    def is_settled(removal: DnsRemoval) -> bool:
        if (removal.name, dns_record_type(removal.address)) != (latest.name, latest.kind):
            return False
        return removal.id in expired_ids or (removal.id == confirmed_id and removal.address not in latest.values)

    return replace(ledger, removals=tuple(removal for removal in ledger.removals if not is_settled(removal)))


def last_read_records(ledger: DnsDutyState, name: str, kind: str) -> DnsRecordSet | None:
    """Return what was last read for that name and type."""
    return next((records for records in ledger.records if (records.name, records.kind) == (name, kind)), None)
