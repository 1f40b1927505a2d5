"""Causes outages in which no database machine dies, and measures when the owner's phone rings.

    ./dev bench outages [NAME ...]
    ./dev bench outages --ordinary-minutes 10

Each outage gets a new cluster with a proxy, stewards and a real ntfy server.  The exit status is 1
if a phone rang after more than 60 s, or if `status --strict` did not exit with 1.

With --ordinary-minutes, a busy Django site makes ordinary errors instead.  The exit status is 1 if
the phone rang, or if the status was ever not green.
"""

import asyncio
import sys
import textwrap
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import typer

from bench.alerts.outage_causes import OUTAGES, QUIET
from bench.alerts.outage_shop import Shop, open_shop
from bench.harness import clean_exit
from flightmode.demo.cluster.host_names import NODES

CUSTOMERS = 8
RINGS_WITHIN_S = 60.0
GIVE_UP_S = 75.0


def show_pushes(shop: Shop, began_s: float) -> None:
    for at_s, push in shop.pushes:
        head = f"{at_s - began_s:.0f} s, priority {push.get('priority', 3)}: {push['title']}"
        print(textwrap.indent(f"{head}\n{push['message']}", "    "), flush=True)


async def outage(name: str, healthy_s: float) -> bool:
    """Cause one outage, and print its row.  Return whether it was noticed in time."""
    async with open_shop() as shop:
        for seed in range(0 if OUTAGES[name] in QUIET else CUSTOMERS):
            shop.background(shop.customer(seed))
        await asyncio.sleep(healthy_s)
        await shop.green()
        await OUTAGES[name](shop)
        began_s = time.monotonic()
        shop.got.clear()
        with suppress(TimeoutError):
            await asyncio.wait_for(shop.rang.wait(), GIVE_UP_S)
        outcome = shop.outcome()
        after_s = None if (told_s := shop.told_s()) is None else told_s - began_s
        strict = await shop.live.types("status", "--strict")
        rang = "never rang" if after_s is None else f"rang after {after_s:.0f} s"
        print(f"{name} | {outcome} | {rang} | status --strict: {strict.status}", flush=True)
        show_pushes(shop, began_s)
        if after_s is None:
            print(textwrap.indent(strict.out, "    "), flush=True)
        return after_s is not None and 0 < after_s <= RINGS_WITHIN_S and strict.status == 1


async def ordinary(minutes: float) -> bool:
    """Run the Django site, and ask a node each second.  Return whether all stayed calm."""
    async with open_shop() as shop:
        site = await asyncio.create_subprocess_exec(
            sys.executable,
            Path(__file__).with_name("outage_django.py"),
            str(minutes * 60),
            stdin=asyncio.subprocess.PIPE,
        )
        running = asyncio.create_task(site.communicate(shop.live.cluster.proxy_conninfo().encode()))
        began_s, looks = time.monotonic(), Counter[str]()
        while not running.done():
            status = (await shop.live.asks(NODES[looks.total() % len(NODES)], "/status")).json
            looks["green" if status["green"] else "not green"] += 1
            if not status["green"]:
                print(f"{time.monotonic() - began_s:.0f} s: {status['findings']}", flush=True)
            await asyncio.wait([running], timeout=1)
        print(f"{len(shop.alarms())} alarms; looks: {dict(looks)}")
        show_pushes(shop, began_s)
        return site.returncode == 0 and not shop.alarms() and not looks["not green"]


def main(
    names: Annotated[list[str] | None, typer.Argument(help="Default: all outages.")] = None,
    healthy_s: Annotated[float, typer.Option(help="How long the shop runs before.")] = 60,
    ordinary_minutes: Annotated[float, typer.Option(help="Run the Django site instead.")] = 0,
) -> None:
    if unknown := set(names or ()) - set(OUTAGES):
        raise typer.BadParameter(f"{', '.join(unknown)}: choose from {', '.join(OUTAGES)}")
    if ordinary_minutes:
        passed = [asyncio.run(ordinary(ordinary_minutes))]
    else:
        passed = [asyncio.run(outage(name, healthy_s)) for name in names or OUTAGES]
    raise typer.Exit(0 if all(passed) else 1)


if __name__ == "__main__":
    clean_exit.run(main)
