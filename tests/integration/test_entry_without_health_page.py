"""Real HAProxy in front of applications that have only ordinary pages."""

from pathlib import Path

import pytest

from tests.integration.entry_bed import bed_of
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
