"""Measures requests a second and latency through the entry, beside gunicorn alone.

    ./dev bench entry [--rounds 5] [--seconds 10]

wrk asks for a Django page without the database, on kept-alive connections.  The ways take turns in
each round.  gunicorn alone speaks plain HTTP, so the entry's figures include the cost of TLS.
All programs share this machine's processors.
"""

import http.client
import os
import shutil
import statistics
import subprocess
import time
from collections import defaultdict
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer

from bench.harness import clean_exit
from bench.harness.scratch import scratch_dir
from bench.web.web_cluster import application
from bench.web.web_site import DOMAIN
from chaos.entries import Entry, real_entries

CONNECTIONS = (1, 32)
_REPORT = """done = function(summary, latency)
  local errors = summary.errors
  print(summary.requests / summary.duration * 1e6, latency:percentile(50) / 1e3,
    latency:percentile(99) / 1e3,
    errors.connect + errors.read + errors.write + errors.status + errors.timeout)
end
"""


@dataclass(frozen=True, slots=True)
class Run:
    """What one run of wrk has measured."""

    per_s: float
    p50_ms: float
    p99_ms: float
    errors: float


def main(
    rounds: Annotated[int, typer.Option(min=1)] = 5,
    seconds: Annotated[int, typer.Option(help="Of each run.", min=1)] = 10,
) -> None:
    """What the entry costs a request."""
    runs: dict[tuple[int, str], list[Run]] = defaultdict(list)
    load = os.getloadavg()[0]
    with ExitStack() as stack:
        room = scratch_dir("entry-")
        stack.callback(shutil.rmtree, room)
        script = room / "report.lua"
        script.write_text(_REPORT)
        ways = _ways(stack, room)
        for url in ways.values():
            _wrk(script, url, max(CONNECTIONS), 1)
        for number in range(rounds):
            turn = [*ways][number % len(ways) :] + [*ways][: number % len(ways)]
            for connections, way in ((each, way) for each in CONNECTIONS for way in turn):
                runs[connections, way].append(_wrk(script, ways[way], connections, seconds))
    print(f"median (lowest to highest) of {rounds} runs of {seconds} s; load before: {load:.1f}\n")
    print("| connections | way | requests a second | p50, ms | p99, ms | errors |")
    print("|---|---|---|---|---|---|")
    for (connections, way), some in runs.items():
        per_s = _spread([each.per_s for each in some], 0)
        p50, p99 = (_spread([getattr(e, key) for e in some], 2) for key in ("p50_ms", "p99_ms"))
        errors = sum(each.errors for each in some)
        print(f"| {connections} | {way} | {per_s} | {p50} | {p99} | {errors:.0f} |")


def _ways(stack: ExitStack, room: Path) -> dict[str, str]:
    """Start two entries and one application.  Return the URL of each way to it."""
    entries = stack.enter_context(real_entries(room, 2))
    (own, other), site = entries, entries.site
    stack.enter_context(application(room / "shop", own.name, f"{own.address}:{site.port}"))
    trust = entries.trust()
    trust.check_hostname = False

    def serves(entry: Entry) -> bool:
        link = http.client.HTTPSConnection(entry.address, site.https_port, context=trust)
        with closing(link):
            link.request("GET", "/about", headers={"Host": DOMAIN})
            return link.getresponse().status == 200

    ends_s = time.monotonic() + 60
    while not (serves(own) and serves(other)):
        if time.monotonic() > ends_s:
            raise TimeoutError((room / "shop" / "gunicorn.log").read_text())
        time.sleep(0.2)
    return {
        "gunicorn alone": f"http://{own.address}:{site.port}/about",
        "its entry": f"https://{own.address}:{site.https_port}/about",
        "the other entry": f"https://{other.address}:{site.https_port}/about",
    }


def _wrk(script: Path, url: str, connections: int, seconds: int) -> Run:
    argv = ["wrk", "-t1", f"-c{connections}", f"-d{seconds}s", "-s", str(script)]
    argv += ["-H", f"Host: {DOMAIN}", url]
    printed = subprocess.run(argv, check=True, capture_output=True, text=True).stdout
    return Run(*map(float, printed.splitlines()[-1].split()))


def _spread(values: list[float], digits: int) -> str:
    middle, low, high = (f"{f(values):.{digits}f}" for f in (statistics.median, min, max))
    return f"{middle} ({low} to {high})"


if __name__ == "__main__":
    clean_exit.run(main)
