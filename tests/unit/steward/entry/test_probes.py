"""When the probes verify the site's certificate."""

import asyncio

import pytest

from flightmode.model.entry import Certificate, Site
from flightmode.parts.entry.rules.streaks import Result
from flightmode.parts.entry.steward.probes import Prober
from flightmode.parts.entry.steward.shared_state import SharedState
from flightmode.parts.entry.store.records import EntryRecords
from flightmode.steward.loop import Clocks
from simulator.memory.store import MemoryCluster, MemoryStore

NAME = "shop.example"


@pytest.mark.parametrize(
    ("stored", "expected"),
    [
        (Certificate(domains=(NAME,), ends_wall_s=1001.0), True),
        (Certificate(domains=("old.example",), ends_wall_s=1001.0), False),
        (Certificate(domains=(NAME,), ends_wall_s=999.0), False),
    ],
)
async def test_a_missing_or_expired_certificate_does_not_stop_the_changes_of_dns(
    stored: Certificate, expected: bool
) -> None:
    records, clocks = EntryRecords(MemoryStore(MemoryCluster()), "main"), Clocks(float, lambda: 1e3)
    await records.replace((await records.read()).certificate, stored)
    shared, asked = SharedState(records, clocks), asyncio.Queue[bool]()
    await shared.read()

    async def probe(_address: str, verifies: bool) -> Result:
        asked.put_nowait(verifies)
        return Result(True)

    prober = Prober("ams", Site((NAME,), ()), ("192.0.2.1",), probe, shared, clocks)
    running = asyncio.create_task(prober.run())
    try:
        assert await asked.get() is expected
    finally:
        running.cancel()
