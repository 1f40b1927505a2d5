"""Measures what customers get in floods, crowds, stalls and failovers, and what the protection costs a healthy site.

    ./dev bench overload [--servers threads,node] [--cases script,crowd-3] [--sides scheduler,off] [--seconds 15]
    ./dev bench overload --seed 1 [--sites 24]

The sides are this checkout's scheduler, the lanes of ce759504, and this checkout with the protection off.
contributing/benches.md has the method.  The status is 1 if the scheduler misses a goal.
"""

import asyncio
import gc
import io
import os
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import psutil
import typer

from bench.harness import clean_exit
from bench.web import overload_figures as figures
from bench.web.overload_cases import CASES, Case, Kind, list_cases
from bench.web.overload_clients import generate_load
from bench.web.overload_cluster import OverloadCluster, overload_cluster
from bench.web.overload_drawn import draw_case
from bench.web.overload_figures import Figure, Recording
from bench.web.overload_https import HttpsClient
from bench.web.overload_servers import SERVERS
from bench.web.overload_sites import Programs, Side, Site, Trial, open_lone_entries, prepare_site, unpack_lanes
from bench.web.overload_waves import Wave, plan_waves
from chaos import programs
from flightmode.demo.cluster.host_names import DATABASES

_PACKAGES: Final = programs.ROOT / "overload-servers"
_WARM_UP_S: Final = 5.0
_STAGGER_S: Final = 0.4
"""Between the beginnings of a wave's trials, so that their floods don't all connect at once."""
_CROWD_BEFORE_FAILOVER_S: Final = 5.0
_TICK_S: Final = 0.02
_MOST_LAG_S: Final = 0.1

type Course = Callable[[], Awaitable[None]]
"""What happens during a measurement.  That ends when this returns."""


@dataclass(slots=True)
class OverloadBench:
    """Runs waves, and prints each figure when it has it."""

    room: Path
    programs: Programs
    seconds: float
    times: int
    cluster: OverloadCluster | None = None
    results: dict[Trial, Figure] = field(default_factory=dict)

    async def run_wave(self, wave: Wave) -> None:
        began_s = time.monotonic()
        with ExitStack() as stack:
            sites = [await self._prepare_site(stack, trial) for trial in wave]
            with ThreadPoolExecutor(2 * (os.process_cpu_count() or 1)) as starter:
                list(starter.map(Site.start, sites))
            started_s = time.monotonic()
            # A collection that walks all imported modules would stop the clients.
            gc.collect()
            gc.freeze()
            lags_s: list[float] = []
            psutil.cpu_percent()
            used_s = time.process_time()
            async with asyncio.TaskGroup() as tasks:
                ticker = tasks.create_task(_record_lags(lags_s))
                lines = await asyncio.gather(*self._begin_trials(tasks, sites))
                ticker.cancel()
            busy_percent = psutil.cpu_percent()
            run_s = time.monotonic() - started_s
            own_share = (time.process_time() - used_s) / run_s
        lag_s = sorted(lags_s)[int(0.99 * len(lags_s))]
        print(*lines, sep="\n")
        print(
            f"  {started_s - began_s:.0f} s to start, {run_s:.0f} s to run, processors {busy_percent:.0f}% busy", end=""
        )
        print(f"; the clients took {own_share:.0%} of one, and 1% of their timers over {1000 * lag_s:.0f} ms too long")
        if lag_s > _MOST_LAG_S:
            print("  THE LOAD GENERATOR HAS LAGGED, so these figures are doubtful.  Lower --parallel or --rate.")

    async def _prepare_site(self, stack: ExitStack, trial: Trial) -> Site:
        room = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=self.room)))
        if not trial.case.needs_cluster:
            return stack.enter_context(prepare_site(room, trial, self.programs, {}, open_lone_entries))
        assert self.cluster is not None
        database = await self.cluster.create_database()
        open_entries = self.cluster.open_entries if trial.case.kind is Kind.DEPLOYS else open_lone_entries
        return stack.enter_context(prepare_site(room, trial, self.programs, database, open_entries))

    def _begin_trials(self, tasks: asyncio.TaskGroup, sites: Sequence[Site]) -> list[asyncio.Task[str]]:
        if sites[0].trial.case.kind in (Kind.FAILOVER_IN_CROWD, Kind.FAILOVERS, Kind.DEPLOYS):
            disturbance = tasks.create_task(self._disturb_cluster(sites[0]))
            return [tasks.create_task(self._run_trial(site, 0, lambda: disturbance)) for site in sites]
        trials = []
        for number, site in enumerate(sites):
            stall_s = site.trial.case.stall_s
            seconds = max(self.seconds, figures.compute_stall_run_s(stall_s)) if stall_s else self.seconds
            trials.append(self._run_trial(site, number * _STAGGER_S, partial(asyncio.sleep, seconds)))
        return [tasks.create_task(trial) for trial in trials]

    async def _disturb_cluster(self, site: Site) -> None:
        assert self.cluster is not None
        await asyncio.sleep(_WARM_UP_S)
        match site.trial.case.kind:
            case Kind.FAILOVER_IN_CROWD:
                await asyncio.sleep(_CROWD_BEFORE_FAILOVER_S)
                await self.cluster.fail_over(is_crash=True)
                await asyncio.sleep(figures.RECOVERY_S + figures.CROWD_AFTER_FAILOVER_S)
            case Kind.FAILOVERS:
                for number in range(self.times):
                    await self.cluster.fail_over(is_crash=number % 2 == 1)
            case Kind.DEPLOYS:
                for number in range(self.times):
                    await self.cluster.replace_application(site, DATABASES[number % 2])

    async def _run_trial(self, site: Site, delay_s: float, course: Course) -> str:
        """Measure one site, and return its line."""
        case = site.trial.case
        await asyncio.sleep(delay_s)
        entry = (site.front.address, site.entries.site.https_port)
        https = await asyncio.to_thread(HttpsClient.connect, entry, site.entries.trust())
        async with generate_load(https, seed=case.label) as load:
            load.start(case.usual, is_added=False)
            await asyncio.sleep(_WARM_UP_S)
            first_limit = await site.read_limit()
            begins_s = time.monotonic()
            load.stall_ends_wall_s = time.time() + case.stall_s
            if case.added:
                load.start(case.added, is_added=True)
            await course()
            recording = Recording(load.requests, begins_s, time.monotonic())
            last_limit = await site.read_limit()
            await asyncio.sleep(figures.IN_TIME_S)
            if case.kind in (Kind.FAILOVERS, Kind.DEPLOYS):
                await load.wait_for(recording.list_measured())
        figure = figures.compute_figure(case, recording)
        self.results[site.trial] = figure
        line = f"{case.label}, {site.trial.side}: {figure.text} {figure.details}"
        return f"{line}; limit {first_limit} to {last_limit}" if first_limit else line

    def has_missed(self, case: Case) -> bool:
        figure = self.results.get(Trial(case, Side.SCHEDULER))
        return figure is not None and figures.misses_goal(case, figure, self.results.get(Trial(case, Side.OFF)))

    def print_table(self, title: str, cases: Sequence[Case], sides: Sequence[Side]) -> None:
        width = max(len(label) for label in (title, *(case.label for case in cases)))
        print(f"\n{title:{width}}", *(f"{side:>10}" for side in sides))
        for case in cases:
            row = [self.results.get(Trial(case, side)) for side in sides]
            if any(row):
                cells = (f"{figure.text if figure else '':>10}" for figure in row)
                print(f"{case.label:{width}}", *cells, " MISSED" if self.has_missed(case) else "")


