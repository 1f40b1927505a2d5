"""Drains and undrains machines under load, and counts what the customers notice.

    ./dev bench drain [--rounds 20] [--customers 20]

Two entries on loopback, each with the Django site, and the real commands.  The machines take turns,
and every second pair of rounds is `--app-only`.  It exits with 1 if a request fails, if a drained
application gets a request, or if a POST is lost or runs twice.
"""

import asyncio
import os
import statistics
import time
from collections import defaultdict
from typing import Annotated

import psycopg
import typer

from bench.harness import clean_exit
from bench.web.web_cluster import TTL_S, WebCluster, web_cluster
from bench.web.web_customers import Customers, Orders, failures, summary
from flightmode.demo.cluster.host_names import DATABASES


def main(
    rounds: Annotated[int, typer.Option(min=1)] = 20,
    customers: Annotated[int, typer.Option(min=2, max=50)] = 20,
) -> None:
    """What customers notice of drains."""
    if not asyncio.run(_measure(rounds, customers)):
        raise typer.Exit(1)


async def _measure(rounds: int, count: int) -> bool:
    took_s: dict[str, list[float]] = defaultdict(list)
    async with web_cluster() as web:
        with Customers(web.door, count, pause_s=0.2) as customers:
            strays = [await _round(web, customers, number, took_s) for number in range(rounds)]
        async with await psycopg.AsyncConnection.connect(web.conninfo) as link:
            rows = await (await link.execute("SELECT number FROM orders")).fetchall()
    orders = Orders.of(customers.requests, (number for (number,) in rows))
    print(f"{rounds} drains, {count} customers, TTL {TTL_S} s, load {os.getloadavg()[0]:.1f}")
    print(f"{summary(customers.requests)}\n{orders}")
    print(f"{sum(strays)} requests were answered by a drained application")
    for command, times in took_s.items():
        print(f"{command}: median {statistics.median(times):.1f} s, longest {max(times):.1f} s")
    return not (failures(customers.requests) or orders.lost or orders.twice or sum(strays))


async def _round(web: WebCluster, customers: Customers, number: int, took_s: dict[str, list[float]]) -> int:
    """Return how many requests the machine's application answered while it was drained."""
    machine, options = DATABASES[number % 2], ("--app-only",) if number // 2 % 2 else ()
    await _until_it_answers(customers, machine)
    took_s[" ".join(("drain", *options))].append(await web.types("drain", machine, *options))
    quiet_s = time.monotonic()
    while not customers.are_served(quiet_s):
        await _pause(quiet_s, "not every customer is served")
    strays = sum(r.machine == machine and r.began_s > quiet_s for r in customers.since(quiet_s))
    took_s["undrain"].append(await web.types("undrain", machine))
    return strays


async def _until_it_answers(customers: Customers, machine: str) -> None:
    began_s = time.monotonic()
    while sum(each.machine == machine for each in customers.since(began_s)) < customers.count:
        await _pause(began_s, f"{machine} gets no requests")


async def _pause(began_s: float, what: str) -> None:
    if time.monotonic() - began_s > 60:
        raise TimeoutError(f"after a minute, {what}")
    await asyncio.sleep(0.1)


if __name__ == "__main__":
    clean_exit.run(main)
