"""Real HAProxy in front of applications that have only ordinary pages."""

import asyncio
from contextlib import closing
from pathlib import Path

import pytest

from flightmode.model.web.entry import UNCHECKED_HEADER
from flightmode.parts.entry.steward.https_probe import HttpsProbe
from tests.integration.entry_bed import Bed, bed_of, controller_of
from tests.wait import WAIT_S, until


@pytest.mark.slow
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


async def passes(bed: Bed, probe: HttpsProbe) -> bool:
    result = await probe(bed.entries["web1"].address, False)
    assert result is not None
    return result.is_healthy


async def test_a_new_haproxy_keeps_a_healthy_address_healthy_and_heals_no_other(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 1, health_path="/home", has_health_page=False) as bed:
        bed.apps["web1"].is_healthy = False
        with closing(HttpsProbe(bed.entries.site, lambda: None, WAIT_S)) as probe:
            await restart_with_hung_app(bed, "web1")
            assert not await passes(bed, probe)
            bed.apps["web1"].release.set()
            await until(lambda: passes(bed, probe), "even a failing page counts")

            await restart_with_hung_app(bed, "web1")
            assert [await passes(bed, probe) for _ in range(2)] == [True, True]

            await asyncio.to_thread(bed.entries["web1"].stop)
            assert not await passes(bed, probe)
            await restart_with_hung_app(bed, "web1")
            assert not await passes(bed, probe)


@pytest.mark.slow
async def test_an_entry_believes_another_only_after_that_has_checked_its_application(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 2, health_path="/home", has_health_page=False) as bed:
        await bed.apps["web1"].stop()
        for machine in ("web2", "web1"):
            await restart_with_hung_app(bed, machine)
        await bed.until_up("web1", "web2")
        with closing(HttpsProbe(bed.entries.site, lambda: None, WAIT_S)) as probe:
            assert not await passes(bed, probe)
            assert (await bed.ask("web1")).app == "web2"
            bed.apps["web2"].release.set()
            await until(lambda: passes(bed, probe), "the other application counts")


@pytest.mark.parametrize("is_hung", [False, True])
async def test_only_a_checked_answer_of_another_entry_counts(tmp_path: Path, is_hung: bool) -> None:
    async with bed_of(tmp_path, 2, health_path="/home", has_health_page=False) as bed:
        await bed.until_up("web1", "web1", "web2")
        if is_hung:
            # web2 then knows that an application answers, but that is web1's.
            await restart_with_hung_app(bed, "web2")
            await until(
                lambda: bed.ask("web2", bed.entries.site.probe_path),
                "web2 has checked web1",
                holds=lambda got: UNCHECKED_HEADER not in got.headers,
            )
        await bed.apps["web1"].stop()
        await restart_with_hung_app(bed, "web1")
        bed.controllers["web1"] = controller_of(bed.entries["web1"])  # The old one remembers web2 as up.
        await bed.until_up("web1", "web2")
        with closing(HttpsProbe(bed.entries.site, lambda: None, WAIT_S)) as probe:
            assert [await passes(bed, probe) for _ in range(2)] == [not is_hung] * 2


async def test_an_unchecked_answer_of_another_entry_undoes_no_check(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 2, health_path="/home", has_health_page=False) as bed:
        bed.apps["web1"].is_healthy = False
        await asyncio.to_thread(bed.entries["web2"].stop)
        await restart_with_hung_app(bed, "web1")
        bed.apps["web1"].release.set()
        with closing(HttpsProbe(bed.entries.site, lambda: None, WAIT_S)) as probe:
            await until(lambda: passes(bed, probe), "its own application counts")
        await restart_with_hung_app(bed, "web2")
        await bed.until_up("web1", "web2")
        assert UNCHECKED_HEADER not in (await bed.ask("web1", bed.entries.site.probe_path)).headers


async def test_a_reload_fails_no_probe(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 1, health_path="/home", has_health_page=False) as bed:
        with closing(HttpsProbe(bed.entries.site, lambda: None, WAIT_S)) as probe:
            await until(lambda: passes(bed, probe), "the first check has passed")
            bed.apps["web1"].is_busy = True
            bed.ship("web1", retry_after_s=31)
            assert not (await bed.controllers["web1"].reconcile_once()).problem
            assert [await passes(bed, probe) for _ in range(2)] == [True, True]


@pytest.mark.slow
async def test_a_check_from_before_an_outage_heals_no_address(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 2, health_path="/home", has_health_page=False) as bed:
        with closing(HttpsProbe(bed.entries.site, lambda: None, WAIT_S)) as probe:
            await until(lambda: passes(bed, probe), "the first check has passed")
            await bed.apps["web1"].stop()
            await asyncio.to_thread(bed.entries["web2"].stop)
            await until(lambda: passes(bed, probe), "no application is left", equals=False)
            await restart_with_hung_app(bed, "web2")
            await bed.until_up("web1", "web2")
            assert not await passes(bed, probe)
            await bed.apps["web1"].start()
            await until(lambda: passes(bed, probe), "a new check has passed")
