"""Measures what the entry costs a request, beside gunicorn alone, a plain HAProxy and another commit's entry.

    sudo ./dev bench entry [--rounds 5] [--seconds 10] [--beside ce759504]

wrk asks for a Django page without the database, on kept-alive connections.  The ways take turns in each round.
The entry has its scheduler and its access log, and the CPU time of all its processes counts.  The plain HAProxy only
ends TLS: it has no log and no rules, and reuses its connections to gunicorn.  gunicorn alone speaks plain HTTP.
All programs share this machine's processors.
"""

import http.client
import json
import os
import shutil
import ssl
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from itertools import product
from pathlib import Path
from typing import Annotated, Final

import psutil
import typer

from bench.harness import clean_exit
from bench.harness.other_checkout import ROOT
from bench.harness.scratch import scratch_dir
from bench.web.web_cluster import application
from bench.web.web_site import DOMAIN
from chaos.entries import HAPROXY

CONNECTIONS: Final = (1, 32)
PROGRAMS: Final = ("haproxy", "scheduler", "controller", "nginx")
PLAIN: Final = "plain HAProxy"
_PAGE: Final = "/about"
_PLAIN_PORT: Final = 18445
_QUEUE_LENGTH: Final = Path("/proc/sys/net/unix/max_dgram_qlen")
_SYSTEMD_QUEUE_LENGTH: Final = 512
_REPORT: Final = """done = function(summary, latency)
  local errors = summary.errors
  print(summary.requests, summary.duration / 1e6, latency:percentile(50) / 1e3, latency:percentile(99) / 1e3,
    errors.connect + errors.read + errors.write + errors.status + errors.timeout)
end
"""
_PLAIN_CONFIG: Final = """defaults
    mode http
    timeout connect 2s
    timeout client 60s
    timeout server 60s
listen site
    bind {address}:{port} ssl crt {certificate} alpn h2,http/1.1
    http-request set-header X-Forwarded-Proto https
    server app {app}
"""


@dataclass(frozen=True, slots=True)
class Way:
    """One way to an application."""

    name: str
    place: str
    """The address and the port."""
    pids: Sequence[Mapping[str, int]] = ()
    """For each machine on the way, the first process of each of its programs.  With none, there is no TLS."""


@dataclass(frozen=True, slots=True)
class Run:
    """What one run of wrk has measured."""

    per_s: float
    p50_ms: float
    p99_ms: float
    errors: float
    cpu_us: Mapping[str, float]
    """For one request, by program."""

    @property
    def total_cpu_us(self) -> float:
        return sum(self.cpu_us.values())


def main(
    rounds: Annotated[int, typer.Option(min=1)] = 5,
    seconds: Annotated[int, typer.Option(help="Of each run.", min=1)] = 10,
    beside: Annotated[str, typer.Option(help="The commit whose entry runs too, or '' for none.")] = "ce759504",
) -> None:
    """What the entry costs a request."""
    runs: dict[tuple[int, str], list[Run]] = defaultdict(list)
    load = os.getloadavg()[0]
    _lengthen_datagram_queues()
    with ExitStack() as stack:
        room = scratch_dir("entry-")
        stack.callback(shutil.rmtree, room)
        script = room / "report.lua"
        script.write_text(_REPORT)
        ways = _start_ways(stack, room, beside)
        for way in ways:
            _wait_until_served(way)
            _run_wrk(script, way, max(CONNECTIONS), 1)
        for number in range(rounds):
            first = number % len(ways)
            for connections, way in product(CONNECTIONS, ways[first:] + ways[:first]):
                runs[connections, way.name].append(_run_wrk(script, way, connections, seconds))
    print(f"median (lowest to highest) of {rounds} runs of {seconds} s; load before: {load:.1f}\n")
    _print_speed(runs)
    print()
    _print_cpu(runs)


def _lengthen_datagram_queues() -> None:
    """Do what systemd does on a real machine, in a network namespace.  A short queue wakes the access log too often."""
    if int(_QUEUE_LENGTH.read_text()) >= _SYSTEMD_QUEUE_LENGTH:
        return
    try:
        os.unshare(os.CLONE_NEWNET)
    except PermissionError:
        print(f"{_QUEUE_LENGTH} is low, which costs the controller CPU. As root, the bench raises it.")
        return
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    _QUEUE_LENGTH.write_text(str(_SYSTEMD_QUEUE_LENGTH))


def _start_ways(stack: ExitStack, room: Path, beside: str) -> list[Way]:
    app, own, other = _start_side(stack, room / "this", ROOT)
    address = app.place.partition(":")[0]
    config = room / "plain.cfg"
    certificate = room / "this" / "site.pem"
    config.write_text(_PLAIN_CONFIG.format(address=address, port=_PLAIN_PORT, certificate=certificate, app=app.place))
    plain = stack.enter_context(subprocess.Popen([HAPROXY, "-db", "-f", config]))
    stack.callback(plain.terminate)
    ways = [app, Way(PLAIN, f"{address}:{_PLAIN_PORT}", [{"haproxy": plain.pid}]), own, other]
    if beside:
        _unpack_commit(beside, room / "checkout")
        _, old, _ = _start_side(stack, room / "beside", room / "checkout")
        ways.append(Way(f"the entry of {beside}", old.place, old.pids))
    return ways


