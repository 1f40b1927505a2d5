"""Measures what the witness's copy of the WAL costs a healthy cluster.

    ./dev bench witness [--times 5]

It prints commits a second, and how long writes stop for three faults: with a healthy witness, one
that hangs, and one whose WAL takes a round trip of 100 ms.  The clients connect to the nodes.
"""

import json
import os
import statistics
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from typing import Annotated

import typer
from rich.console import Console
from rich.table import Table

from bench.harness import clean_exit

ROOT = Path(__file__).parents[2]
FIGURES = {"commits a second": ".0f", "switchover": ".2f", "kill": ".2f", "power": ".2f"}


def run_round() -> list[dict]:
    argv = [sys.executable, "-P", Path(__file__).with_name("witness_round.py")]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    with subprocess.Popen(argv, cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            output, _ = process.communicate()
        finally:
            # Unlike the kill of `subprocess.run`, this lets it take its cluster down.
            process.terminate()
    if process.returncode:
        sys.exit(f"the round in {ROOT} has failed")
    print(output, end="", file=sys.stderr)
    return [json.loads(line) for line in output.splitlines()]


def main(times: Annotated[int, typer.Option(min=1, max=50)] = 5) -> None:
    """Commits a second and write gaps, by the state of the witness."""
    cases = defaultdict(list)
    for _ in range(times):
        for figures in run_round():
            cases[figures["case"]].append(figures)
    table = Table("", *FIGURES, title=f"median (range) of {times}; gaps in seconds", title_justify="left")
    for case, rounds in cases.items():
        columns = ((form, [each[name] for each in rounds]) for name, form in FIGURES.items())
        cells = (f"{statistics.median(seen):{f}} ({min(seen):{f}} to {max(seen):{f}})" for f, seen in columns)
        table.add_row(case, *cells)
    Console(width=120).print(table)


if __name__ == "__main__":
    clean_exit.run(main)
