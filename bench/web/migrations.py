"""Deploys migrations of a large table on hosts, and measures what customers get meanwhile.

    ./dev bench migrations [--beside CHECKOUT [--skip-this]] [--rows N] [--only NAME...] [--verbose] [--keep]

It needs root.  Two projects take turns behind the entries of two machines, with the settings that `init` writes: Django
with psycopg, and Starlette with SQLAlchemy, Alembic and asyncpg.  Each has a table and a worker, and the page of the
health check reads that table.  Ten customers read and insert, 20 times a second in all, and wait for up to 60 s.

Each case changes the model, lets `makemigrations` or `alembic revision --autogenerate` write the migration, and deploys
it.  It passes if no request fails or waits over 5 s, and either it was deployed or nothing has changed.  The commit of
a deploy that changed nothing is taken back.  Failed tasks are counted, but not judged.

Without --only, it runs ten such cases, `AddIndexConcurrently` beside a report, and an index with `deploy --pause`.
`failover` and `conductor-killed` run only if named.  They kill that process when the deploy begins to hold requests,
and pass if the site recovers, and the deploy or its repetition succeeds.

The other checkout runs after this one's cluster is gone.  The hosts have no network delay and no disk flushes.
The status is 1 if a case of this checkout has failed.
"""

import io
import os
import sys
import traceback
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated

import typer

from bench.harness import clean_exit
from bench.harness.other_checkout import ROOT
from bench.harness.postgres_servers import Server, room
from bench.web.migrations_cases import CASES, USUAL_CASES, MigrationBench
from bench.web.migrations_cluster import boot_cluster

Results = list[tuple[str, str, str]]
"""Each case's name, verdict and figures."""


@contextmanager
def start_scratch_server() -> Iterator[Server]:
    """Start the database with which Alembic compares the models."""
    with room("fm-migrations-") as base:
        server = Server(base, "scratch", library=False)
        server.create()
        server.start()
        try:
            yield server
        finally:
            server.stop()


def run_named_case(bench: MigrationBench, name: str) -> tuple[str, str, str]:
    """An exception fails only this case."""
    print(f"\n{name}, load {os.getloadavg()[0]:.1f} on {os.cpu_count()} processors")
    try:
        verdict, figures = bench.run_case(CASES[name])
    except Exception as error:
        traceback.print_exc(file=sys.stdout)
        verdict = "FAILED (the bench could not finish it)"
        figures = f"{type(error).__name__}: {str(error).rpartition('\n')[2][:200]}"
    print(f"{name}: {verdict}")
    return name, verdict, figures


def read_case_names(pipe: Path) -> Iterator[str]:
    """Yield the names that are typed, or without a terminal written to a named pipe, until `quit`."""
    if not sys.stdin.isatty():
        os.mkfifo(pipe)
    where = "here" if sys.stdin.isatty() else f"to {pipe}"
    while True:
        print(f"\nWaiting: write names of cases, or quit, {where}")
        for name in (sys.stdin.readline() or "quit" if sys.stdin.isatty() else pipe.read_text()).split():
            if name == "quit":
                return
            if name in CASES:
                yield name
            else:
                print(f"{name} is none of: {' '.join(CASES)}")


def print_results(side: Path, results: Results) -> None:
    print(f"\n{side}")
    for name, verdict, figures in results:
        print(f"{name}: {verdict}\n  {figures}")


def measure_checkout(side: Path, names: Sequence[str], rows: int, *, is_verbose: bool, keeps: bool) -> Results:
    """Run the cases on a new cluster of that checkout."""
    print(f"\n{side}")
    results = Results()
    with start_scratch_server() as scratch, boot_cluster(side, is_verbose=is_verbose) as cluster:
        bench = MigrationBench(cluster, scratch, rows)
        for name in names:
            results.append(run_named_case(bench, name))
            if results[-1][1] != "skipped" and "entries" not in bench.done:
                print("The cluster has not served a release, so the other cases are left out.")
                break
        if keeps:
            print_results(side, results)
            cluster.print_access()
            results += (run_named_case(bench, name) for name in read_case_names(cluster.repository.with_name("cases")))
    return results


def main(
    more: Annotated[list[str] | None, typer.Argument(help="Further names for --only.", show_default=False)] = None,
    only: Annotated[list[str] | None, typer.Option(help=f"Run these cases: {', '.join(CASES)}.")] = None,
    beside: Annotated[Path | None, typer.Option(help="Another checkout, with its .venv.", exists=True)] = None,
    skip_this: Annotated[bool, typer.Option(help="Run only the checkout of --beside.")] = False,
    rows: Annotated[int, typer.Option(min=1)] = 5_000_000,
    verbose: Annotated[bool, typer.Option(help="Print the commands' lines with their times.")] = False,
    keep: Annotated[bool, typer.Option(help="Keep the cluster, and run further cases until `quit`.")] = False,
) -> None:
    """Run the cases on this checkout, and then on the other."""
    assert isinstance(sys.stdout, io.TextIOWrapper)
    sys.stdout.reconfigure(line_buffering=True)
    names = [*(only or ()), *(more or ())] or USUAL_CASES
    if unknown := [name for name in names if name not in CASES]:
        raise typer.BadParameter(f"{', '.join(unknown)}: the cases are {', '.join(CASES)}")
    if skip_this and beside is None:
        raise typer.BadParameter("--skip-this needs --beside")
    sides = [*([] if skip_this else [ROOT]), *([beside.resolve()] if beside else [])]
    results = dict[Path, Results]()
    try:
        for side in sides:
            results[side] = measure_checkout(side, names, rows, is_verbose=verbose, keeps=keep)
    finally:
        for side, each in results.items():
            print_results(side, each)
    if any(verdict.startswith("FAILED") for _, verdict, _ in results.get(ROOT, ())):
        raise SystemExit(f"cases have failed with {ROOT}")


if __name__ == "__main__":
    clean_exit.run(main)
