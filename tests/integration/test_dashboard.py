"""The dashboard of a live cluster, through the local port."""

import time
from collections.abc import AsyncIterator
from dataclasses import dataclass

import pytest
import pytest_asyncio
from playwright.async_api import Page, expect

from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.config_files import chown_to_node_user
from flightmode.demo.cluster.host_names import APP, NODES
from flightmode.demo.load.proxied_workload import ProxiedWorkload
from flightmode.model.monitoring.history_record import FILE
from tests.browser import browser
from tests.dashboard_page import complaints_of, forwarded, greens, show_month
from tests.integration.flight_bed import Bed, flight_bed
from tests.integration.live_cluster import needs_servers
from tests.record_month import fill_month

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.timeout(480),
    pytest.mark.asyncio(loop_scope="module"),
    needs_servers,
]


@dataclass(frozen=True)
class Open:
    bed: Bed
    page: Page

    async def check_fit(self, width: int) -> None:
        """Check that the page needs no sideways scrolling in a window of this width."""
        page = self.page
        await page.set_viewport_size({"width": width, "height": 844 if width < 600 else 1080})
        await page.evaluate("new Promise(done => requestAnimationFrame(() => setTimeout(done)))")
        assert await page.evaluate("document.documentElement.scrollWidth") <= width


def _with_a_month(cluster: DemoCluster) -> None:
    end_wall_s = time.time()
    for name in NODES:
        fill_month(cluster.directory / name / "state" / FILE, end_wall_s)
        chown_to_node_user(cluster.directory / name / "state")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def opened(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Open]:
    room, counts = (
        tmp_path_factory.mktemp("page"),
        {"shared_preload_libraries": "pg_stat_statements"},
    )
    async with (
        flight_bed(room, (*NODES, APP), counts, _with_a_month) as bed,
        ProxiedWorkload(bed.live.cluster.proxy_conninfo(), writers=4, idle=2) as clients,
        forwarded(bed.live.toml) as session,
        browser(f"http://{session.host}") as page,
    ):
        await clients.create_tables()
        clients.start()
        complaints = complaints_of(page)
        await page.goto(session.new_login_link())
        await page.locator("[data-contact=live]").wait_for()
        yield Open(bed, page)
        assert complaints == []


async def test_the_page_says_go_when_the_command_does(opened: Open) -> None:
    bed, page = opened.bed, opened.page
    await page.locator("#ready", has_text="NO-GO").wait_for()
    await bed.prepare_for_go()
    await bed.goes(70)
    await expect(page.locator("#ready b")).to_have_text("GO", timeout=30_000)


async def test_a_healthy_cluster_is_green_and_has_its_month(opened: Open) -> None:
    page = opened.page
    await show_month(page)
    await opened.check_fit(1280)
    await opened.check_fit(390)
    await expect(page.locator("#headline.green")).to_contain_text("Customers are served")
    await expect(page.locator("#restore")).to_contain_text("ago")
    await expect(page.locator("#periods rect.restorable")).to_have_count(1)
    await expect(page.locator(".drawing.narrow")).to_contain_text("tx/s")
    await expect(page.locator(".plot.blank")).to_have_count(0)
    assert await page.locator(".incidents li", has_text="Failover").count() == 3
    assert await greens(page) > 0


async def test_database_nodes_show_the_primarys_queries_without_values(opened: Open) -> None:
    live = opened.bed.live
    await live.sql((await live.whole()).state.leader, "DO $$BEGIN PERFORM pg_sleep(2); END$$")
    for name in NODES:
        table = (await live.asks(name, "/dashboard/queries")).json["parts"]["queries"]
        shows = name != "wit"
        assert ("ledger" in table, "DO ?" in table, "pg_sleep" in table) == (shows, shows, False)


async def test_the_open_page_follows_a_failover_and_tells_its_story(opened: Open) -> None:
    live, page = opened.bed.live, opened.page
    before = await live.whole()
    old, new = before.state.leader, before.standby_name
    await page.get_by_role("button", name="Hour", exact=True).click()
    await live.lab.power_off(old)
    machines = page.locator("#machines .spoken")
    for text in (f"{new}: primary", f"{old}: silent", f"SQL from {APP} to {new}: flows"):
        await machines.filter(has_text=text).wait_for(state="attached")
    await page.locator("[data-contact=live] #headline:not(.green)").wait_for()
    await page.locator("#ready", has_text="NO-GO").wait_for()
    incident = page.locator(".incidents button", has_text="going on")
    await incident.filter(has_text=f"from {old} to {new}").filter(has_text="stopped").click()
    await page.locator(".timeline", has_text=f"{new} took over from {old}").wait_for()
    await opened.check_fit(390)
    await page.get_by_role("button", name="Pause failovers").click()
    await page.get_by_text("Failovers are paused until").wait_for()
