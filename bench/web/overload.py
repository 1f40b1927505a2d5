"""Measures what ordinary customers get during an overload, and what the protection costs on an ordinary day.

    sudo ./dev bench overload [--beside COMMIT] [--servers threads,sync,uvicorn] [--cases script,leak,…] [--seconds 10]

contributing/benches.md has the method.  The status is 1 if this checkout misses a goal.
"""

import asyncio
import io
import os
import re
import signal
import statistics
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Annotated, Final

import typer

from bench.harness import clean_exit
from bench.web.overload_clients import Answer, HeavyLoad, Site, heavy_clients, ordinary_customers
from bench.web.overload_cluster import HERE, SERVERS, OverloadCluster, overload_cluster
from chaos.entries import DOMAIN
from flightmode.demo.cluster.host_names import DATABASES

LOADS: Final = {
    "script": HeavyLoad("/archive/all", clients=200, addresses=1),
    "crawler": HeavyLoad("/archive/{number}", clients=200, addresses=200),
    # Five payments a second that take 25 s each keep 125 requests open.
    "payments": HeavyLoad("/pay/{number}", clients=125, addresses=125),
    "tenant": HeavyLoad("/report/acme/{word}", clients=120, addresses=1),
    "cpu": HeavyLoad("/thumbnail", clients=40, addresses=40),
    "query": HeavyLoad("/search", clients=40, addresses=40, is_in_database=True),
    "leak": HeavyLoad("/leak", clients=40, addresses=40, repeats=False, is_in_database=True),
}
CASES: Final = ("quiet", "full-cpu", "full-threads", *LOADS, "failovers", "deploys")
_HOT_PAGE_MS: Final = {"threads": 300, "sync": 20, "uvicorn": 300}
"""In `full-threads`, the page waits so long that the threads run out before the processors do."""
_IN_TIME_S: Final = 2.0
_GOAL_SHARE: Final = 0.99
_GOAL_THROUGHPUT: Final = 0.97
_CUSTOMERS_PER_S: Final = 20.0
_RAMP_S: Final = 1.0
_PATIENCE_S: Final = 30.0
"""How long a customer waits during a failover or a deploy."""


@dataclass(slots=True)
class OverloadBench:
    """Runs the cases on one cluster, and prints each figure when it has it."""

    web: OverloadCluster
    seconds: float
    database_seconds: float
    rounds: int
    times: int
    missed: list[str] = field(default_factory=list)

    async def measure(self, server: str, case: str) -> None:
        label = f"{server}, {case}"
        if case in ("full-cpu", "full-threads"):
            await self._measure_throughput(label, f"/hot/{_HOT_PAGE_MS[server] if case == 'full-threads' else 0}")
        elif case in ("failovers", "deploys"):
            await self._measure_refusals(label, server, case)
        else:
            for side in self.web.sites:
                await self._measure_overload(label, side, LOADS.get(case, HeavyLoad("", clients=0, addresses=0)))

    async def _measure_overload(self, label: str, side: str, load: HeavyLoad) -> None:
        site = self.web.sites[side]
        if load.is_in_database:
            await self.web.set_first_aid("always" if side == HERE else "never")
        self.web.overload_file.touch()
        async with heavy_clients(site, load, _RAMP_S) as heavy_answers:
            await asyncio.sleep(_RAMP_S)
            began_s = time.monotonic()
            async with ordinary_customers(site, _CUSTOMERS_PER_S, _IN_TIME_S) as answers:
                await asyncio.sleep(self.database_seconds if load.is_in_database else self.seconds)
            late = [answer.began_s - began_s for answer in answers if not answer.is_served]
            share = 1 - len(late) / len(answers)
            print(f"{label}, {side}: {share:.1%} of {len(answers)} within {_IN_TIME_S:g} s", end="")
            print(f", missed from {min(late):.0f} s to {max(late):.0f} s" if late else "", end="")
            print(f"; ordinary {_count(answers)}; heavy {_count(heavy_answers)}; load {os.getloadavg()[0]:.1f}")
            if side == HERE and share < _GOAL_SHARE:
                self.missed.append(label)
        self.web.overload_file.unlink()
        if load.is_in_database:
            await self.web.free_pool()
        await self.web.wait_until_calm()

    async def _measure_throughput(self, label: str, path: str) -> None:
        """Saturate one page.  The sides take turns, and the ratio is that of neighbouring runs."""
        rates: dict[str, list[float]] = {side: [] for side in self.web.sites}
        refused = Counter[str]()
        await asyncio.to_thread(_saturate, self.web.sites[HERE], path, 1)
        for number in range(self.rounds):
            for side in sorted(rates, reverse=number % 2 == 1):
                await self.web.wait_until_calm()
                per_s, failures = await asyncio.to_thread(_saturate, self.web.sites[side], path, 2)
                rates[side].append(per_s)
                refused[side] += failures
        for side, side_rates in rates.items():
            print(f"{label}, {side}: {_format_spread(side_rates, '.0f')} requests a second, {refused[side]} failed")
        ratios = [ours / theirs for ours, theirs in zip(rates[HERE], rates[self.web.commit], strict=True)]
        print(f"{label}, ratio: {_format_spread(ratios, '.1%')}; load {os.getloadavg()[0]:.1f}")
        if statistics.median(ratios) < _GOAL_THROUGHPUT or refused[HERE]:
            self.missed.append(label)
        await self.web.wait_until_calm()

    async def _measure_refusals(self, label: str, server: str, case: str) -> None:
        async with ordinary_customers(self.web.sites[HERE], _CUSTOMERS_PER_S, _PATIENCE_S) as answers:
            for number in range(self.times):
                if case == "deploys":
                    await self._replace_application(DATABASES[number % 2], server)
                else:
                    await self._fail_over(is_crash=number % 2 == 1)
        longest_s = max(answer.took_s for answer in answers)
        print(f"{label}, {HERE}: {self.times} times, {_count(answers)}, the longest took {longest_s:.1f} s")
        if not all(answer.is_served for answer in answers):
            self.missed.append(label)

    async def _replace_application(self, name: str, server: str) -> None:
        """Do what an entry sees of a deploy on one machine."""
        await self.web.run_command("drain", name, "--app-only")
        await self.web.stop_application(name)
        await self.web.start_application(name, server)
        await self.web.run_command("undrain", name)

    async def _fail_over(self, *, is_crash: bool) -> None:
        cluster = self.web.cluster
        leader = (await cluster.wait_until(lambda now: now.is_healthy, "a healthy cluster")).state.leader
        old_pid = cluster.postmaster_pid(leader)
        if is_crash:
            os.kill(old_pid, signal.SIGKILL)
        else:
            await self.web.run_command("switchover", "--yes")
        # After several crashes in a row, the primary may restart in place, in the same term.
        await cluster.wait_until(
            lambda now: now.is_healthy and cluster.find_postmaster_pid(now.state.leader) not in (None, old_pid),
            "a new primary",
        )


