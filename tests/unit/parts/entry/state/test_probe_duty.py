"""When the probes verify the site's certificate."""

import asyncio

import pytest

from flightmode.model.web.entry import EntrySite, SiteCertificate
from flightmode.parts.entry.state.probe_duty import EntryProbeDuty
from flightmode.parts.entry.state.records import EntryRecords
from flightmode.parts.entry.state.rules.probe_streaks import ProbeResult
from flightmode.parts.entry.state.snapshot import EntryStateCache
from flightmode.steward.loop import StewardClocks
from simulator.memory.store import MemoryCluster, MemoryStore

NAME = "shop.example"


@pytest.mark.parametrize(
    ("stored", "expected"),
    [
        (SiteCertificate(domains=(NAME,), ends_wall_s=1001.0), True),
        (SiteCertificate(domains=("old.example",), ends_wall_s=1001.0), False),
        (SiteCertificate(domains=(NAME,), ends_wall_s=999.0), False),
    ],
)
async def test_a_missing_or_expired_certificate_does_not_stop_the_changes_of_dns(
    stored: SiteCertificate, expected: bool
) -> None:
    records, clocks = (
        EntryRecords(MemoryStore(MemoryCluster()), "main"),
        StewardClocks(float, lambda: 1e3),
    )
    await records.compare_and_swap((await records.read()).certificate, stored)
    shared, asked = EntryStateCache(records, clocks), asyncio.Queue[bool]()
    await shared.read()

    async def probe(_address: str, verifies: bool) -> ProbeResult:
        asked.put_nowait(verifies)
        return ProbeResult(True)

    prober = EntryProbeDuty("ams", EntrySite((NAME,), ()), ("192.0.2.1",), probe, shared, clocks)
    running = asyncio.create_task(prober.run())
    try:
        assert await asked.get() is expected
    finally:
        running.cancel()
