"""Decides the next change to the DNS records of one name and type.

A step adds or removes one address, and additions come first.  A removal needs another published
address that works, and that no earlier removal may still hit.  So a name keeps an address even if
two stewards write at once, at a provider without compare-and-swap.  An IPv4 address also stands
in for an IPv6 address, but not the other way round: many customers have no IPv6.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from flightmode.model.web.entry import DnsDutyState, DnsRecordSet, EntryRequests, EntrySite, dns_record_type
from flightmode.parts.entry.state.rules.address_health import AddressHealth

_STEADY_S: Final = 2.0
"""A streak of this length has two probes."""


@dataclass(frozen=True, slots=True)
class DnsStep:
    """One change."""

    address: str
    adds: bool
    why: str
    ejects: bool = False
    """Whether it removes the address for a failure, so that its return must wait."""
    trial: str = ""
    """The request of `preflight` for which it removes a healthy address."""


@dataclass(frozen=True, slots=True)
class DnsSituation:
    """The input of the rule."""

    site: EntrySite
    health: Mapping[str, AddressHealth]
    ledger: DnsDutyState
    wishes: EntryRequests

    def is_withdrawn(self, health: AddressHealth) -> bool:
        return health.machine in self.wishes.withdrawn_machines


def choose_next_step(situation: DnsSituation, records: DnsRecordSet) -> DnsStep | None:
    """Return the most urgent change, or None if the records should stay as they are."""
    if is_pointed_elsewhere(situation.site, situation.ledger, records):
        return None
    own = [health for health in situation.health.values() if dns_record_type(health.address) == records.kind]
    published = [health for health in own if health.address in records.values]
    absent = [health for health in own if health.address not in records.values]
    doubted = {removal.address for removal in situation.ledger.removals if removal.name == records.name}
    ipv4 = _published_ipv4_health(situation, records.name) if records.kind == "AAAA" else []
    spares = [health for health in (*published, *ipv4) if health.works and health.address not in doubted]
    steps = (
        *_plan_healthy_additions(situation, absent),
        *_plan_emergency_additions(situation, records, [*published, *ipv4], absent),
        *_plan_dead_removals(situation, published, spares),
        *_plan_drain_removals(situation, records, spares),
    )
    return next(iter(steps), None)


def is_pointed_elsewhere(site: EntrySite, ledger: DnsDutyState, records: DnsRecordSet) -> bool:
    """Whether the name must be left to other servers, until the user points it at an entry.

    They may be production's, and this cluster a copy.
    """
    others = (other for other in ledger.records if other.name == records.name and other.kind != records.kind)
    values = {value for record_set in (records, *others) for value in record_set.values}
    return bool(values) and values.isdisjoint((*site.machine_by_address, *ledger.owned))


def _published_ipv4_health(situation: DnsSituation, name: str) -> list[AddressHealth]:
    sets = (records for records in situation.ledger.records if (records.name, records.kind) == (name, "A"))
    return [situation.health[value] for records in sets for value in records.values if value in situation.health]


def _plan_healthy_additions(situation: DnsSituation, absent: list[AddressHealth]) -> Iterator[DnsStep]:
    waiting = {ejection.address for ejection in situation.ledger.ejections if ejection.is_out}
    for health in absent:
        if health.is_stably_healthy(0.0) and health.address not in waiting and not situation.is_withdrawn(health):
            yield DnsStep(health.address, True, f"{_join_names(health.nodes_seeing_success())} see it healthy")


def _plan_emergency_additions(
    situation: DnsSituation, records: DnsRecordSet, published: list[AddressHealth], absent: list[AddressHealth]
) -> Iterator[DnsStep]:
    """Add any address that works, without the wait after an ejection, if the published ones are all down."""
    if not all(health.is_down(situation.site.after_s) for health in published):
        return
    if records.values and not published:
        # The name still points to the user's old server, which no probe judges.
        return
    for health in sorted(absent, key=situation.is_withdrawn):
        if health.works and all(_is_spare_healthier(situation, health, down) for down in published):
            yield DnsStep(health.address, True, "no published address works, and this one does")


def _plan_dead_removals(
    situation: DnsSituation, published: list[AddressHealth], spares: list[AddressHealth]
) -> Iterator[DnsStep]:
    after_s = situation.site.after_s
    for health in published:
        if health.is_down(after_s) and any(_is_spare_healthier(situation, spare, health) for spare in spares):
            nodes = _join_names(health.nodes_seeing_failure(after_s))
            why = f"{nodes} saw it fail for {after_s:g} s: {health.failure_description}"
            yield DnsStep(health.address, False, why, ejects=True)


def _is_spare_healthier(situation: DnsSituation, spare: AddressHealth, down: AddressHealth) -> bool:
    """Whether a node that sees one address down has steadily seen the other one healthy.

    After a failure of the application everywhere, the entries recover some seconds apart.  So an
    entry that still answers gets the whole `after_s` to follow the other.
    """
    after_s = situation.site.after_s
    is_reached = any(look.is_reached for _, look in down.looks if not look.is_healthy)
    steady = spare.nodes_seeing_success(after_s if is_reached else _STEADY_S)
    return not set(steady).isdisjoint(down.nodes_seeing_failure(after_s))


def _plan_drain_removals(
    situation: DnsSituation, records: DnsRecordSet, spares: list[AddressHealth]
) -> Iterator[DnsStep]:
    if not any(spare.is_stably_healthy(0.0) and not situation.is_withdrawn(spare) for spare in spares):
        return
    for address in records.values:
        if address in situation.health:
            if situation.is_withdrawn(situation.health[address]):
                yield DnsStep(address, False, "its machine is drained")
        elif address in situation.ledger.owned:
            yield DnsStep(address, False, "flightmode.toml no longer lists it")


def plan_ttl_reduction(situation: DnsSituation, records: DnsRecordSet) -> DnsStep | None:
    """Return a step that shortens a TTL above the configured one, by adding an address again."""
    if situation.site.ttl_s is None or records.ttl_s is None or records.ttl_s <= situation.site.ttl_s:
        return None
    for address in records.values:
        health = situation.health.get(address)
        if health is not None and health.is_stably_healthy(0.0) and not situation.is_withdrawn(health):
            return DnsStep(address, True, f"its TTL was {records.ttl_s} s")
    return None


def _join_names(nodes: tuple[str, ...]) -> str:
    *first, last = nodes
    return f"{', '.join(first)} and {last}" if first else last