def _saturate(site: Site, path: str, seconds: int) -> tuple[float, int]:
    """Run wrk against both entries.  Return the served requests a second, and the number of failures."""
    argv = ["wrk", "-t1", "-c64", f"-d{seconds}s", "--timeout=10s", "-H", f"Host: {DOMAIN}"]
    urls = [f"https://{address}:{site.port}{path}" for address in site.addresses]
    runs = [subprocess.Popen([*argv, url], stdout=subprocess.PIPE, text=True) for url in urls]
    reports = "".join(run.communicate()[0] for run in runs)
    rates = re.findall(r"Requests/sec: +([\d.]+)", reports)
    if len(rates) != len(urls):
        raise RuntimeError(f"wrk has failed:\n{reports}")
    refusals = sum(map(int, re.findall(r"Non-2xx or 3xx responses: (\d+)", reports)))
    socket_errors = sum(map(int, re.findall(r"(?:connect|read|write|timeout) (\d+)", reports)))
    return sum(map(float, rates)) - refusals / seconds, refusals + socket_errors


def _count(answers: Sequence[Answer]) -> dict[str, int]:
    return dict(Counter(answer.outcome for answer in answers))


def _format_spread(values: Sequence[float], form: str) -> str:
    return f"{statistics.median(values):{form}} ({min(values):{form}} to {max(values):{form}})"


def _choose(text: str, known: Sequence[str]) -> list[str]:
    names = text.split(",")
    if unknown := set(names) - set(known):
        raise typer.BadParameter(f"{', '.join(sorted(unknown))} is not one of {', '.join(known)}")
    return names


def main(
    beside: Annotated[str, typer.Option(help="The commit whose entries are the other side.")] = "ce759504",
    servers: Annotated[str, typer.Option(help="How the site runs.")] = ",".join(SERVERS),
    cases: Annotated[str, typer.Option(help="The cases, in their order.")] = ",".join(CASES),
    once: Annotated[str, typer.Option(help="Cases that run only with the last server.")] = "",
    seconds: Annotated[float, typer.Option(help="Of each overload.", min=1)] = 10,
    database_seconds: Annotated[float, typer.Option(help="Of the cases query and leak.", min=1)] = 180,
    rounds: Annotated[int, typer.Option(help="Of the throughput.", min=1)] = 9,
    times: Annotated[int, typer.Option(help="How many failovers, and how many deploys.", min=1)] = 10,
) -> None:
    """What customers get during an overload, beside another commit."""
    assert isinstance(sys.stdout, io.TextIOWrapper)
    sys.stdout.reconfigure(line_buffering=True)
    server_names = _choose(servers, list(SERVERS))
    case_names = _choose(cases, CASES)
    last_only = _choose(once, CASES) if once else []

    async def measure() -> list[str]:
        async with overload_cluster(beside) as web:
            bench = OverloadBench(web, seconds, database_seconds, rounds, times)
            for server in server_names:
                async with web.serve(server):
                    for case in case_names:
                        if case not in last_only or server == server_names[-1]:
                            await bench.measure(server, case)
            return bench.missed

    if missed := asyncio.run(measure()):
        raise SystemExit(f"This checkout has missed the goal in: {'; '.join(missed)}")


if __name__ == "__main__":
    clean_exit.run(main)
