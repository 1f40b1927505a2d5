"""What the duty `dns` remembers."""

from dataclasses import replace

from flightmode.model.entry import DnsLedger, EntryMachine, Look, RecordSet, Removal, Site
from flightmode.parts.entry.rules.health import Health
from flightmode.parts.entry.rules.ledger import announced, calm_s, calmed, settled, with_records
from flightmode.parts.entry.rules.records import Step

A, B, OLD, NAME = "192.0.2.1", "192.0.2.2", "198.51.100.9", "shop.example"
SITE = Site((NAME,), (EntryMachine("ams", "ams", (A,)), EntryMachine("fra", "fra", (B,))))
EJECT = Step(A, False, "it failed", ejects=True)


def healthy_for(for_s: float) -> dict[str, Health]:
    return {A: Health(A, "ams", tuple((node, Look(A, True, for_s)) for node in ("fra", "wit")))}


def test_each_failure_within_an_hour_doubles_the_calm_time() -> None:
    ledger, waits = DnsLedger(), []
    for wall_s in (0, 100, 200, 300, 400, 500, 9000):
        for name in (NAME, f"www.{NAME}"):
            ledger = announced(ledger, name, EJECT, "1", wall_s)
        waits.append(wait_s := calm_s(ledger.ejections[0]))
        assert calmed(ledger, healthy_for(wait_s - 1), wall_s).ejections[0].is_out
        ledger = calmed(ledger, healthy_for(wait_s), wall_s)
    assert waits == [60, 120, 240, 480, 960, 960, 60]


def test_a_drain_is_no_failure() -> None:
    assert announced(DnsLedger(), NAME, Step(A, False, "drained"), "1", 0).ejections == ()


def test_a_change_is_recorded_by_its_effect_and_only_own_addresses_are_owned() -> None:
    ledger = with_records(DnsLedger(), SITE, RecordSet(NAME, "A", (A, B, OLD)), {})
    assert (ledger.owned, ledger.changes) == ((A, B), ())
    ledger = announced(ledger, NAME, EJECT, "1", 0)
    ledger = with_records(ledger, SITE, RecordSet(NAME, "A", (B,)), {})
    assert [(c.machine, c.is_added, c.why) for c in ledger.changes] == [("ams", False, "it failed")]
    assert ledger.owned == (B,)


def test_a_removal_is_settled_by_its_own_answer_or_by_time() -> None:
    ledger = DnsLedger(removals=(Removal("lost", NAME, A), Removal("answered", NAME, A)))

    def left(found: RecordSet, *expired: str) -> list[str]:
        return [each.id for each in settled(ledger, found, expired, "answered").removals]

    assert left(RecordSet(NAME, "A", (B,))) == ["lost"]
    assert left(RecordSet(NAME, "A", (A, B))) == ["lost", "answered"]
    assert left(RecordSet(NAME, "A", (B,)), "lost") == []
    assert left(RecordSet(NAME, "AAAA"), "lost") == ["lost", "answered"]


def test_a_long_ttl_counts_until_the_caches_have_forgotten_it() -> None:
    def until_wall_s(before: RecordSet) -> float:
        ledger = DnsLedger(wall_s=100.0, records=(before,))
        for _ in range(2):
            ledger = with_records(
                ledger, replace(SITE, ttl_s=60), RecordSet(NAME, "A", (A,), 60), {}
            )
        return ledger.cached_until_wall_s

    assert until_wall_s(RecordSet(NAME, "A", (A,), 3600)) == 3700
    assert until_wall_s(RecordSet(NAME, "A", (OLD,), 3600)) == 0
    assert until_wall_s(RecordSet(NAME, "A", (A, B), 60)) == 0
