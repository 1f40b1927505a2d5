"""Measures with pgbench what `postgres.tune` gains, for a machine of a given size.

    ./dev bench postgres_settings [--memory-mb 4096] [--scale 30] [--rounds 5] [--seconds 10]

The settings take turns on one server, which is restarted and warmed before each turn.  Its data
are on the disk, and commits are flushed.  They also fit into the kernel's cache, so a page that is
not in `shared_buffers` costs a copy and a checksum, and no read from the disk.
"""

import re
import statistics
import subprocess
import tempfile
from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path

from bench.harness import clean_exit
from bench.harness.postgres_servers import BIN, HOST, Server, give, server_user
from flightmode.model.postgres_tuning import BUFFERS, add_tuned_settings
from flightmode.postgres.memory_settings import fit_buffers_mb, settings_for_memory
from flightmode.postgres.settings import quote_conf_value

AS_ON_A_NODE = "fsync = on\nfull_page_writes = on\nwal_log_hints = on\nwal_buffers = 16MB\nmax_wal_size = 1GB\n"
LOADS = {
    "one row": "\\set id random(1, 100000 * :scale)\nSELECT abalance FROM pgbench_accounts WHERE aid = :id;\n",
    "100 scattered rows": "\\set id random(1, 1000 * :scale)\n"
    "SELECT sum(abalance) FROM pgbench_accounts WHERE aid % (1000 * :scale) = :id;\n",
    "TPC-B": "",
}
"""pgbench's scripts.  An empty one is its default."""
PAGES = "SELECT sum(blks_read)::float8 FROM pg_stat_database"
WARM = "SELECT pg_prewarm(oid) FROM pg_class WHERE relname LIKE 'pgbench%'"


def pgbench(server: Server, *arguments: str, script: str = "") -> str:
    argv = [str(BIN / "pgbench"), "-h", HOST, "-p", str(server.port), "-U", "postgres", *arguments, "postgres"]
    return subprocess.run(argv, input=script, check=True, capture_output=True, text=True).stdout


def fill(server: Server, scale: int) -> None:
    server.create()
    checksums = [str(BIN / "pg_checksums"), "--enable", "--no-sync", str(server.data)]
    subprocess.run(checksums, check=True, capture_output=True, user=server_user(), cwd="/tmp")
    server.start()
    pgbench(server, "--initialize", "--quiet", f"--scale={scale}")
    scattered = f"CREATE INDEX pgbench_scattered ON pgbench_accounts ((aid % {1000 * scale}))"
    server.sql(scattered, "ANALYZE", "CREATE EXTENSION pg_prewarm")


def restart_with(server: Server, settings: Mapping[str, str]) -> None:
    server.stop()
    lines = (f"{name} = {quote_conf_value(value)}\n" for name, value in settings.items())
    (server.data / "postgresql.auto.conf").write_text("".join(lines))
    server.start()
    server.sql(WARM)


def count_read_pages(server: Server) -> float:
    with server.connect() as link:
        ((pages,),) = link.execute(PAGES).fetchall()
    assert isinstance(pages, float)
    return pages


def run_load(server: Server, script: str, scale: int, seconds: int) -> tuple[float, float]:
    """Return the transactions a second, and the pages that each did not find in `shared_buffers`."""
    before = count_read_pages(server)
    own = ("--file=-", f"--scale={scale}") if script else ()
    said = pgbench(server, "--no-vacuum", "--client=4", f"--time={seconds}", *own, script=script)
    tps = float(re.findall(r"^tps = ([\d.]+)", said, re.MULTILINE)[0])
    return tps, (count_read_pages(server) - before) / (tps * seconds)


def main(memory_mb: int = 4096, scale: int = 30, rounds: int = 5, seconds: int = 10) -> None:
    """Each unit of `scale` is 16 MB of data."""
    usual = settings_for_memory(memory_mb)
    tuned = add_tuned_settings({**usual, BUFFERS: f"{fit_buffers_mb(memory_mb)}MB"})
    sides = {"untuned": usual, "tuned, 128MB": {**tuned, BUFFERS: "128MB"}, f"tuned, {tuned[BUFFERS]}": tuned}
    found: defaultdict[tuple[str, str], list[tuple[float, float]]] = defaultdict(list)
    with tempfile.TemporaryDirectory(prefix="fm-settings-", dir="/var/tmp") as base:
        give(Path(base))
        server = Server(Path(base), "data", settings=AS_ON_A_NODE)
        try:
            fill(server, scale)
            for turn in range(rounds):
                for side in reversed(sides) if turn % 2 else sides:
                    restart_with(server, sides[side])
                    for load, script in LOADS.items():
                        found[load, side].append(run_load(server, script, scale, seconds))
        finally:
            server.stop(immediate=True)
    print(f"{'load':20}{'settings':16}{'a second: median (range)':30}pages read, each")
    for load in LOADS:
        for side in sides:
            tps, pages = zip(*found[load, side], strict=True)
            spread = f"{statistics.median(tps):.0f} ({min(tps):.0f} to {max(tps):.0f})"
            print(f"{load:20}{side:16}{spread:30}{statistics.median(pages):.2f}")


if __name__ == "__main__":
    clean_exit.run(main)
