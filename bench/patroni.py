"""Compares Flightmode with Patroni, etcd, PgBouncer and HAProxy.

    sudo ./dev bench patroni [--times 5] [--only memory,cpu,switchover,kill,power,standby,lost] [--beside CHECKOUT]

`--beside` adds a third side: a checkout of e7cd0cbe, with a release build in its own .venv.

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
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Annotated

import clean_exit
import typer
from patroni_clusters import FlightmodeCluster, PatroniCluster
from patroni_install import VERSION, install_patroni
from patroni_round import COMMITS_PER_S, FAULTS
from rich.console import Console
from rich.table import Table

from flightmode.demo.lab.namespace_lab import NamespaceLab

ROOT = Path(__file__).resolve().parents[1]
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


@dataclass(frozen=True, slots=True)
class Side:
    """A column of the table, and how its rounds are started."""

    name: str
    kind: str
    tree: Path = ROOT
    python: Path = Path(sys.executable)
    script: str = "patroni_round.py"


SIDES = tuple(Side(kind.name, kind.name) for kind in (FlightmodeCluster, PatroniCluster))


def main(
    times: Annotated[int, typer.Option(min=1, max=50)] = 5,
    only: Annotated[str, typer.Option(help="Comma-separated rows.")] = ",".join(ROWS),
    beside: Annotated[Path | None, typer.Option(exists=True, file_okay=False, resolve_path=True)] = None,
) -> None:
    """CPU, memory and write gaps beside Patroni."""
    rows = {name.strip() for name in only.split(",")}
    if unknown := sorted(rows - ROWS.keys()):
        raise typer.BadParameter(f"no row is named {unknown[0]!r}: use {', '.join(ROWS)}")
    rows |= {"lost", *(other for row in rows for other in _MEASURED_WITH.get(row, ()))}
    sides = SIDES if beside is None else (_find_old_side(beside), *SIDES)
    if reason := NamespaceLab.unavailable_reason():
        sys.exit(f"this bench can't run here: {reason}")
    install_patroni()
    # pip has compiled Patroni's modules.  The nodes' user can't write ours, and would compile them at each start.
    for tree in {side.tree for side in sides}:
        compileall.compile_dir(tree / "flightmode", quiet=1)
    figures, has_failed = Figures(list), False
    for turn in range(times):
        for side in reversed(sides) if turn % 2 else sides:
            print(f"round {turn + 1} of {times}: {side.name}", file=sys.stderr)
            began_s = time.monotonic()
            if not _record_round(side, rows, figures):
                print(f"{side.name} has failed", file=sys.stderr)
                has_failed = True
            print(f"  took {time.monotonic() - began_s:.0f} s", file=sys.stderr)
    table = Table("", *(side.name for side in sides), title=f"Patroni {VERSION}; median (range) of {times}")
    for row in (each for each in ROWS if each in rows):
        heading, form = ROWS[row]
        table.add_row(heading, *(_describe(figures[side.name, row], form, times) for side in sides))
    Console(width=140).print(table)
    sys.exit(has_failed or any(len(figures[side.name, row]) < times for side in sides for row in rows))


def _find_old_side(tree: Path) -> Side:
    """A node runs the fence that is beside its Python.  With our Python, the old release would get today's fence."""
    programs = tree / ".venv" / "bin"
    if not (tree / "flightmode" / "config" / "derive.py").exists():
        raise typer.BadParameter(f"{tree} is not a checkout of e7cd0cbe")
    if not (programs / "flightmode-fence").exists():
        raise typer.BadParameter(f"{tree} is not built: run `./dev bench failover --help` there")
    return Side("e7cd0cbe", FlightmodeCluster.name, tree, programs / "python", "patroni_old_names.py")


def _record_round(side: Side, rows: set[str], figures: Figures) -> bool:
    """Run a round in a process of its own, and return whether it has succeeded."""
    argv = [side.python, ROOT / "bench" / side.script, side.kind, *rows]
    environment = os.environ | {"PYTHONPATH": str(side.tree)}
    # In a session of its own it gets only our signal.  A second one, from Ctrl-C, would interrupt its cleanup.
    with subprocess.Popen(
        argv, cwd=side.tree, env=environment, stdout=subprocess.PIPE, text=True, start_new_session=True
    ) as process:
        try:
            for row, figure in map(str.split, process.stdout or ()):
                print(f"  {row} {float(figure):{ROWS[row][1]}}", file=sys.stderr)
                figures[side.name, row].append(float(figure))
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
