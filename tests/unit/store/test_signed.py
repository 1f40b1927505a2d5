"""What a node does with records that somebody without the key has put into etcd."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace

import pytest

from flightmode.api.routes.record_operator_request import read_request_progress, store_request
from flightmode.errors import AgentUnavailable, FileUnsafe, MigrationFailed, StoreUnknown
from flightmode.model.app.releases import (
    OrderKind,
    OrderProgress,
    OrderRequest,
    OwnerFiles,
    ProgressLine,
    ReleaseOrder,
    ReleasesRecord,
)
from flightmode.model.backups.backup_archive import BACKUP_DUTY, REHEARSAL_DUTY
from flightmode.model.cluster.cluster_state import ClusterRequest, RequestKind
from flightmode.model.cluster.signing_keys import OrderKeys
from flightmode.model.drills import drill
from flightmode.model.web.entry import AcmeAttempts, EntryRequests, MaintenanceMode, OpenOrder, SiteCertificate
from flightmode.parts.app.deploy.rules.orders import fail_order
from flightmode.parts.app.deploy.store.records import ReleaseRecords
from flightmode.parts.drills.rules.state_machine import DrillStep, begin_next_drill
from flightmode.parts.drills.store.records import DrillRecords
from flightmode.parts.entry.state.records import EntryRecords
from flightmode.store import codec, keys
from flightmode.store.alert_requests import FLIGHT_REQUEST
from flightmode.store.port import Delete, Put
from flightmode.store.read_freshness_tracker import StoreViewTracker
from flightmode.store.signatures import WITHIN_REVISIONS
from flightmode.store.signed_request_guard import RequestGuard
from flightmode.store.signed_store import VOID, SignedStore
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.decide.views import SYNC

KEYS = OrderKeys(("one",))
FAILOVER = ClusterRequest("id", RequestKind.FAILOVER, "fra", "operator", 120.0)
AT = keys.request("main", FAILOVER.kind, "fra")
SITE = SiteCertificate(
    "PRIVATE account",
    "thumb",
    "PRIVATE site",
    attempts=AcmeAttempts(order=OpenOrder("url", "PRIVATE order")),
    is_sealed=True,
)


@dataclass
class Etcd:
    cluster: MemoryCluster = field(default_factory=MemoryCluster)

    def connect(self, known: OrderKeys | None = KEYS) -> SignedStore:
        return SignedStore(MemoryStore(self.cluster), "main", known and (lambda: known))

    def start_agent(
        self, me: str = "fra", read: Callable[[], OrderKeys] = lambda: KEYS, wall_s: float = 0.0
    ) -> RequestGuard:
        return RequestGuard(MemoryStore(self.cluster), "main", read, me, lambda: wall_s)

    def put(self, key: str, value: bytes) -> None:
        self.cluster.commit((), (Put(key, value),))

    def get(self, key: str) -> bytes:
        return self.cluster.snapshot(key).entries[key].value

    def wait(self) -> None:
        for _ in range(WITHIN_REVISIONS):
            self.put("other", b"")


async def list_obeyed(agent: RequestGuard) -> tuple[ClusterRequest, ...]:
    return (await StoreViewTracker(agent, "main", lambda: 0.0).read()).requests


async def test_a_signed_order_is_obeyed_however_long_it_stays() -> None:
    etcd = Etcd()
    await store_request(etcd.connect(), "main", FAILOVER, 0.0)
    etcd.wait()
    assert await list_obeyed(etcd.start_agent()) == (FAILOVER,)
    assert codec.load(ClusterRequest, etcd.get(AT)) == FAILOVER


@pytest.mark.parametrize("known", [None, OrderKeys(("other",))])
async def test_its_node_refuses_any_other_order_and_says_so(known: OrderKeys | None) -> None:
    etcd = Etcd()
    etcd.put(keys.state("main"), codec.dump(SYNC))
    writer = MemoryStore(etcd.cluster) if known is None else etcd.connect(known)
    await store_request(writer, "main", FAILOVER, 0.0)
    for name, is_open in ((SYNC.leader, True), ("fra", False)):
        agent = etcd.start_agent(name)
        assert await list_obeyed(agent) == ()
        await agent.end_refused_requests()
        standing = await read_request_progress(etcd.connect(None), "main", "id")
        assert standing.open is is_open
    assert standing.outcome is not None
    assert (standing.outcome.ok, "FM628" in standing.outcome.why) == (False, True)


async def test_a_changed_or_moved_order_is_void_and_blocks_no_real_one() -> None:
    etcd = Etcd()
    await store_request(etcd.connect(), "main", FAILOVER, 0.0)
    etcd.put(keys.request("main", FAILOVER.kind, "ams"), etcd.get(AT))
    etcd.put(AT, etcd.get(AT).replace(b"120.0", b"999.0"))
    assert await list_obeyed(etcd.start_agent()) == ()
    real = replace(FAILOVER, id="real")
    await store_request(etcd.connect(), "main", real, 0.0)
    assert await list_obeyed(etcd.start_agent()) == (real,)


async def test_a_copy_of_an_ended_order_is_void() -> None:
    etcd = Etcd()
    await store_request(etcd.connect(), "main", FAILOVER, 0.0)
    agent, other, copy = etcd.start_agent(), etcd.start_agent("ams"), etcd.get(AT)
    assert await list_obeyed(agent) == await list_obeyed(other) == (FAILOVER,)
    assert await list_obeyed(etcd.start_agent(wall_s=4000.0)) == ()
    await agent.commit((), (Delete(AT),))
    assert await list_obeyed(other) == ()
    etcd.put(AT, copy)
    assert await list_obeyed(agent) == await list_obeyed(other) == ()
    etcd.wait()
    etcd.put(AT, copy)
    assert await list_obeyed(etcd.start_agent()) == (), "also for a restarted agent"


async def test_a_damaged_key_stops_orders_loudly_but_no_election() -> None:
    def read() -> OrderKeys:
        raise FileUnsafe("others can read it")

    etcd = Etcd()
    agent = etcd.start_agent(read=read)
    etcd.put(AT, codec.dump(FAILOVER))
    etcd.put(keys.entry_record("main", "wishes"), codec.dump(EntryRequests()))
    await agent.commit((), (Put(keys.state("main"), codec.dump(SYNC)),))
    view = await StoreViewTracker(agent, "main", lambda: 0.0).read()
    assert (view.state, view.requests) == (SYNC, ())
    with pytest.raises(AgentUnavailable, match="others can read it"):
        await store_request(agent, "main", FAILOVER, 0.0)
    with pytest.raises(StoreUnknown):
        await EntryRecords(agent, "main").read()


async def test_the_witness_passes_an_order_on_to_the_next_node() -> None:
    with pytest.raises(AgentUnavailable, match="ask a database node"):
        await store_request(Etcd().connect(None), "main", FAILOVER, 0.0)


@pytest.mark.parametrize(
    "key",
    [
        *(keys.duty_request("main", x) for x in (BACKUP_DUTY, REHEARSAL_DUTY, FLIGHT_REQUEST, drill.DRILL_DUTY)),
        *(keys.entry_record("main", x) for x in ("certificate", "dns", "floating", "fault")),
    ],
)
async def test_these_records_need_a_signature(key: str) -> None:
    etcd = Etcd()
    etcd.put(key, b'{"v":1}')
    assert (await etcd.connect().read(key)).entries[key].value == VOID


async def test_the_releases_survive_a_renewal_and_never_count_unsigned() -> None:
    etcd = Etcd()
    record = ReleasesRecord(deployed="a")
    etcd.put(keys.releases_record("main"), codec.dump(record))
    records = ReleaseRecords(etcd.connect(), "main")
    assert (await records.read()).value == ReleasesRecord()
    await records.update(lambda _: record)
    await etcd.connect(OrderKeys(("two", "one"))).sign_all_again()
    assert (await ReleaseRecords(etcd.connect(OrderKeys(("two",))), "main").read()).value == record


async def test_the_witness_reads_neither_an_order_s_settings_nor_its_output() -> None:
    etcd = Etcd()
    files = OwnerFiles({"/environment": "PRIVATE"})
    order = ReleaseOrder(OrderRequest("1", OrderKind.DEPLOY, settings={"build": "PRIVATE"}, owner_files=files), "jo", 0)
    failed = fail_order(ReleasesRecord(order), MigrationFailed("it has failed: PRIVATE\nPRIVATE", hint="PRIVATE"), 0)
    record = replace(failed, order=order, settings={"build": "PRIVATE"})
    progress = OrderProgress("1", (ProgressLine("PRIVATE"),))
    records = ReleaseRecords(etcd.connect(), "main")
    await records.update(lambda _: record)
    await records.write_progress(progress)
    await etcd.connect(OrderKeys(("two", "one"))).sign_all_again()

    assert b"PRIVATE" not in etcd.get(keys.releases_record("main")) + etcd.get(keys.releases_progress("main"))
    public = (await ReleaseRecords(etcd.connect(None), "main").read()).value
    assert public.outcomes[0].error.message == "it has failed"
    records = ReleaseRecords(etcd.connect(OrderKeys(("two",))), "main")
    assert ((await records.read()).value, await records.read_progress()) == (record, progress)
    etcd.put(keys.releases_progress("main"), codec.dump(progress))
    assert await records.read_progress() == OrderProgress()


async def test_a_renewal_keeps_the_records_and_the_witness_reads_no_key() -> None:
    etcd, wishes = Etcd(), EntryRequests(maintenance=MaintenanceMode("jo"))
    await etcd.connect().commit((), (Put(keys.entry_record("main", "wishes"), codec.dump(wishes)),))
    records = EntryRecords(etcd.connect(), "main")
    await records.compare_and_swap((await records.read()).certificate, SITE)
    etcd.put(keys.entry_record("main", "dns"), b'{"node":"forged"}')
    await etcd.connect(OrderKeys(("two", "one"))).sign_all_again()
    state = await EntryRecords(etcd.connect(OrderKeys(("two",))), "main").read()
    assert (state.wishes.value, state.certificate.value, state.dns.value.node) == (wishes, SITE, "")
    assert (await records.read()).certificate.value == SiteCertificate()
    assert b"PRIVATE" not in etcd.get(state.certificate.key)
    shown = await EntryRecords(etcd.connect(None), "main").read()
    assert shown.certificate.value == SITE.strip_private_keys()


@pytest.mark.parametrize("known", [KEYS, OrderKeys(("other",))])
async def test_a_drill_counts_as_ordered_only_with_a_signed_request(known: OrderKeys) -> None:
    etcd = Etcd()
    writer, node = (DrillRecords(etcd.connect(each), "main") for each in (known, KEYS))
    asked = drill.DrillRequest("r", (drill.DrillKind.HOST,), "jo", 0.0, 10.0)
    stored = await writer.store_step(await writer.read(), DrillStep(begin_next_drill(drill.DrillsRecord(), asked, 0.0)))
    assert stored is not None
    running = stored.value.running
    assert running is not None
    assert await node.has_signed_request(running, 1.0) is (known is KEYS)
    assert not await node.has_signed_request(running, 1000.0)
    assert not await node.has_signed_request(replace(running, id="again"), 1.0)
