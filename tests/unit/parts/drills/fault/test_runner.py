"""The client, the runner and its ledger together, over a real socket."""

import asyncio
import json
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from flightmode.errors import FaultRefused, FaultUnknown
from flightmode.model.drills.drill_fault import LONGEST_S, SOCKET_VARIABLE, DrillFaultKind, FaultOrder, Obstacles
from flightmode.parts.drills.fault.ledger import BUSY, FaultLedger
from flightmode.parts.drills.fault.runner import LONGEST_LINE, serve_request
from flightmode.parts.drills.fault.runner_client import FaultRunnerClient, local_fault_client
from tests.wait import until

MOST = 3


@dataclass
class Machine:
    """A runner whose target only notes what it is told."""

    home: Path
    wall_s: float = 1e9
    cannot: dict[DrillFaultKind, str] = field(default_factory=dict)
    fails: bool = False
    did: list[str] = field(default_factory=list)

    @property
    def client(self) -> FaultRunnerClient:
        return FaultRunnerClient(self.home / "s")

    async def find_obstacles(self) -> Obstacles:
        return self.cannot

    async def begin_fault(self, order: FaultOrder) -> None:
        self.did.append(f"begin {order.fault} {order.drill_id} {order.seconds}")
        if self.fails:
            raise OSError("no nft")

    async def undo_fault(self, order: FaultOrder) -> None:
        self.did.append(f"undo {order.drill_id}")

    async def answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await serve_request(reader, writer, self, FaultLedger(self.home, MOST, lambda: self.wall_s))

    async def hears(self, line: bytes) -> dict[str, object]:
        reader, writer = await asyncio.open_unix_connection(self.home / "s")
        writer.write(line + b"\n")
        try:
            return json.loads(await reader.readline())
        finally:
            writer.close()


@pytest.fixture
async def machine(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Machine]:
    made = Machine(tmp_path_factory.mktemp("f"))
    async with await asyncio.start_unix_server(made.answer, made.home / "s", limit=LONGEST_LINE):
        yield made


def link(drill_id: str, seconds: int = LONGEST_S) -> FaultOrder:
    return FaultOrder(DrillFaultKind.LINK, drill_id, seconds)


def kill(drill_id: str) -> FaultOrder:
    return FaultOrder(DrillFaultKind.PRIMARY, drill_id, LONGEST_S)


async def test_a_fault_ends_at_its_time_although_its_caller_has_gone(machine: Machine) -> None:
    began_s = asyncio.get_running_loop().time()
    assert await machine.client.inject_fault(link("a", 1))
    await until(lambda: machine.did, equals=["begin link a 1", "undo a"])
    assert asyncio.get_running_loop().time() - began_s >= 1


async def test_one_fault_is_on_at_a_time_and_only_its_own_id_ends_it(machine: Machine) -> None:
    client = machine.client
    assert await client.find_obstacles() == {}
    assert await client.inject_fault(link("a"))
    await client.end_fault("another")
    assert not await client.inject_fault(link("a"))
    with pytest.raises(FaultRefused, match=BUSY):
        await client.inject_fault(link("b"))
    assert await client.find_obstacles() == dict.fromkeys(DrillFaultKind, BUSY)
    assert machine.did == ["begin link a 300"]
    await client.end_fault("a")
    await until(lambda: "undo a" in machine.did)
    assert not await client.inject_fault(link("a"))
    assert await client.inject_fault(kill("b"))


async def test_an_abort_that_overtakes_the_order_prevents_the_fault(machine: Machine) -> None:
    await machine.client.end_fault("a")
    assert not await machine.client.inject_fault(link("a"))
    assert machine.did == []


async def test_a_machine_makes_only_so_many_faults_in_a_day(machine: Machine) -> None:
    for number in range(MOST):
        assert await machine.client.inject_fault(kill(str(number)))
    for step_s in (0, 86000, -86001):
        machine.wall_s += step_s
        with pytest.raises(FaultRefused, match="3 faults in the last 24 hours"):
            await machine.client.inject_fault(kill("more"))
    assert "the limit" in (await machine.client.find_obstacles())[DrillFaultKind.HOST]
    machine.wall_s += 86402
    assert not await machine.client.inject_fault(kill("0"))
    assert await machine.client.inject_fault(kill("more"))


async def test_an_obstacle_refuses_its_fault_and_no_other(machine: Machine) -> None:
    machine.cannot[DrillFaultKind.LINK] = "no cables"
    assert await machine.client.find_obstacles() == {DrillFaultKind.LINK: "no cables"}
    with pytest.raises(FaultRefused, match="no cables"):
        await machine.client.inject_fault(link("a"))
    assert machine.did == []
    assert await machine.client.inject_fault(kill("a"))


async def test_a_fault_that_fails_halfway_is_undone_and_unknown(machine: Machine) -> None:
    machine.fails = True
    with pytest.raises(FaultUnknown, match="no nft"):
        await machine.client.inject_fault(link("a"))
    assert machine.did == ["begin link a 300", "undo a"]


async def test_a_damaged_ledger_allows_no_fault(machine: Machine) -> None:
    (machine.home / "made.json").write_text("{")
    assert "made.json is damaged" in (await machine.client.find_obstacles())[DrillFaultKind.LINK]
    with pytest.raises(FaultUnknown):
        await machine.client.inject_fault(link("a"))
    assert machine.did == []


@pytest.mark.parametrize(
    "wrong",
    [
        *({"seconds": each} for each in (0, LONGEST_S + 1, 1.5, "5", True, None)),
        *({"id": each} for each in ("", "a b", "../a", "a\n", "a" * 65, 7)),
        *({"fault": each} for each in ("restore", "", ["link"])),
        {"do": "run"},
        {"do": "end", "id": "a b"},
        {"more": "x" * LONGEST_LINE},
    ],
)
async def test_a_wrong_request_is_refused(machine: Machine, wrong: dict[str, object]) -> None:
    request = {"do": "make", "fault": "link", "id": "a", "seconds": 5, **wrong}
    assert "refused" in await machine.hears(json.dumps(request).encode())
    assert machine.did == []


@pytest.mark.parametrize("line", [b"", b"\xff", b"[]", b"{"])
async def test_a_line_that_is_no_request_is_refused(machine: Machine, line: bytes) -> None:
    assert "refused" in await machine.hears(line)


async def test_without_a_runner_every_fault_is_refused(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(SOCKET_VARIABLE, str(machine.home / "s"))
    assert await local_fault_client().find_obstacles() == {}
    monkeypatch.setenv(SOCKET_VARIABLE, str(machine.home / "gone"))
    with pytest.raises(FaultRefused, match="does not answer at"):
        await local_fault_client().inject_fault(link("a"))
    monkeypatch.delenv(SOCKET_VARIABLE)
    obstacles = await local_fault_client().find_obstacles()
    assert all("`flightmode provision`" in obstacles[each] for each in DrillFaultKind)
