"""Takes the manual's screenshots of the dashboard, from a real cluster on this machine.

    apt-get install chromium fonts-inter pngquant
    ./dev run python -m tests.integration.dashboard_screenshots docs/images
    pngquant --force --ext .png --strip 128 docs/images/dashboard-*.png

The plots and the incidents show only what this run has recorded.  GO and the disk's forecast need more than a run
can offer, so `flight_bed` generates two days of load readings, and imitates the phones.  The captions
in README.md and docs/how-to/dashboard.md quote the pauses, so change them with the pictures.
"""

import asyncio
import os
import re
import signal
import sys
import tempfile
from pathlib import Path
from typing import Literal

from playwright.async_api import Page, expect

from flightmode.demo.cluster.host_names import APP, NODES
from flightmode.demo.load.proxied_workload import ProxiedWorkload
from tests.browser import browser
from tests.dashboard_page import forwarded
from tests.integration.flight_bed import flight_bed
from tests.integration.live_cluster import Live

DESKTOP = (1280, 1080)
PHONE = (390, 844)
CALM_S = 70.0
"""How long the cluster runs after each fault, so that the plots show its recovery."""


async def save_screenshot(page: Page, path: Path, size: tuple[int, int], scheme: Literal["light", "dark"]) -> None:
    width, height = size
    await page.set_viewport_size({"width": width, "height": height})
    await page.emulate_media(color_scheme=scheme)
    await page.evaluate("scrollTo(0, 0)")
    await page.evaluate("new Promise(done => requestAnimationFrame(() => setTimeout(done)))")
    await page.screenshot(path=path)


async def run_calmly(live: Live) -> None:
    await live.whole()
    await asyncio.sleep(CALM_S)


async def kill_postgres(live: Live) -> None:
    """Kill PostgreSQL on the primary, and wait until the standby has taken over."""
    primary = (await live.whole()).state.leader
    os.kill(live.cluster.postmaster_pid(primary), signal.SIGKILL)
    await live.cluster.wait_until(lambda cluster: cluster.state.leader != primary, "a failover")


async def kill_host(live: Live, page: Page, directory: Path) -> None:
    """Kill every process of the primary's host, take the screenshot of the failover, and start the host again."""
    primary = (await live.whole()).state.leader
    await live.lab.power_off(primary)
    await page.locator("#machines .spoken", has_text=f"{primary}: silent").wait_for(state="attached")
    await page.locator(".incidents button", has_text="going on").filter(has_text="stopped").wait_for()
    await save_screenshot(page, directory / "dashboard-failover.png", PHONE, "dark")
    await live.cluster.power_on(primary)


async def show_the_run(page: Page) -> None:
    """Wait until the cluster is healthy, and zoom from the last hour to its last four minutes."""
    width, height = DESKTOP
    await page.set_viewport_size({"width": width, "height": height})
    await page.locator("#headline.green").wait_for(timeout=150_000)
    await page.reload()
    await page.locator("#period", has_text="now").wait_for()
    # Zooming keeps the middle of the period, so each step moves back to its end.
    for button in ("Zoom in", "Later") * 4:
        async with page.expect_response(re.compile("dashboard/series")) as request:
            await page.get_by_role("button", name=button, exact=True).click()
        await (await request.value).body()
    await page.mouse.move(0, 0)


async def take_screenshots(scratch_dir: Path, directory: Path) -> None:
    async with (
        flight_bed(scratch_dir, (*NODES, APP)) as bed,
        ProxiedWorkload(bed.live.cluster.proxy_conninfo(), writers=4, idle=2) as clients,
        forwarded(bed.live.toml) as session,
        browser(f"http://{session.host}") as page,
    ):
        await clients.create_tables()
        clients.start()
        await page.goto(session.new_login_link())
        await bed.prepare_for_go()
        await expect(page.locator("#ready b")).to_have_text("GO")
        await page.locator("#headline.green").wait_for()
        await save_screenshot(page, directory / "dashboard-phone.png", PHONE, "light")
        await kill_postgres(bed.live)
        await run_calmly(bed.live)
        await kill_host(bed.live, page, directory)
        await run_calmly(bed.live)
        await show_the_run(page)
        await save_screenshot(page, directory / "dashboard-overview.png", DESKTOP, "light")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="flightmode-screenshots-") as scratch:
        # The nodes do not run as root, and read the test's certificate authority from here.
        Path(scratch).chmod(0o755)
        asyncio.run(take_screenshots(Path(scratch), Path(sys.argv[1])))
