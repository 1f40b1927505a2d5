"""Runs a foreign test suite on a real cluster, directly and through its proxy, and compares the runs.

    ./dev run python -m tests.parity.drivers SUITE SOURCE --python VENV/bin/python --keep DIRECTORY

contributing/driver-suites.md says where the suites come from, and what VENV needs.  Prints each
test whose outcome differs through the proxy.
"""

import asyncio
import json
import shutil
import sys
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Annotated

import psycopg
import typer
from psycopg.conninfo import make_conninfo

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from bench.harness import clean_exit
from bench.harness.ports import free_port
from bench.harness.postgres_servers import HOST, give
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import APP, NODES
from flightmode.demo.lab.loopback_lab import LoopbackLab
from tests.integration.live_cluster import BIN, SLOW_DETECTION
from tests.parity.foreign_suites import SUITES, Outcomes, SuiteRun

PARAMETERS = {"max_prepared_transactions": "10", "max_connections": "100", "jit": "off"}


def main(
    suite: Annotated[str, typer.Argument(help=", ".join(SUITES))],
    source: Path,
    *,
    keep: Annotated[Path, typer.Option(help="For each run's output. The server's user must be able to reach it.")],
    python: Annotated[Path, typer.Option(help="Of an environment that has the driver.")] = Path(sys.executable),
    ways: Annotated[str, typer.Option(help="direct, and the proxy's pool modes.")] = "direct,transaction",
    only: Annotated[str, typer.Option(help="The tests to run, as the suite's own runner names them.")] = "",
) -> None:
    """Run a suite in each way, and compare all its runs in --keep with the direct one."""
    if suite not in SUITES:
        raise typer.BadParameter(f"the suites are {', '.join(SUITES)}")
    source, python = source.resolve(), python.absolute()

    async def run_on_cluster(way: str, home: Path) -> Outcomes:
        async with _start_cluster(way, home) as conninfo:
            return SUITES[suite](SuiteRun(source, python, conninfo, only.split(), home))

    for way in ways.split(","):
        home = keep.resolve() / f"{suite}-{way}"
        if home.exists():
            shutil.rmtree(home)
        home.mkdir(parents=True)
        give(home)
        print(f"{way}: the suite writes to {home / 'log'}", flush=True)
        found = asyncio.run(run_on_cluster(way, home))
        if "passed" not in found.values():
            raise SystemExit(f"{way}: no test has passed, so the suite did not run")
        (home / "outcomes.json").write_text(json.dumps(found))
        print(f"{way}: {dict(Counter(outcome.split()[0] for outcome in found.values()))}", flush=True)
    files = keep.glob(f"{suite}-*/outcomes.json")
    runs = {file.parent.name.partition("-")[2]: json.loads(file.read_text()) for file in files}
    direct = runs.pop("direct", None)
    if direct is None or not runs:
        print(f"nothing is compared: {keep} needs a direct run and one through the proxy")
        return
    for way, found in runs.items():
        _print_differences(way, direct, found)


@asynccontextmanager
async def _start_cluster(way: str, logs: Path) -> AsyncIterator[str]:
    """Start the demo's cluster, and yield the address for the suite.  The suites need a superuser."""
    async with (
        LoopbackLab(NODES if way == "direct" else (*NODES, APP)) as lab,
        DemoCluster(lab, BIN, timing=SLOW_DETECTION, parameters=PARAMETERS) as cluster,
    ):
        port = free_port()
        if way != "direct":
            # The file ends with its table [proxy].
            with (cluster.directory / "app.toml").open("a") as toml:
                toml.write(f'port = {port}\npool_mode = "{way}"\n')
        await cluster.start()
        await cluster.make_database()
        leader = (await cluster.wait_until(lambda state: state.is_healthy, "a healthy cluster")).state.leader
        await cluster.run_sql_as_superuser(leader, "ALTER ROLE app SUPERUSER")
        if way == "direct":
            yield cluster.conninfo(leader)
            return
        conninfo = make_conninfo(cluster.proxy_conninfo(), host=HOST, port=port)
        _require_library(conninfo)
        yield conninfo
        shutil.copy(cluster.directory / APP / "proxy.log", logs)


def _require_library(conninfo: str) -> None:
    with psycopg.connect(conninfo) as connection:
        if connection.execute("SHOW local_preload_libraries").fetchone() == ("",):
            raise SystemExit("the proxy's sessions lack the server library, so this is not the path that ships")


def _print_differences(way: str, direct: Outcomes, found: Outcomes) -> None:
    differing = [name for name in direct | found if found.get(name) != direct.get(name)]
    print(f"{way}: {len(differing)} of {len(direct)} differ from direct")
    for name in differing:
        print(f"  {name}: {direct.get(name, 'not run')} direct, {found.get(name, 'not run')} through the proxy")


if __name__ == "__main__":
    clean_exit.run(main)
