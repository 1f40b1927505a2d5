"""The duties that change DNS, against imitations that are as slow as their providers.  The time is simulated."""

import asyncio
import selectors
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from chaos.knot import ZONE
from flightmode.config.entry import Dns
from flightmode.errors import DnsError
from flightmode.model.web.entry import (
    AddressProbe,
    ChallengeRecord,
    DnsRecordSet,
    EntryMachine,
    EntryProbes,
    EntryRequests,
    EntrySite,
)
from flightmode.parts.entry.certificates.dns_challenge import DnsChallenge
from flightmode.parts.entry.checks import preflight_facts
from flightmode.parts.entry.dns.duty import DOUBT_S, DnsWriter
from flightmode.parts.entry.dns.port import CHANGE_DEADLINE_S, NameServer
from flightmode.parts.entry.dns.providers.build import ReloadingDnsProvider
from flightmode.parts.entry.dns.providers.cloudflare import CloudflareApi
from flightmode.parts.entry.dns.providers.credentials import parse_options
from flightmode.parts.entry.dns.providers.lexicon_apis import LexiconApi
from flightmode.parts.entry.dns.providers.lexicon_child import APIS
from flightmode.parts.entry.dns.providers.linode import LinodeApi
from flightmode.parts.entry.dns.providers.safety_wrapper import CheckedDnsProvider, DnsProviderApi
from flightmode.parts.entry.dns.record_types import DnsRecord, RecordLocation
from flightmode.parts.entry.dns.trial_duty import DnsTrial
from flightmode.parts.entry.state.records import EntryRecords
from flightmode.parts.entry.state.snapshot import EntryStateCache
from flightmode.pki.private_files import write_private
from flightmode.steward.duty import Duty, DutyContext, DutyPlacement
from flightmode.steward.loop import TICK_S, Steward, StewardClocks
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.contract.dns_services import Row, running
from tests.unit.steward.duties_setup import World
from tests.wait import WAIT_S

SHOP = f"shop.{ZONE}"
AMS = "192.0.2.1"
FRA = "192.0.2.2"
MACHINES = (EntryMachine("ams", "ams", (AMS,)), EntryMachine("fra", "fra", (FRA,)))
SITE = EntrySite((SHOP,), MACHINES, ttl_s=60, publish_s=60)
LOOK_S = 1.0
CONTEXT: Any = None
OTHERS = ("cloudflare", "linode", "digitalocean", "route53", "vultr", "scaleway")
on_every_provider = pytest.mark.parametrize(
    "kind", ["hetzner", *(pytest.param(name, marks=pytest.mark.slow) for name in OTHERS)]
)


class SkippingSelector(selectors.DefaultSelector):
    """Skips a wait, unless a request is under way."""

    now_s = 0.0

    def select(self, timeout: float | None = None) -> Any:
        # The loop's own wake-up socket is always registered.
        if len(self.get_map()) > 1:
            return super().select(0 if timeout == 0 else WAIT_S)
        assert timeout is not None, "every task waits for ever"
        self.now_s += timeout
        return super().select(0)


class SimulatedLoop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        self._skipping = SkippingSelector()
        super().__init__(self._skipping)

    def time(self) -> float:
        return self._skipping.now_s


class DistantApi:
    """Each look at the records takes as long as the start of dns-lexicon and its requests."""

    def __init__(self, api: DnsProviderApi) -> None:
        self._api = api
        self.add_value = api.add_value
        self.remove_records = api.remove_records

    async def find_records(self, place: RecordLocation) -> Sequence[DnsRecord]:
        await asyncio.sleep(LOOK_S)
        return await self._api.find_records(place)


class Bed:
    """A provider, its name server, and etcd."""

    def __init__(self, service: Any, loop: SimulatedLoop) -> None:
        self.service = service
        self.loop = loop
        self.clocks = StewardClocks(loop.time, loop.time)
        self.etcd = MemoryCluster()
        self.records = EntryRecords(MemoryStore(self.etcd), "main")
        self.provider = CheckedDnsProvider(DistantApi(build_api(service)), (ZONE,))

    def cache(self) -> EntryStateCache:
        return EntryStateCache(self.records, self.clocks)

    def listed(self) -> set[tuple[str, str]]:
        return {(row.name, row.content) for row in self.service.listed()}

    async def find_ams_dead(self) -> None:
        looks = (AddressProbe(AMS, False, 100.0), AddressProbe(FRA, True, 100.0))
        for node in ("fra", "wit"):
            await self.records.write_node_record(EntryProbes(node, self.loop.time(), looks))

    async def find_for_zone(self, zone: str) -> tuple[NameServer, ...]:
        return (NameServer("ns1", ()),)

    async def query_records(self, server: NameServer, name: str, kind: str) -> DnsRecordSet:
        values = (row.content for row in self.service.published() if (row.name, row.kind) == (name, kind))
        return DnsRecordSet(name, kind, tuple(sorted(values)))


def build_api(service: Any) -> DnsProviderApi:
    if service.name == "cloudflare":
        return CloudflareApi(service.secret, service.url)
    if service.name == "linode":
        return LinodeApi(service.secret, service.url)
    options = parse_options(service.name, service.secret)
    return APIS.get(service.name, LexiconApi)(service.name, options, ZONE, service.url, 60)


