"""Real HAProxy in front of applications that have only ordinary pages."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import pytest

from flightmode.model.web.entry import EntryRequests, MachineDrain
from flightmode.parts.entry.state.https_probe import HttpsProbe
from flightmode.parts.entry.state.rules.probe_streaks import UNCHECKED, ProbeResult
from tests.integration.entry_bed import Bed, bed_of, controller_of
from tests.wait import WAIT_S, until

pytestmark = pytest.mark.slow

PASSES, FAILS = ProbeResult(True), ProbeResult(False, "HTTP 503", True)
Probe = Callable[[], Awaitable[ProbeResult | None]]


async def test_a_page_that_fails_everywhere_takes_no_machine_out(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 2, health_path="/home", has_health_page=False) as bed:
        probe = bed.entries.site.probe_path
        await bed.until_up("web1", "web1", "web2")
        assert (await bed.ask("web1")).app == "web1"

        bed.apps["web1"].is_healthy = False
        await bed.until_up("web1", "web2")
        assert (await bed.ask("web1")).app == "web2"

        bed.apps["web2"].is_healthy = False
        await bed.until_up("web2", "web1")
        for machine in bed.apps:
            assert (await bed.ask(machine)).status == 200
            assert (await bed.ask(machine, probe)).status == 200
        assert all(path != probe for app in bed.apps.values() for _, path in app.seen)

        for app in bed.apps.values():
            await app.stop()
        await until(
            lambda: bed.ask("web1", probe),
            "the probe fails",
            holds=lambda got: got.status == 503,
        )


async def restart_with_hung_app(bed: Bed, machine: str) -> None:
    """Leave that entry with a new HAProxy, whose first check of its application has not ended."""
    bed.apps[machine].is_busy = True
    bed.apps[machine].release.clear()
    await asyncio.to_thread(bed.entries[machine].stop)
    await asyncio.to_thread(bed.entries[machine].start_haproxy)


@asynccontextmanager
async def probed_bed(room: Path, machines: int, **site: Any) -> AsyncIterator[tuple[Bed, Probe]]:
    """Yield the entries, and a node's probe of web1."""
    async with bed_of(room, machines, health_path="/home", has_health_page=False, **site) as bed:
        with closing(HttpsProbe(bed.entries.site, lambda: None, WAIT_S)) as probe:
            yield bed, lambda: probe(bed.entries["web1"].address, False)


async def test_a_new_haproxy_vouches_once_its_application_has_answered(tmp_path: Path) -> None:
    async with probed_bed(tmp_path, 1) as (bed, probe):
        bed.apps["web1"].is_healthy = False
        await restart_with_hung_app(bed, "web1")
        assert await probe() == UNCHECKED
        bed.apps["web1"].release.set()
        await until(probe, "even a failing page counts", equals=PASSES)


async def test_an_entry_believes_another_only_after_that_has_checked_its_application(tmp_path: Path) -> None:
    async with probed_bed(tmp_path, 2) as (bed, probe):
        await bed.apps["web1"].stop()
        for machine in ("web2", "web1"):
            await restart_with_hung_app(bed, machine)
        await bed.until_up("web1", "web2")
        assert await probe() == UNCHECKED
        assert (await bed.ask("web1")).app == "web2"
        bed.apps["web2"].release.set()
        await until(probe, "the other application counts", equals=PASSES)


@pytest.mark.parametrize("hung", [("web2",), ("web3",), ("web2", "web3"), ()], ids="+".join)
async def test_each_other_entry_vouches_for_itself(tmp_path: Path, hung: tuple[str, ...]) -> None:
    async with probed_bed(tmp_path, 3) as (bed, probe):
        await bed.until_up("web1", *bed.apps)
        for machine in hung:
            await restart_with_hung_app(bed, machine)
        await bed.apps["web1"].stop()
        await restart_with_hung_app(bed, "web1")
        bed.controllers["web1"] = controller_of(bed.entries["web1"])  # The old one remembers the others as up.
        await bed.until_up("web1", "web2", "web3")
        assert await probe() == (UNCHECKED if len(hung) == 2 else PASSES)
        for drained, other in (("web2", "web3"), ("web3", "web2")):
            await bed.order("web1", EntryRequests((MachineDrain(drained),)))
            assert await probe() == (UNCHECKED if other in hung else PASSES)


async def test_an_application_stops_vouching_when_it_is_drained_or_dead(tmp_path: Path) -> None:
    async with probed_bed(tmp_path, 2) as (bed, probe):
        await asyncio.to_thread(bed.entries["web2"].stop)
        await bed.until_up("web1", "web1")
        await restart_with_hung_app(bed, "web2")
        await bed.until_up("web1", "web1", "web2")
        assert await probe() == PASSES

        await bed.order("web1", EntryRequests((MachineDrain("web1", app_only=True),)))
        assert await probe() == UNCHECKED
        await bed.order("web1", EntryRequests())
        assert await probe() == PASSES

        await bed.apps["web1"].stop()
        await until(probe, "only the hung application is left", equals=UNCHECKED)
        await asyncio.to_thread(bed.entries["web2"].stop)
        await until(probe, "no application is left", equals=FAILS)
        await bed.apps["web1"].start()
        await until(probe, "a new check has passed", equals=PASSES)


async def test_a_reload_fails_no_probe(tmp_path: Path) -> None:
    async with probed_bed(tmp_path, 1) as (bed, probe):
        await until(probe, "the first check has passed", equals=PASSES)
        bed.apps["web1"].is_busy = True
        bed.ship("web1", retry_after_s=31)
        assert not (await bed.controllers["web1"].reconcile_once()).problem
        assert {await probe() for _ in range(3)} <= {PASSES, UNCHECKED}


async def test_a_connection_from_before_a_reload_passes(tmp_path: Path) -> None:
    async with probed_bed(tmp_path, 1) as (bed, probe):
        await until(probe, "the first check has passed", equals=PASSES)
        path = bed.entries.site.probe_path
        assert (await bed.ask("web1", path)).status == 200
        bed.ship("web1", retry_after_s=31)
        assert not (await bed.controllers["web1"].reconcile_once()).problem
        assert (await bed.ask("web1", path)).status == 200


async def test_a_page_that_is_slower_than_the_time_limit_of_requests_vouches(tmp_path: Path) -> None:
    async with probed_bed(tmp_path, 1, timeout_s=1.0) as (bed, probe):
        bed.apps["web1"].page_takes_s = 1.5
        await restart_with_hung_app(bed, "web1")
        bed.apps["web1"].release.set()
        await until(probe, "the check with its own time limit has passed", equals=PASSES)
