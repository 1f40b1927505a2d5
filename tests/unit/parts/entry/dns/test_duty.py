"""The duty `dns` with providers that misbehave.  The simulator has the faults of the network."""

from dataclasses import dataclass, field
from typing import Any

import pytest

from flightmode.errors import DnsRefused, DutyLost
from flightmode.model.web.entry import AddressProbe, DnsDutyState, DnsRecordSet, EntryMachine, EntryProbes, EntrySite
from flightmode.parts.entry.dns.duty import DnsWriter
from flightmode.parts.entry.state.records import EntryRecords
from flightmode.parts.entry.state.snapshot import EntryStateCache
from flightmode.steward.loop import StewardClocks
from simulator.memory.store import MemoryCluster, MemoryStore

A, B, NAME, WWW = "192.0.2.1", "192.0.2.2", "shop.example", "www.shop.example"
MACHINES = (EntryMachine("ams", "ams", (A,)), EntryMachine("fra", "fra", (B,)))
CONTEXT: Any = None


@dataclass
class Scene:
    """A writer, its provider and its clock."""

    zone: dict[str, set[str]] = field(default_factory=lambda: {NAME: {A, B}, WWW: {A, B}})
    refuses: tuple[str, ...] = ()
    ignores: bool = False
    ttl_s: int = 60
    now_s: float = 1000.0
    reads: int = 0
    writes: int = 0

    def __post_init__(self) -> None:
        self.records = EntryRecords(MemoryStore(MemoryCluster()), "main")
        clocks = StewardClocks(lambda: self.now_s, lambda: self.now_s)
        self.shared = EntryStateCache(self.records, clocks)
        self.writer = DnsWriter("wit", EntrySite((NAME, WWW), MACHINES, ttl_s=60), self, self.shared, clocks)

    async def read_records(self, name: str, kind: str) -> DnsRecordSet:
        self.reads += 1
        values = tuple(sorted(self.zone[name])) if kind == "A" else ()
        return DnsRecordSet(name, kind, values, self.ttl_s if values else None)

    async def add_record(self, before: DnsRecordSet, value: str, ttl_s: int) -> None:
        self._write(before).add(value)

    async def remove_record(self, before: DnsRecordSet, value: str) -> None:
        self._write(before).discard(value)

    def _write(self, before: DnsRecordSet) -> set[str]:
        self.writes += 1
        if before.name in self.refuses:
            raise DnsRefused("the token may only read")
        return set() if self.ignores else self.zone[before.name]

    async def rounds(self, count: int, *down: str) -> DnsDutyState:
        for _ in range(count):
            self.now_s += 5.0
            looks = tuple(AddressProbe(each, each not in down, 100.0) for each in (A, B))
            for node in ("fra", "wit"):
                await self.records.write_node_record(EntryProbes(node, self.now_s, looks))
            await self.writer.work(CONTEXT)
        return (await self.records.read()).dns.value


async def test_a_refused_name_is_a_lasting_problem_and_does_not_hold_up_the_others() -> None:
    scene = Scene(refuses=(NAME,))
    ledger = await scene.rounds(60, A)
    assert scene.zone == {NAME: {A, B}, WWW: {B}}
    assert (ledger.problem, ledger.problem_wall_s) == (f"{NAME}: the token may only read", 1005.0)
    assert scene.writes < 20
    scene.refuses = ()
    ledger = await scene.rounds(7, A)
    assert (scene.zone[NAME], ledger.problem, ledger.problem_wall_s) == ({B}, "", 0.0)


async def test_a_change_counts_only_when_it_was_read_back() -> None:
    ledger = await Scene(ignores=True).rounds(3, A)
    assert "ignores it" in ledger.problem
    assert ledger.changes == ()


async def test_a_ttl_that_the_provider_rounds_up_is_written_once() -> None:
    scene = Scene(ttl_s=120)
    await scene.rounds(30)
    assert scene.writes == 2


@pytest.mark.slow
async def test_an_idle_writer_reads_rarely_shows_life_and_repairs_a_manual_change() -> None:
    scene = Scene()
    await scene.rounds(35)
    scene.reads = 0
    scene.zone[NAME].clear()
    ledger = await scene.rounds(60)
    assert scene.reads == 0
    assert scene.now_s - ledger.wall_s < 60
    await scene.rounds(65)
    assert scene.zone[NAME] == {A, B}


async def test_a_removal_rests_on_a_new_read_of_the_provider() -> None:
    scene = Scene()
    await scene.rounds(20)
    scene.zone[NAME], scene.refuses = {A}, (NAME,)
    ledger = await scene.rounds(1, A)
    assert [each for each in ledger.removals if each.name == NAME] == []


async def test_nothing_is_sent_after_another_node_has_written_the_ledger() -> None:
    scene = Scene()
    await scene.rounds(1)
    looks = (AddressProbe(A, False, 100.0), AddressProbe(B, True, 100.0))
    for node in ("fra", "wit"):
        await scene.records.write_node_record(EntryProbes(node, scene.now_s, looks))
    seen = await scene.shared.read(0.0)
    await scene.records.compare_and_swap(seen.state.dns, DnsDutyState(node="fra"))
    with pytest.raises(DutyLost):
        await scene.writer.work(CONTEXT)
    assert scene.writes == 0


async def test_a_name_of_another_server_is_taken_over_soon_after_the_user_has_changed_it() -> None:
    scene = Scene(zone={NAME: {"198.51.100.9"}, WWW: {A}})
    await scene.rounds(20)
    assert scene.zone == {NAME: {"198.51.100.9"}, WWW: {A, B}}
    scene.zone[NAME] = {A}
    await scene.rounds(4)
    assert scene.zone[NAME] == {A, B}