@pytest.fixture
def bed(kind: str, tmp_path: Path) -> Iterator[Bed]:
    loop = SimulatedLoop()
    with running(kind, tmp_path) as service:
        service.rows = [Row("shop", "A", AMS), Row("shop", "A", FRA)]
        service.use_clock(loop.time)
        yield Bed(service, loop)
    loop.close()


@pytest.mark.slow
@on_every_provider
def test_preflight_passes_while_two_nodes_write_at_once(bed: Bed) -> None:
    before = bed.listed()

    async def run_trials() -> Any:
        await bed.records.compare_and_swap((await bed.records.read()).wishes, EntryRequests(trial="1"))
        nodes = [
            DnsTrial(name, {SHOP: ZONE}, 60, bed.provider, lambda: bed, bed.cache(), bed.clocks)
            for name in ("ams", "fra")
        ]
        nodes[0].tries_addresses = True
        await asyncio.gather(*(node.work(CONTEXT) for node in nodes))
        return (await bed.records.read()).trials

    trials = bed.loop.run_until_complete(run_trials())
    assert [(trial.problem, trial.servers) for trial in trials] == [("", (("ns1", bed.service.publish_s),))] * 2
    assert bed.listed() == before
    assert bed.loop.time() < preflight_facts.WITHIN_S / 2, "the trials at the real names need time too"


@pytest.mark.slow
@on_every_provider
def test_a_dead_address_leaves_dns_without_a_failure(bed: Bed) -> None:
    async def fail_over() -> Any:
        writer = DnsWriter("fra", SITE, bed.provider, bed.cache(), bed.clocks)
        await bed.find_ams_dead()
        await writer.work(CONTEXT)
        return (await bed.records.read()).dns.value

    ledger = bed.loop.run_until_complete(fail_over())
    assert (ledger.problem, ledger.removals) == ("", ())
    assert [(change.address, change.is_added) for change in ledger.changes] == [(AMS, False)]
    assert {(SHOP, AMS), (SHOP, FRA)} & bed.listed() == {(SHOP, FRA)}


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["hetzner"])
def test_a_slow_change_delays_no_other_duty_and_keeps_its_own(bed: Bed) -> None:
    starts_s = []

    async def other_work(_: DutyContext) -> None:
        starts_s.append(bed.loop.time())

    async def run_steward() -> None:
        world = World(bed.etcd)
        await world.leads("fra", 1)
        await bed.find_ams_dead()
        writer = DnsWriter("fra", SITE, bed.provider, bed.cache(), bed.clocks)
        duties = (writer.duty(lambda _: False), Duty("other", DutyPlacement.ANYWHERE, 1.0, other_work))
        with suppress(TimeoutError):
            async with asyncio.timeout(32.0):
                await Steward("fra", "main", MemoryStore(bed.etcd), duties, bed.clocks).run()

    bed.loop.run_until_complete(run_steward())
    assert starts_s == [TICK_S * tick for tick in range(7)]
    assert (SHOP, AMS) not in bed.listed()


@pytest.mark.slow
@on_every_provider
def test_the_authority_finds_both_records_of_a_wildcard(bed: Bed) -> None:
    before = bed.listed()
    name = f"_acme-challenge.{SHOP}"
    needed = [ChallengeRecord(name, "one"), ChallengeRecord(name, "two")]
    challenge = DnsChallenge(SITE, (SHOP, f"*.{SHOP}"), (ZONE,), bed.provider, lambda: bed, bed.clocks)
    bed.loop.run_until_complete(challenge.publish_records(needed))
    assert {row.content for row in bed.service.published() if row.name == name} == {"one", "two"}
    bed.loop.run_until_complete(challenge.remove_records(needed))
    assert bed.listed() == before


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["hetzner"])
def test_two_actions_fit_into_one_change_and_an_endless_one_ends(bed: Bed) -> None:
    before = DnsRecordSet(SHOP, "A", (AMS, FRA))
    bed.loop.run_until_complete(bed.provider.add_record(before, "192.0.2.3", 60))
    assert bed.loop.time() == LOOK_S + 2 * bed.service.action_s
    bed.service.action_s = 10 * CHANGE_DEADLINE_S
    with pytest.raises(DnsError, match="did not answer within 90 s"):
        bed.loop.run_until_complete(bed.provider.remove_record(DnsRecordSet(SHOP, "A", (AMS, FRA, "192.0.2.3")), AMS))
    assert DOUBT_S > CHANGE_DEADLINE_S, "the next writer must outwait a call that is still under way"


@pytest.mark.parametrize("kind", ["hetzner"])
def test_protected_records_are_refused_at_once(bed: Bed) -> None:
    bed.service.is_protected = True
    with pytest.raises(DnsError, match="protected"):
        bed.loop.run_until_complete(bed.provider.remove_record(DnsRecordSet(SHOP, "A", (AMS, FRA)), AMS))
    assert bed.loop.time() == LOOK_S


@pytest.mark.parametrize("kind", ["cloudflare"])
def test_a_lost_request_to_a_fast_provider_ends_soon(bed: Bed, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(CloudflareApi, "find_records", lambda *_: asyncio.Event().wait())
    write_private(tmp_path / "dns", bed.service.secret)
    settings = Dns(provider="cloudflare", zones=(ZONE,), api_url=bed.service.url)
    provider = ReloadingDnsProvider(settings, tmp_path / "dns")
    with pytest.raises(DnsError, match="did not answer within 20 s"):
        bed.loop.run_until_complete(provider.remove_record(DnsRecordSet(SHOP, "A", (AMS, FRA)), AMS))
