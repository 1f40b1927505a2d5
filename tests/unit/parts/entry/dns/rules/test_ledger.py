"""What the duty `dns` remembers."""

from dataclasses import replace

from flightmode.model.web.entry import AddressProbe, DnsDutyState, DnsRecordSet, DnsRemoval, EntryMachine, EntrySite
from flightmode.parts.entry.dns.rules.ledger import (
    drop_settled_removals,
    expire_ejections,
    record_pending_step,
    required_healthy_s,
    store_provider_records,
)
from flightmode.parts.entry.dns.rules.next_change import DnsStep
from flightmode.parts.entry.state.rules.address_health import AddressHealth

A, B, OLD, NAME = "192.0.2.1", "192.0.2.2", "198.51.100.9", "shop.example"
SITE = EntrySite((NAME,), (EntryMachine("ams", "ams", (A,)), EntryMachine("fra", "fra", (B,))))
EJECT = DnsStep(A, False, "it failed", ejects=True)


def healthy_for(for_s: float) -> dict[str, AddressHealth]:
    return {A: AddressHealth(A, "ams", tuple((node, AddressProbe(A, True, for_s)) for node in ("fra", "wit")))}


def test_each_failure_within_an_hour_doubles_the_calm_time() -> None:
    ledger, waits = DnsDutyState(), []
    for wall_s in (0, 100, 200, 300, 400, 500, 9000):
        for name in (NAME, f"www.{NAME}"):
            ledger = record_pending_step(ledger, name, EJECT, "1", wall_s)
        waits.append(wait_s := required_healthy_s(ledger.ejections[0]))
        assert expire_ejections(ledger, healthy_for(wait_s - 1), wall_s).ejections[0].is_out
        ledger = expire_ejections(ledger, healthy_for(wait_s), wall_s)
    assert waits == [60, 120, 240, 480, 960, 960, 60]


def test_a_drain_is_no_failure() -> None:
    assert record_pending_step(DnsDutyState(), NAME, DnsStep(A, False, "drained"), "1", 0).ejections == ()


def test_a_change_is_recorded_by_its_effect_and_only_own_addresses_are_owned() -> None:
    ledger = store_provider_records(DnsDutyState(), SITE, DnsRecordSet(NAME, "A", (A, B, OLD)), {})
    assert (ledger.owned, ledger.changes) == ((A, B), ())
    ledger = record_pending_step(ledger, NAME, EJECT, "1", 0)
    ledger = store_provider_records(ledger, SITE, DnsRecordSet(NAME, "A", (B,)), {})
    assert [(c.machine, c.is_added, c.why) for c in ledger.changes] == [("ams", False, "it failed")]
    assert ledger.owned == (B,)


def test_a_removal_is_settled_by_its_own_answer_or_by_time() -> None:
    ledger = DnsDutyState(removals=(DnsRemoval("lost", NAME, A), DnsRemoval("answered", NAME, A)))

    def left(found: DnsRecordSet, *expired: str) -> list[str]:
        return [each.id for each in drop_settled_removals(ledger, found, expired, "answered").removals]

    assert left(DnsRecordSet(NAME, "A", (B,))) == ["lost"]
    assert left(DnsRecordSet(NAME, "A", (A, B))) == ["lost", "answered"]
    assert left(DnsRecordSet(NAME, "A", (B,)), "lost") == []
    assert left(DnsRecordSet(NAME, "AAAA"), "lost") == ["lost", "answered"]


def test_a_long_ttl_counts_until_the_caches_have_forgotten_it() -> None:
    def until_wall_s(before: DnsRecordSet) -> float:
        ledger = DnsDutyState(wall_s=100.0, records=(before,))
        for _ in range(2):
            ledger = store_provider_records(ledger, replace(SITE, ttl_s=60), DnsRecordSet(NAME, "A", (A,), 60), {})
        return ledger.cached_until_wall_s

    assert until_wall_s(DnsRecordSet(NAME, "A", (A,), 3600)) == 3700
    assert until_wall_s(DnsRecordSet(NAME, "A", (OLD,), 3600)) == 0
    assert until_wall_s(DnsRecordSet(NAME, "A", (A, B), 60)) == 0
