"""The setup that `test_trial.py` shares with other tests."""

from typing import Any, cast

from chaos.knot import ZONE
from flightmode.errors import DnsError
from flightmode.model.web.entry import DnsProviderTrial, DnsRecordSet, EntryRequests
from flightmode.parts.entry.dns.port import NameServer
from flightmode.parts.entry.dns.trial_duty import DnsTrial
from flightmode.parts.entry.state.records import EntryRecords
from flightmode.parts.entry.state.snapshot import EntryStateCache
from flightmode.steward.loop import StewardClocks
from simulator.memory.store import MemoryCluster, MemoryStore

SHOP = f"shop.{ZONE}"


class World:
    """A provider with one name server, in a time that only passes during pauses."""

    def __init__(self) -> None:
        self.now_s, self.writes = 0.0, 0
        self.texts: dict[str, tuple[str, ...]] = {}
        self.publishes_s = {ZONE: 0.0}
        self.failures: dict[str, list[DnsError]] = {"add": [], "remove": []}
        self.records = EntryRecords(MemoryStore(MemoryCluster()), "shop")

    async def sleep(self, seconds: float) -> None:
        self.now_s += seconds

    async def read_records(self, name: str, kind: str) -> DnsRecordSet:
        return DnsRecordSet(name, kind, self.texts.get(name, ()), 60)

    async def add_record(self, before: DnsRecordSet, value: str, ttl_s: int) -> None:
        self.writes += 1
        self._change("add", before.name, (*before.values, value))

    async def remove_record(self, before: DnsRecordSet, value: str) -> None:
        self._change("remove", before.name, tuple(set(before.values) - {value}))

    def _change(self, verb: str, name: str, values: tuple[str, ...]) -> None:
        if self.failures[verb]:
            raise self.failures[verb].pop(0)
        self.texts[name] = values

    def duty(self, zones: dict[str, str] | None = None) -> DnsTrial:
        clocks = StewardClocks(lambda: self.now_s, lambda: 1000.0)
        shared, servers = EntryStateCache(self.records, clocks), Servers(self)
        zones = zones or {SHOP: ZONE}
        return DnsTrial("ams", zones, 60, self, lambda: servers, shared, clocks, self.sleep)

    async def run(self, duty: DnsTrial, id: str = "1") -> DnsProviderTrial:
        await self.records.compare_and_swap((await self.records.read()).wishes, EntryRequests(trial=id))
        await duty.work(cast(Any, None))
        (trial,) = (await self.records.read()).trials
        return trial


class Servers:
    def __init__(self, world: World) -> None:
        self._world = world

    async def find_for_zone(self, zone: str) -> tuple[NameServer, ...]:
        return (NameServer("ns1", (zone,)),)

    async def query_records(self, server: NameServer, name: str, kind: str) -> DnsRecordSet:
        if kind != "TXT":
            return DnsRecordSet(name, kind, (), 300 if kind == "AAAA" else None)
        if self._world.now_s < self._world.publishes_s[server.addresses[0]]:
            return DnsRecordSet(name, kind, ("of an earlier trial",), 60)
        return await self._world.read_records(name, kind)
