"""Real HAProxy in front of applications that have only ordinary pages."""

import asyncio
import socket
from pathlib import Path

import pytest

from tests.integration.entry_bed import Bed, bed_of
from tests.wait import until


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


async def restart_and_probe(bed: Bed, *machines: str) -> set[int]:
    """Start these entries together, and return all that web1 answers to probes in its first five seconds."""
    for entry in bed.entries:
        await asyncio.to_thread(entry.stop)
        await asyncio.to_thread(entry.start_nginx)
    await asyncio.gather(*(asyncio.to_thread(bed.entries[name].start_haproxy) for name in machines))
    probes = []
    for _ in range(50):
        probes.append(asyncio.create_task(bed.ask("web1", bed.entries.site.probe_path)))
        await asyncio.sleep(0.1)
    return {each.status for each in await asyncio.gather(*probes)}


@pytest.mark.slow
async def test_a_new_haproxy_passes_a_probe_only_if_an_application_answers(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 2, health_path="/home%20page", has_health_page=False) as bed:
        await bed.apps["web1"].stop()
        bed.apps["web2"].is_healthy = False
        await asyncio.to_thread(bed.entries["web1"].stop)
        await asyncio.to_thread(bed.entries["web1"].start_haproxy)
        assert (await bed.ask("web1", bed.entries.site.probe_path)).status == 200
        assert bed.apps["web2"].seen == []

        await bed.apps["web2"].stop()
        assert await restart_and_probe(bed, "web1", "web2") == {503}

        await asyncio.to_thread(bed.entries["web2"].stop)
        with socket.create_server((bed.entries["web2"].address, bed.entries.site.peer_port)):
            assert await restart_and_probe(bed, "web1") == {503}, "the other entry is silent"

        await bed.apps["web1"].start()
        assert await restart_and_probe(bed, "web1", "web2") == {200}


@pytest.mark.slow
async def test_a_probe_waits_for_the_first_answer_of_an_application_and_for_no_later_one(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 1, health_path="/home", has_health_page=False) as bed:
        app, path = bed.apps["web1"], bed.entries.site.probe_path
        app.is_busy = True
        await asyncio.to_thread(bed.entries["web1"].stop)
        await asyncio.to_thread(bed.entries["web1"].start_haproxy)
        await bed.until_up("web1")
        probe = asyncio.create_task(bed.ask("web1", path))
        assert (await asyncio.wait([probe], timeout=1))[0] == set()
        app.release.set()
        assert (await probe).status == 200
        app.release.clear()
        assert (await bed.ask("web1", path)).status == 200
