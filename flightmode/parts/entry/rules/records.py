"""Decides the next change to the DNS records of one name and type.

A step adds or removes one address, and additions come first.  A removal needs another published
address that works, and that no earlier removal may still hit.  So a name keeps an address even if
two stewards write at once, at a provider without compare-and-swap.  An IPv4 address also stands
in for an IPv6 address, but not the other way round: many customers have no IPv6.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from flightmode.model.entry import DnsLedger, RecordSet, Site, Wishes, kind_of
from flightmode.parts.entry.rules.health import Health

_STEADY_S: Final = 2.0
"""A streak of this length has two probes."""


@dataclass(frozen=True, slots=True)
class Step:
    """One change."""

    address: str
    adds: bool
    why: str
    ejects: bool = False
    """Whether it removes the address for a failure, so that its return must wait."""
    trial: str = ""
    """The request of `preflight` for which it removes a healthy address."""


@dataclass(frozen=True, slots=True)
class Situation:
    """The input of the rule."""

    site: Site
    health: Mapping[str, Health]
    ledger: DnsLedger
    wishes: Wishes

    def is_withdrawn(self, each: Health) -> bool:
        return each.machine in self.wishes.withdrawn


def next_step(now: Situation, records: RecordSet) -> Step | None:
    """Return the most urgent change, or None if the records should stay as they are."""
    if is_taken(now.site, now.ledger, records):
        return None
    own = [each for each in now.health.values() if kind_of(each.address) == records.kind]
    published = [each for each in own if each.address in records.values]
    absent = [each for each in own if each.address not in records.values]
    doubted = {each.address for each in now.ledger.removals if each.name == records.name}
    ipv4 = _ipv4_of(now, records.name) if records.kind == "AAAA" else []
    spares = [each for each in (*published, *ipv4) if each.works and each.address not in doubted]
    steps = (
        *_returns(now, absent),
        *_rescues(now, records, [*published, *ipv4], absent),
        *_ejections(now, published, spares),
        *_withdrawals(now, records, spares),
    )
    return next(iter(steps), None)


def is_taken(site: Site, ledger: DnsLedger, records: RecordSet) -> bool:
    """Whether the name must be left to other servers, until the user points it at an entry.

    They may be production's, and this cluster a copy.  And no certificate can be ordered while they
    are in DNS, so the customers who came to an entry would get a warning of their browser.
    """
    others = (e for e in ledger.records if e.name == records.name and e.kind != records.kind)
    values = {value for each in (records, *others) for value in each.values}
    is_foreign = bool(values) and values.isdisjoint((*site.addresses, *ledger.owned))
    return is_foreign and not site.has_own_certificate


def _ipv4_of(now: Situation, name: str) -> list[Health]:
    sets = (each for each in now.ledger.records if (each.name, each.kind) == (name, "A"))
    return [now.health[value] for each in sets for value in each.values if value in now.health]


def _returns(now: Situation, absent: list[Health]) -> Iterator[Step]:
    waiting = {each.address for each in now.ledger.ejections if each.is_out}
    for each in absent:
        if each.is_calm(0.0) and each.address not in waiting and not now.is_withdrawn(each):
            yield Step(each.address, True, f"{_names(each.passing())} see it healthy")


def _rescues(
    now: Situation, records: RecordSet, published: list[Health], absent: list[Health]
) -> Iterator[Step]:
    """Add any address that works, without the calm minute, if the published ones are all down."""
    if not all(each.is_down(now.site.after_s) for each in published):
        return
    if records.values and not published:
        # The name still points to the user's old server, which no probe judges.
        return
    for each in sorted(absent, key=now.is_withdrawn):
        if each.works and all(_is_better(now, each, down) for down in published):
            yield Step(each.address, True, "no published address works, and this one does")


def _ejections(now: Situation, published: list[Health], spares: list[Health]) -> Iterator[Step]:
    after_s = now.site.after_s
    for each in published:
        if each.is_down(after_s) and any(_is_better(now, spare, each) for spare in spares):
            why = f"{_names(each.failing(after_s))} saw it fail for {after_s:g} s: {each.evidence}"
            yield Step(each.address, False, why, ejects=True)


def _is_better(now: Situation, spare: Health, down: Health) -> bool:
    """Whether a node that sees one address down has steadily seen the other one healthy.

    After a failure of the application everywhere, the entries recover some seconds apart.  So an
    entry that still answers gets the whole `after_s` to follow the other.
    """
    after_s = now.site.after_s
    is_reached = any(look.is_reached for _, look in down.looks if not look.is_healthy)
    steady = spare.passing(after_s if is_reached else _STEADY_S)
    return not set(steady).isdisjoint(down.failing(after_s))


def _withdrawals(now: Situation, records: RecordSet, spares: list[Health]) -> Iterator[Step]:
    if not any(each.is_calm(0.0) and not now.is_withdrawn(each) for each in spares):
        return
    for address in records.values:
        if address in now.health:
            if now.is_withdrawn(now.health[address]):
                yield Step(address, False, "its machine is drained")
        elif address in now.ledger.owned:
            yield Step(address, False, "flightmode.toml no longer lists it")


def ttl_step(now: Situation, records: RecordSet) -> Step | None:
    """Return a step that shortens a TTL above the configured one, by adding an address again."""
    if now.site.ttl_s is None or records.ttl_s is None or records.ttl_s <= now.site.ttl_s:
        return None
    for address in records.values:
        each = now.health.get(address)
        if each is not None and each.is_calm(0.0) and not now.is_withdrawn(each):
            return Step(address, True, f"its TTL was {records.ttl_s} s")
    return None


def _names(nodes: tuple[str, ...]) -> str:
    *first, last = nodes
    return f"{', '.join(first)} and {last}" if first else last
