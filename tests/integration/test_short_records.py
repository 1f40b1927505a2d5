"""What a real etcd gets each second does not grow with the timelines, and readers see whole records."""

import json
import time
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from flightmode.model.backups.backup_archive import Lineage, LineageBranch, WalReport
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.wal.longest_history import Copy
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.restorable_wal import RestorableWal
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from flightmode.store import codec, etcd_messages, keys
from flightmode.store.etcd import EtcdStore
from flightmode.store.port import Compare, Delete, Op, Put, Txn
from flightmode.store.short_form_store import ShortFormStore
from tests.integration.etcd_cluster import ETCD, EtcdCluster
from tests.unit.decide import views
from tests.wait import WAIT_S

pytestmark = [
    pytest.mark.slow,
    pytest.mark.integration,
    pytest.mark.asyncio,
    pytest.mark.skipif(not ETCD, reason="etcd is not installed"),
]

PREFIX, FRA, WIT = keys.cluster_prefix("main"), keys.member("main", "fra"), keys.member("main", "wit")
REPORT, LISTS = keys.duty_report("main", "archive"), f"{PREFIX}ancestors/fra"
WITNESS = Put(WIT, codec.dump(views.member(views.WIT, views.STOPPED, history=None)))


def build_puts(timeline: int) -> tuple[Put, Put, Put]:
    history = TimelineHistory(timeline, tuple(TimelineSwitch(n, Lsn(n << 24)) for n in range(1, timeline)))
    lineage = Lineage((LineageBranch(history.truncate_at(timeline - 5)), LineageBranch(history)))
    return (
        Put(FRA, codec.dump_without_defaults(views.member(views.FRA, views.STOPPED, history=history))),
        Put(REPORT, codec.dump(WalReport("fra", 1.0, "7", Lsn(1), lineage=lineage))),
        Put(keys.restorable_wal("main"), codec.dump(RestorableWal("7", (Copy("first", history),)))),
    )


class Bed:
    """Two processes, `node` and `other`, with one etcd."""

    def __init__(self, etcd: EtcdCluster) -> None:
        self.other = EtcdStore(etcd.endpoints(), etcd.client_tls(), clock=time.monotonic, deadline_s=WAIT_S)
        self.sent_bytes: list[int] = []
        self.node = ShortFormStore(self.other.read_as_stored, self.send)

    async def send(self, compares: tuple[Compare, ...], ops: tuple[Op, ...]) -> Txn:
        self.sent_bytes.append(sum(len(op.value) for op in ops if isinstance(op, Put)))
        return await self.other._send_txn(compares, ops)

    async def read_stored(self, key: str) -> bytes:
        return (await self.other.read_as_stored(key)).entries[key].value

    async def read_whole(self, key: str) -> dict[str, bytes]:
        return {each.key: each.value for each in (await self.other.read(key)).entries.values()}


@pytest_asyncio.fixture
async def bed() -> AsyncIterator[Bed]:
    etcd = EtcdCluster(1)
    try:
        await etcd.start()
        made = Bed(etcd)
        await made.node.commit((), (WITNESS,))
        await made.node.commit((), build_puts(2000))
        yield made
        await made.other.close()
    finally:
        await etcd.close()


async def test_a_periodic_write_has_a_fixed_size_and_a_new_history_takes_one_call(bed: Bed) -> None:
    sizes = []
    for put in (*build_puts(1100), *build_puts(2000)):
        bed.sent_bytes.clear()
        for _ in range(2):
            assert (await bed.node.commit((), (put,))).succeeded
            assert await bed.read_whole(put.key) == {put.key: put.value}
        _, periodic = bed.sent_bytes
        sizes.append(periodic)
    assert sizes[:3] == sizes[3:]
    assert max(sizes) < 1000
    assert set(await bed.read_whole("")) == {WIT, *(each.key for each in build_puts(20))}


async def test_a_record_without_its_lists_is_unreadable_until_the_next_write(bed: Bed) -> None:
    put, lists = build_puts(2000)[0], await bed.read_stored(LISTS)
    shorter = lists[: lists.rindex(b",{")] + b"]"
    damages: list[tuple[Op, ...]] = [(Delete(LISTS),), (Put(LISTS, shorter),), (Delete(LISTS), Delete(FRA))]
    for damage in damages:
        await bed.send((), damage)
        assert codec.load_from_snapshot(MemberRecord, await bed.other.read(PREFIX), FRA) is None
        assert (await bed.node.commit((), (put,))).succeeded
        assert await bed.read_whole(FRA) == {FRA: put.value}


async def test_a_lost_comparison_writes_nothing_and_a_deletion_leaves_nothing(bed: Bed) -> None:
    before = await bed.other.read_as_stored("")
    for timeline in (2000, 2001):
        assert not (await bed.node.commit((Compare(WIT, 0),), build_puts(timeline))).succeeded
    assert await bed.other.read_as_stored("") == before
    await bed.other.commit((), (Delete(REPORT),))
    assert not (await bed.other.read_as_stored(REPORT)).entries


async def test_a_record_that_is_stored_whole_is_read_and_its_next_write_is_short(bed: Bed) -> None:
    for put in build_puts(2000):
        lists_key = keys.find_ancestors_key(put.key)
        assert lists_key is not None
        await bed.send((), (put, Delete(lists_key)))
        assert await bed.read_whole(put.key) == {put.key: put.value}
        assert (await bed.node.commit((), (put,))).succeeded
        assert len(await bed.read_stored(put.key)) < 1000
        assert await bed.read_whole(put.key) == {put.key: put.value}


async def test_each_member_has_the_mark_that_0_3_0_looks_for(bed: Bed) -> None:
    for key in (FRA, WIT):
        assert (await bed.read_stored(key)).endswith(b',"reads_short":true}')


async def test_a_watch_shows_the_right_history_or_an_unreadable_record(bed: Bed) -> None:
    watch = bed.other.watch(PREFIX, (await bed.other.read(PREFIX)).revision + 1)
    put = build_puts(2001)[0]
    await bed.node.commit((), (put,))
    (change,) = await anext(watch)
    assert change.value
    assert codec.load_if_readable(MemberRecord, change.value) is None
    await bed.other.read(PREFIX)
    await bed.node.commit((), (put,))
    assert [each.value for each in await anext(watch)] == [put.value]


async def test_a_proxy_gets_records_without_a_history(bed: Bed) -> None:
    relay = bed.other.make_proxy_relay("main")
    wanted = views.member(views.FRA, views.STOPPED, history=None)
    taken = etcd_messages.parse_range_answer(json.loads(await relay.read()))
    assert set(taken.entries) == {FRA, WIT}
    assert codec.load_from_snapshot(MemberRecord, taken, FRA) == wanted
    await bed.node.commit((), build_puts(2001))
    watch, changes = relay.watch(taken.revision + 1), None
    while not changes:
        changes = etcd_messages.parse_watch_message(json.loads(await anext(watch))).changes
    assert [codec.load(MemberRecord, each.value or b"") for each in changes] == [wanted]
