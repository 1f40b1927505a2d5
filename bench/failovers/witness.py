"""Measures what the witness's copy of the WAL costs a healthy cluster.

    ./dev bench witness [--beside CHECKOUT] [--times 5]

It prints commits a second, and how long writes stop for three faults: with a healthy witness, one
that hangs, and one whose WAL takes a round trip of 100 ms.  The clients connect to the nodes.

`--beside` names a checkout of e7cd0cbe.  Its clusters then take turns with this tree's.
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


def run_round(tree: Path) -> list[dict]:
    argv = [sys.executable, "-P", Path(__file__).with_name("witness_round.py"), *["older"] * (tree != ROOT)]
    environment = os.environ | {"PYTHONPATH": str(tree)}
    with subprocess.Popen(argv, cwd=tree, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            output, _ = process.communicate()
        finally:
            # Unlike the kill of `subprocess.run`, this lets it take its cluster down.
            process.terminate()
    if process.returncode:
        sys.exit(f"the round in {tree} has failed")
    print(output, end="", file=sys.stderr)
    return [json.loads(line) for line in output.splitlines()]


def main(
    beside: Annotated[Path | None, typer.Option(exists=True, file_okay=False, resolve_path=True)] = None,
    times: Annotated[int, typer.Option(min=1, max=50)] = 5,
) -> None:
    """Commits a second and write gaps, by the state of the witness."""
    cases = defaultdict(list)
    for _ in range(times):
        for tree in (ROOT,) if beside is None else (beside, ROOT):
            for figures in run_round(tree):
                cases[figures["case"]].append(figures)
    table = Table("", *FIGURES, title=f"median (range) of {times}; gaps in seconds", title_justify="left")
    for case, rounds in cases.items():
        columns = ((form, [each[name] for each in rounds]) for name, form in FIGURES.items())
        cells = (f"{statistics.median(seen):{f}} ({min(seen):{f}} to {max(seen):{f}})" for f, seen in columns)
        table.add_row(case, *cells)
    Console(width=120).print(table)


if __name__ == "__main__":
    clean_exit.run(main)
