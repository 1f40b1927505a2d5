"""The duty `releases` on two nodes, with shell scripts as their conductors."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from flightmode.errors import DeployBusy
from flightmode.model.app.releases import OrderKind, OrderRequest, ReleaseOrder, ReleasesRecord
from flightmode.parts.app.deploy.orders.conductor_duty import MOST_STARTS, ConductorDuty, ConductorTiming
from flightmode.parts.app.deploy.rules.orders import Orderer, fail_order, open_order
from flightmode.parts.app.deploy.store.archives import UploadedArchives
from flightmode.parts.app.deploy.store.records import ReleaseRecords
from flightmode.steward.loop import StewardClocks
from simulator.memory.store import MemoryCluster, MemoryStore

QUICK = ConductorTiming(poll_s=0.02, heartbeat_s=0.05, alone_s=0.6, stop_s=0.1, takeover_s=1.0, without_archive_s=1.2)


class Nodes:
    """Each conductor adds a line to one file: its node, its order and its process id."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.etcd = MemoryCluster()
        self.records = ReleaseRecords(MemoryStore(self.etcd), "main")
        self.stores: dict[str, MemoryStore] = {}
        self.tasks: dict[str, asyncio.Task[None]] = {}
        (directory / "starts").touch()

    def start(self, node: str, then: str = "exec sleep 60") -> None:
        command = ("sh", "-c", f'echo "{node} $1 $$" >> {self.directory}/starts; {then}')
        self.stores[node] = MemoryStore(self.etcd)
        records = ReleaseRecords(self.stores[node], "main")
        archives = UploadedArchives(self.directory / node)
        duty = ConductorDuty(node, records, archives, command, StewardClocks(time.monotonic, time.time), QUICK)
        self.tasks[node] = asyncio.create_task(duty.work())

    async def order(self, order_id: str, kind: OrderKind = OrderKind.DEPLOY, holders: tuple[str, ...] = ()) -> None:
        order = ReleaseOrder(OrderRequest(order_id, kind), "operator", 0.0, holders)
        await self.records.update(lambda record: open_order(record, order, Orderer.OWNER))

    def list_starts(self) -> list[tuple[str, str, bool]]:
        """Return each conductor's node and order, and whether it still runs."""
        lines = [line.split() for line in (self.directory / "starts").read_text().splitlines()]
        return [(node, order_id, Path("/proc", pid).exists()) for node, order_id, pid in lines]

    async def wait_for_starts(self, count: int) -> list[tuple[str, str, bool]]:
        await self.wait_until(lambda _: len(self.list_starts()) >= count)
        return self.list_starts()

    async def wait_until(self, condition: Callable[[ReleasesRecord], object]) -> ReleasesRecord:
        async with asyncio.timeout(10):
            while not condition(record := (await self.records.read()).value):  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        return record


@pytest.fixture
async def nodes(tmp_path: Path) -> AsyncIterator[Nodes]:
    started = Nodes(tmp_path)
    yield started
    for task in started.tasks.values():
        task.cancel()
    await asyncio.gather(*started.tasks.values(), return_exceptions=True)
    assert not any(is_running for _, _, is_running in started.list_starts())


@pytest.mark.slow
async def test_a_holder_conducts_until_it_loses_etcd_and_stops_before_another_node_continues(nodes: Nodes) -> None:
    nodes.start("ams")
    nodes.start("fra", "trap '' TERM; exec sleep 60")
    await nodes.order("1", holders=("fra",))
    await nodes.wait_for_starts(1)
    first_revision = nodes.etcd.snapshot("/").revision
    heartbeats = 2 * QUICK.without_archive_s / (QUICK.heartbeat_s + QUICK.poll_s)
    await nodes.wait_until(lambda _: nodes.etcd.snapshot("/").revision > first_revision + heartbeats)
    assert nodes.list_starts() == [("fra", "1", True)]

    await nodes.stores["fra"].close()
    assert await nodes.wait_for_starts(2) == [("fra", "1", False), ("ams", "1", True)]
    order = (await nodes.records.read()).value.order
    assert order is not None
    assert (order.node, order.starts) == ("ams", 2)


@pytest.mark.slow
async def test_a_conductor_that_keeps_dying_ends_its_order_with_an_error(nodes: Nodes) -> None:
    nodes.start("ams", "exit 1")
    await nodes.order("1")
    record = await nodes.wait_until(lambda record: record.outcomes)
    assert (record.order, len(nodes.list_starts())) == (None, MOST_STARTS)
    assert [outcome.error and outcome.error.code for outcome in record.outcomes] == ["FM825"]


async def test_a_catch_up_is_stopped_before_the_order_that_replaces_it_begins(nodes: Nodes) -> None:
    nodes.start("ams")
    nodes.start("fra")
    await nodes.order("1", OrderKind.CATCH_UP)
    ((node, _, _),) = await nodes.wait_for_starts(1)
    await nodes.order("2", OrderKind.ROLLBACK)
    assert await nodes.wait_for_starts(2) == [(node, "1", False), (node, "2", True)]


async def test_an_older_copy_of_the_record_starts_no_conductor(nodes: Nodes) -> None:
    nodes.start("ams")
    await nodes.order("1")
    await nodes.wait_for_starts(1)
    copy = (await nodes.records.read()).value
    await nodes.records.update(lambda record: fail_order(record, DeployBusy("no"), 0.0))
    await nodes.order("2")
    await nodes.wait_for_starts(2)
    await nodes.records.update(lambda _: copy)
    await nodes.wait_until(lambda record: record.order is None)
    assert nodes.list_starts() == [("ams", "1", False), ("ams", "2", False)]
