"""Gives commands to the scheduler of a test's entry."""

import json
from typing import Any

import aiohttp

from flightmode.model.web import scheduler
from tests.integration.entry_bed import Bed
from tests.wait import until


async def command(bed: Bed, machine: str, words: str) -> bytes:
    connector = aiohttp.UnixConnector(f"{bed.entries[machine].settings.run_dir}/{scheduler.SOCKET}")
    async with (
        aiohttp.ClientSession(connector=connector, raise_for_status=True) as session,
        session.get("http://scheduler/", headers={scheduler.HEADER: words}) as response,
    ):
        return await response.read()


async def read_report(bed: Bed, machine: str = "web1") -> dict[str, Any]:
    return json.loads(await command(bed, machine, "report"))


async def until_scheduled(bed: Bed, machine: str = "web1") -> None:
    """Wait until that entry's requests pass its scheduler."""

    async def is_scheduled() -> bool:
        before = await read_report(bed, machine)
        await bed.ask(machine)
        return (await read_report(bed, machine))["requests"] > before["requests"]

    await until(is_scheduled, "a request has passed the scheduler")


async def until_requests(bed: Bed, *, running: int, waiting: int) -> None:
    """Wait until the scheduler of web1 has exactly these requests."""

    async def count() -> tuple[int, int]:
        report = await read_report(bed)
        return report["running"], report["waiting"]

    await until(count, "so many requests run and wait", equals=(running, waiting))
