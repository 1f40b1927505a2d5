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

    def is_withdrawn(self, each: AddressHealth) -> bool:
        return each.machine in self.wishes.withdrawn_machines


def choose_next_step(now: DnsSituation, records: DnsRecordSet) -> DnsStep | None:
    """Return the most urgent change, or None if the records should stay as they are."""
    if is_pointed_elsewhere(now.site, now.ledger, records):
        return None
    own = [each for each in now.health.values() if dns_record_type(each.address) == records.kind]
    published = [each for each in own if each.address in records.values]
    absent = [each for each in own if each.address not in records.values]
    doubted = {each.address for each in now.ledger.removals if each.name == records.name}
    ipv4 = _published_ipv4_health(now, records.name) if records.kind == "AAAA" else []
    spares = [each for each in (*published, *ipv4) if each.works and each.address not in doubted]
    steps = (
        *_plan_healthy_additions(now, absent),
        *_plan_emergency_additions(now, records, [*published, *ipv4], absent),
        *_plan_dead_removals(now, published, spares),
        *_plan_drain_removals(now, records, spares),
    )
    return next(iter(steps), None)


def is_pointed_elsewhere(site: EntrySite, ledger: DnsDutyState, records: DnsRecordSet) -> bool:
    """Whether the name must be left to other servers, until the user points it at an entry.

    They may be production's, and this cluster a copy.
    """
    others = (e for e in ledger.records if e.name == records.name and e.kind != records.kind)
    values = {value for each in (records, *others) for value in each.values}
    return bool(values) and values.isdisjoint((*site.machine_by_address, *ledger.owned))


def _published_ipv4_health(now: DnsSituation, name: str) -> list[AddressHealth]:
    sets = (each for each in now.ledger.records if (each.name, each.kind) == (name, "A"))
    return [now.health[value] for each in sets for value in each.values if value in now.health]


def _plan_healthy_additions(now: DnsSituation, absent: list[AddressHealth]) -> Iterator[DnsStep]:
    waiting = {each.address for each in now.ledger.ejections if each.is_out}
    for each in absent:
        if each.is_stably_healthy(0.0) and each.address not in waiting and not now.is_withdrawn(each):
            yield DnsStep(each.address, True, f"{_join_names(each.nodes_seeing_success())} see it healthy")


def _plan_emergency_additions(
    now: DnsSituation, records: DnsRecordSet, published: list[AddressHealth], absent: list[AddressHealth]
) -> Iterator[DnsStep]:
    """Add any address that works, without the calm minute, if the published ones are all down."""
    if not all(each.is_down(now.site.after_s) for each in published):
        return
    if records.values and not published:
        # The name still points to the user's old server, which no probe judges.
        return
    for each in sorted(absent, key=now.is_withdrawn):
        if each.works and all(_is_spare_healthier(now, each, down) for down in published):
            yield DnsStep(each.address, True, "no published address works, and this one does")


def _plan_dead_removals(
    now: DnsSituation, published: list[AddressHealth], spares: list[AddressHealth]
) -> Iterator[DnsStep]:
    after_s = now.site.after_s
    for each in published:
        if each.is_down(after_s) and any(_is_spare_healthier(now, spare, each) for spare in spares):
            nodes = _join_names(each.nodes_seeing_failure(after_s))
            why = f"{nodes} saw it fail for {after_s:g} s: {each.failure_description}"
            yield DnsStep(each.address, False, why, ejects=True)


def _is_spare_healthier(now: DnsSituation, spare: AddressHealth, down: AddressHealth) -> bool:
    """Whether a node that sees one address down has steadily seen the other one healthy.

    After a failure of the application everywhere, the entries recover some seconds apart.  So an
    entry that still answers gets the whole `after_s` to follow the other.
    """
    after_s = now.site.after_s
    is_reached = any(look.is_reached for _, look in down.looks if not look.is_healthy)
    steady = spare.nodes_seeing_success(after_s if is_reached else _STEADY_S)
    return not set(steady).isdisjoint(down.nodes_seeing_failure(after_s))


def _plan_drain_removals(now: DnsSituation, records: DnsRecordSet, spares: list[AddressHealth]) -> Iterator[DnsStep]:
    if not any(each.is_stably_healthy(0.0) and not now.is_withdrawn(each) for each in spares):
        return
    for address in records.values:
        if address in now.health:
            if now.is_withdrawn(now.health[address]):
                yield DnsStep(address, False, "its machine is drained")
        elif address in now.ledger.owned:
            yield DnsStep(address, False, "flightmode.toml no longer lists it")


def plan_ttl_reduction(now: DnsSituation, records: DnsRecordSet) -> DnsStep | None:
    """Return a step that shortens a TTL above the configured one, by adding an address again."""
    if now.site.ttl_s is None or records.ttl_s is None or records.ttl_s <= now.site.ttl_s:
        return None
    for address in records.values:
        each = now.health.get(address)
        if each is not None and each.is_stably_healthy(0.0) and not now.is_withdrawn(each):
            return DnsStep(address, True, f"its TTL was {records.ttl_s} s")
    return None


def _join_names(nodes: tuple[str, ...]) -> str:
    *first, last = nodes
    return f"{', '.join(first)} and {last}" if first else last
