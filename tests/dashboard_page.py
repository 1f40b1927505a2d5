"""What the tests and the benchmark do with the dashboard in a browser."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

from playwright.async_api import Page

from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.parts.dashboard.operations.browser_session import BrowserSession
from flightmode.parts.dashboard.operations.local_server import serve_dashboard

_GREENS = """() => [...document.querySelectorAll("body *")].filter(each => {
  const style = getComputedStyle(each);
  const colours = [style.color, style.backgroundColor, style.fill];
  return each.getClientRects().length && colours.some(colour => {
    const [red, green, blue] = colour.match(/[\\d.]+/g)?.map(Number) ?? [];
    return green > red + 8 && green > blue + 4;
  });
}).length"""
_MONTH_MS = """() => new Promise(done => {
  const began = performance.now(), text = id => document.getElementById(id).textContent;
  const before = text("period");
  const look = () => text("period") !== before && text("list-period").includes("month")
    ? done(performance.now() - began) : requestAnimationFrame(look);
  document.querySelector("[data-span='2592000']").click();
  look();
})"""


async def greens(page: Page) -> int:
    """Count the elements that the browser paints green."""
    count: int = await page.evaluate(_GREENS)
    return count


async def show_month(page: Page) -> float:
    """Press Month.  Return the seconds until its plots and its incidents are on the page."""
    await page.locator("#period", has_text="now").wait_for()
    await page.locator("#list-period", has_text="day").wait_for()
    took_ms: float = await page.evaluate(_MONTH_MS)
    return took_ms / 1000


def complaints_of(page: Page) -> list[str]:
    """Return a list that gets the script's errors, and what the content policy blocks."""
    found: list[str] = []
    page.on("pageerror", lambda error: found.append(f"{error} {error.stack}"))
    page.on("console", lambda said: found.append(said.text) if "Policy" in said.text else None)
    return found


@contextlib.asynccontextmanager
async def forwarded(toml: Path) -> AsyncIterator[BrowserSession]:
    """Run the local port of `flightmode dashboard`."""
    here, ready = load_cluster_dir(toml), asyncio.Future[BrowserSession]()
    serving = asyncio.create_task(serve_dashboard(here, here.find_operator_cert(None, None), 0, ready.set_result))
    try:
        await asyncio.wait((serving, ready), return_when=asyncio.FIRST_COMPLETED)
        if serving.done():
            serving.result()
        yield ready.result()
    finally:
        serving.cancel()
        await asyncio.wait([serving])