def _start_side(stack: ExitStack, room: Path, checkout: Path) -> tuple[Way, Way, Way]:
    """Start a checkout's two entries, and an application beside the first.  Return the three ways to that."""
    room.mkdir()
    argv = [sys.executable, "-P", str(Path(__file__).with_name("entry_side.py")), str(room)]
    environment = os.environ | {"PYTHONPATH": str(checkout)}
    pipe = subprocess.PIPE
    side = subprocess.Popen(argv, cwd=checkout, env=environment, stdin=pipe, stdout=pipe, start_new_session=True)
    stack.enter_context(side)
    if side.stdout is None or not (line := side.stdout.readline()):
        raise SystemExit(f"the entries of {checkout} have not started")
    started = json.loads(line)
    own, other = started["addresses"]
    app = f"{own}:{started['port']}"
    stack.enter_context(application(room / "shop", "web1", app))
    return (
        Way("gunicorn alone", app),
        Way("its entry", f"{own}:{started['https_port']}", started["pids"][:1]),
        Way("the other entry", f"{other}:{started['https_port']}", started["pids"]),
    )


def _unpack_commit(commit: str, directory: Path) -> None:
    """Unpack a commit's code.  Its entry needs no compiled part of its own."""
    archive = subprocess.check_output(["git", "archive", commit, "flightmode", "chaos"], cwd=ROOT)
    directory.mkdir()
    subprocess.run(["tar", "-x"], cwd=directory, input=archive, check=True)
    for native in (ROOT / "flightmode").glob("_native*.so"):
        shutil.copy(native, directory / "flightmode")


def _wait_until_served(way: Way) -> None:
    tls = ssl.create_default_context()
    tls.check_hostname = False
    tls.verify_mode = ssl.CERT_NONE
    ends_s = time.monotonic() + 60
    while time.monotonic() < ends_s:
        link = (
            http.client.HTTPSConnection(way.place, context=tls) if way.pids else http.client.HTTPConnection(way.place)
        )
        with closing(link), suppress(ConnectionError):
            link.request("GET", _PAGE, headers={"Host": DOMAIN})
            if link.getresponse().status == 200:
                return
        time.sleep(0.2)
    raise TimeoutError(f"{way.name} does not serve")


def _run_wrk(script: Path, way: Way, connections: int, seconds: int) -> Run:
    argv = ["wrk", "-t1", f"-c{connections}", f"-d{seconds}s", "-s", str(script), "-H", f"Host: {DOMAIN}"]
    argv.append(f"{'https' if way.pids else 'http'}://{way.place}{_PAGE}")
    before_s = _read_cpu_s(way)
    printed = subprocess.check_output(argv, text=True)
    if way.pids and way.name != PLAIN:
        # The controller writes the access log once a second.  That work belongs to this run.
        time.sleep(1)
    requests, took_s, p50_ms, p99_ms, errors = map(float, printed.splitlines()[-1].split())
    cpu_us = {program: (cpu_s - before_s[program]) * 1e6 / requests for program, cpu_s in _read_cpu_s(way).items()}
    return Run(requests / took_s, p50_ms, p99_ms, errors, cpu_us)


def _read_cpu_s(way: Way) -> dict[str, float]:
    """Return the time that each program has used, in the kernel too, with all its processes."""
    cpu_s = dict.fromkeys(PROGRAMS, 0.0)
    for machine in way.pids:
        for program, pid in machine.items():
            first = psutil.Process(pid)
            for process in (first, *first.children(recursive=True)):
                times = process.cpu_times()
                cpu_s[program] += times.user + times.system + times.children_user + times.children_system
    return cpu_s


def _print_speed(runs: Mapping[tuple[int, str], Sequence[Run]]) -> None:
    print("| connections | way | requests a second | p50, ms | p99, ms | errors |")
    print("|---|---|---|---|---|---|")
    for (connections, name), rounds in runs.items():
        per_s = _format_spread([run.per_s for run in rounds], 0)
        p50 = _format_spread([run.p50_ms for run in rounds], 2)
        p99 = _format_spread([run.p99_ms for run in rounds], 2)
        print(f"| {connections} | {name} | {per_s} | {p50} | {p99} | {sum(run.errors for run in rounds):.0f} |")


def _print_cpu(runs: Mapping[tuple[int, str], Sequence[Run]]) -> None:
    """Each ratio is of two runs in the same round."""
    print(f"| connections | way | CPU for a request, µs | ratio to {PLAIN} | {' | '.join(PROGRAMS)} |")
    print("|---" * (4 + len(PROGRAMS)) + "|")
    for (connections, name), rounds in runs.items():
        totals = [run.total_cpu_us for run in rounds]
        if any(totals):
            ratios = [total / plain.total_cpu_us for total, plain in zip(totals, runs[connections, PLAIN], strict=True)]
            shares = (f"{statistics.median(run.cpu_us[program] for run in rounds):.0f}" for program in PROGRAMS)
            cells = (str(connections), name, _format_spread(totals, 0), _format_spread(ratios, 2), *shares)
            print(f"| {' | '.join(cells)} |")


def _format_spread(values: Sequence[float], digits: int) -> str:
    return f"{statistics.median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


if __name__ == "__main__":
    clean_exit.run(main)
