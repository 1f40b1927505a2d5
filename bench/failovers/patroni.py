"""Compares Flightmode with Patroni, etcd, PgBouncer and HAProxy.

    sudo ./dev bench patroni [--times 5] [--only memory,cpu,switchover,kill,power,standby,lost]

Each round starts a new cluster of each kind, one at a time.  Each round reverses the order, so a drift hits all alike.
The hosts are network namespaces on one disk: two database nodes, a witness, and the application's with the pooler.
Clients, pooler, replication, etcd and the APIs use TLS.

memory   the PSS of all hosts without PostgreSQL, before the first client.  What processes share counts once.
         The rows `primary` and `witness` show the share of these two hosts.
cpu      all hosts with PostgreSQL, without the clients.  It counts only if they reach their rate without an error.
         Patroni runs with `loop_wait = 1`, not its default of 10.  That raises its CPU.
faults   the longest time in which no commit is acknowledged.  In a power loss the host's network falls silent,
         and then its processes are killed.  It is powered on at the new primary's first commit.
         The host keeps the pages that it has not synced, which a real power loss would drop.
standby  the time from then until etcd names the host as the synchronous standby.
lost     the acknowledged rows that are missing at the end.

It exits with 1 if a figure is missing, or a ledger is wrong.
"""

import compileall
import os
import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path
from statistics import median
from typing import Annotated

import typer
from rich.console import Console
from rich.table import Table

from bench.failovers.patroni_clusters import FlightmodeCluster, PatroniCluster
from bench.failovers.patroni_install import VERSION, install_patroni
from bench.failovers.patroni_round import COMMITS_PER_S, FAULTS
from bench.harness import clean_exit
from flightmode.demo.lab.namespace_lab import NamespaceLab

ROOT = Path(__file__).resolve().parents[2]
ROWS = {
    "memory": ("idle memory without PostgreSQL, MB", ".0f"),
    "primary": ("  on the primary's host, MB", ".0f"),
    "witness": ("  on the witness's host, MB", ".0f"),
    "cpu": (f"CPU at {COMMITS_PER_S} commits a second, % of one core", ".1f"),
    "switchover": ("writes stop: switchover, s", ".2f"),
    "kill": ("writes stop: kill -9 of PostgreSQL, s", ".2f"),
    "power": ("writes stop: power loss, s", ".2f"),
    "standby": ("a synchronous standby after power-on, s", ".1f"),
    "lost": ("acknowledged rows lost", "g"),
}
_MEMORY = ("memory", "primary", "witness")
_MEASURED_WITH = {"standby": ("power",), "lost": FAULTS} | dict.fromkeys(_MEMORY, _MEMORY)

Figures = defaultdict[tuple[str, str], list[float]]
"""The figure of each round, by side and row."""


SIDES = (FlightmodeCluster.name, PatroniCluster.name)


def main(
    times: Annotated[int, typer.Option(min=1, max=50)] = 5,
    only: Annotated[str, typer.Option(help="Comma-separated rows.")] = ",".join(ROWS),
) -> None:
    """CPU, memory and write gaps beside Patroni."""
    rows = {name.strip() for name in only.split(",")}
    if unknown := sorted(rows - ROWS.keys()):
        raise typer.BadParameter(f"no row is named {unknown[0]!r}: use {', '.join(ROWS)}")
    rows |= {"lost", *(other for row in rows for other in _MEASURED_WITH.get(row, ()))}
    if reason := NamespaceLab.unavailable_reason():
        sys.exit(f"this bench can't run here: {reason}")
    install_patroni()
    # pip has compiled Patroni's modules.  The nodes' user can't write ours, and would compile them at each start.
    compileall.compile_dir(ROOT / "flightmode", quiet=1)
    figures, has_failed = Figures(list), False
    for turn in range(times):
        for side in reversed(SIDES) if turn % 2 else SIDES:
            print(f"round {turn + 1} of {times}: {side}", file=sys.stderr)
            began_s = time.monotonic()
            if not _record_round(side, rows, figures):
                print(f"{side} has failed", file=sys.stderr)
                has_failed = True
            print(f"  took {time.monotonic() - began_s:.0f} s", file=sys.stderr)
    table = Table("", *SIDES, title=f"Patroni {VERSION}; median (range) of {times}")
    for row in (each for each in ROWS if each in rows):
        heading, form = ROWS[row]
        table.add_row(heading, *(_describe(figures[side, row], form, times) for side in SIDES))
    Console(width=140).print(table)
    sys.exit(has_failed or any(len(figures[side, row]) < times for side in SIDES for row in rows))


def _record_round(side: str, rows: set[str], figures: Figures) -> bool:
    """Run a round in a process of its own, and return whether it has succeeded."""
    argv = [sys.executable, Path(__file__).with_name("patroni_round.py"), side, *rows]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    # In a session of its own it gets only our signal.  A second one, from Ctrl-C, would interrupt its cleanup.
    with subprocess.Popen(
        argv, cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True, start_new_session=True
    ) as process:
        try:
            for row, figure in map(str.split, process.stdout or ()):
                print(f"  {row} {float(figure):{ROWS[row][1]}}", file=sys.stderr)
                figures[side, row].append(float(figure))
            return process.wait() == 0
        finally:
            process.terminate()
            process.wait()


def _describe(seen: list[float], form: str, times: int) -> str:
    if not seen:
        return "not measured"
    missing = f", only {len(seen)} of {times}" if len(seen) < times else ""
    return f"{median(seen):{form}} ({min(seen):{form}} to {max(seen):{form}}){missing}"


if __name__ == "__main__":
    clean_exit.run(main)