async def _record_lags(lags_s: list[float]) -> None:
    while True:
        due_s = time.monotonic() + _TICK_S
        await asyncio.sleep(_TICK_S)
        lags_s.append(time.monotonic() - due_s)


async def _run_waves(bench: OverloadBench, waves: Sequence[Wave]) -> None:
    """The waves that need the cluster come last, so that it takes no processor from the others."""
    async with AsyncExitStack() as stack:
        for number, wave in enumerate(sorted(waves, key=lambda wave: wave[0].case.needs_cluster), 1):
            if wave[0].case.needs_cluster and bench.cluster is None:
                bench.cluster = await stack.enter_async_context(overload_cluster())
            print(f"Wave {number} of {len(waves)}")
            await bench.run_wave(wave)


def _choose(text: str, known: Sequence[str]) -> list[str]:
    names = text.split(",")
    if unknown := set(names) - set(known):
        raise typer.BadParameter(f"{', '.join(sorted(unknown))} is not one of {', '.join(known)}")
    return list(dict.fromkeys(names))


def _choose_cases(servers: str, cases: str) -> list[Case]:
    known = [case for name in _choose(servers, list(SERVERS)) for case in list_cases(SERVERS[name])]
    return [case for name in _choose(cases, CASES) for case in known if case.name == name]


def main(
    servers: Annotated[str, typer.Option(help="How the site runs.")] = ",".join(SERVERS),
    cases: Annotated[str, typer.Option(help="What happens to it.")] = ",".join(CASES),
    sides: Annotated[str, typer.Option(help="What protects it.")] = ",".join(Side),
    seconds: Annotated[float, typer.Option(help="Of each flood, crowd and healthy site.", min=5)] = 15,
    times: Annotated[int, typer.Option(help="How many failovers, and how many deploys.", min=1)] = 10,
    parallel: Annotated[int, typer.Option(help="The most sites that run at once.", min=1)] = 12,
    rate: Annotated[float, typer.Option(help="The most requests a second to those sites together.", min=1)] = 300,
    seed: Annotated[int | None, typer.Option(help="Draw sites, in place of --servers and --cases.")] = None,
    sites: Annotated[int, typer.Option(help="How many sites to draw.", min=1)] = 24,
    packages: Annotated[Path, typer.Option(help="Where FastAPI and python-socketio are installed.")] = _PACKAGES,
) -> None:
    """What customers get during an overload, with the scheduler, with the lanes and without protection."""
    assert isinstance(sys.stdout, io.TextIOWrapper)
    sys.stdout.reconfigure(line_buffering=True)
    chosen_sides = [Side(name) for name in _choose(sides, list(Side))]
    chosen = _choose_cases(servers, cases) if seed is None else [draw_case(seed, number) for number in range(sites)]
    waves = plan_waves(chosen, chosen_sides, parallel, rate)
    if not waves:
        raise typer.BadParameter("none of these cases runs with these servers and sides")
    with tempfile.TemporaryDirectory(prefix="overload-") as directory:
        room = Path(directory)
        bench = OverloadBench(room, Programs(room / "lanes", packages.resolve()), seconds, times)
        if Side.LANES in chosen_sides:
            unpack_lanes(bench.programs.lanes)
        try:
            asyncio.run(_run_waves(bench, waves))
        finally:
            bench.print_table("fixed sites" if seed is None else f"sites of seed {seed}", chosen, chosen_sides)
    if missed := [case.label for case in chosen if bench.has_missed(case)]:
        raise SystemExit(f"The scheduler has missed the goal in: {'; '.join(missed)}")


if __name__ == "__main__":
    clean_exit.run(main)
