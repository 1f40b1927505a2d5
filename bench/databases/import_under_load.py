"""Imports a database under load into a real cluster, as a role that is no superuser.

    ./dev bench import_under_load [--scale 70]

pgbench fills the source, and writes to it until `--finish`.  Scale 70 is 1 GB.  The rows of both
sides are then compared again, without the import's own hashes.  Exits with 1 if they differ.
"""

import argparse
import asyncio
import hashlib
import os
import signal
import subprocess
import sys
import time

import psycopg

from bench.harness.build_label import label_other_build
from bench.harness.postgres_servers import BIN
from flightmode.demo.lab.loopback_lab import LoopbackLab
from tests.integration.import_bed import PASSWORD, Managed, managed, over_ssh
from tests.integration.live_cluster import SLOW_DETECTION, Live, live

TABLES = ("pgbench_accounts", "pgbench_branches", "pgbench_tellers", "pgbench_history")
_COMMAND_S = 3600.0


def contents(conninfo: str, database: str) -> dict[str, tuple[int, str]]:
    """Return the number of rows, and the SHA-256 of the sorted rows, of each table."""
    found = {}
    with psycopg.connect(conninfo, dbname=database) as link:
        for table in TABLES:
            order = "1, 2, 3, 4, 5" if table == "pgbench_history" else "1"
            query = f"COPY (SELECT * FROM {table} ORDER BY {order}) TO STDOUT"
            digest, count = hashlib.sha256(), 0
            with link.cursor().copy(query.encode()) as copy:
                for row in copy:
                    digest.update(row)
                    count += 1
            found[table] = (count, digest.hexdigest()[:16])
    return found


async def timed(here: Live, *words: str) -> None:
    """Run `flightmode import`, and print its output and its duration."""
    began_s = time.monotonic()
    ran = await here.types("import", *words, within_s=_COMMAND_S)
    print(f"{ran.err}{ran.out}== import {words[-1]}: {time.monotonic() - began_s:.1f} s", flush=True)
    if ran.status != 0:
        raise SystemExit(ran.status)


async def measure(source: Managed, rate: int) -> bool:
    """Import while pgbench writes.  Return whether the rows are equal and no write has failed."""
    async with live(LoopbackLab, timing=SLOW_DETECTION) as here, over_ssh(here.toml):
        # Not earlier: the agents would inherit it, and send it to each other.
        os.environ["PGPASSWORD"] = PASSWORD
        argv = ["--no-vacuum", "--client=4", f"--rate={rate}", "--time=86400", source.url]
        load = await asyncio.create_subprocess_exec(BIN / "pgbench", *argv, stdout=subprocess.PIPE)
        try:
            await timed(here, source.url, "--follow")
            await timed(here, "--status")
        finally:
            if load.returncode is None:
                # pgbench takes this signal for the end of its time, and prints its summary.
                load.send_signal(signal.SIGALRM)
            print((await load.communicate())[0].decode())
        await timed(here, "--finish")
        picture = await here.whole()
        theirs, ours = await asyncio.gather(
            asyncio.to_thread(contents, source.url, "legacy"),
            asyncio.to_thread(contents, here.cluster.conninfo(picture.state.leader), "shop"),
        )
    for table in TABLES:
        print(f"{table}: source {theirs[table]}, cluster {ours[table]}")
    return theirs == ours and load.returncode == 0 and not source.leftovers()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", type=int, default=70)
    parser.add_argument("--rate", type=int, default=100, help="transactions a second")
    options = parser.parse_args()
    with managed() as source:
        fill = ["--initialize", "--init-steps=dtGp", f"--scale={options.scale}"]
        subprocess.run([BIN / "pgbench", *fill, source.url_with_password], check=True)
        asked = "SELECT pg_size_pretty(pg_database_size('legacy')), current_setting('is_superuser')"
        print("size and superuser:", *source.sql(asked)[0], flush=True)
        is_equal = asyncio.run(measure(source, options.rate))
    print("equal" if is_equal else "NOT EQUAL, or the load has failed")
    sys.exit(0 if is_equal else 1)


if __name__ == "__main__":
    with label_other_build():
        main()
