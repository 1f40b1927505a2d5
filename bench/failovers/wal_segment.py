"""Measures how long a finished WAL segment takes to a distant standby, while commits wait.

    ./dev bench wal_segment [--round-trip-ms 100 --jitter-ms 5 --loss-percent 1] [--times 5]

No PostgreSQL runs.  One TCP connection carries twenty small messages, like commits, and then the
4 MB of a segment.  That is repeated with each of TCP's congestion controls.
"""

import asyncio
import statistics
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated

import typer

from bench.harness import clean_exit
from bench.harness import distance_options as far
from chaos.delay_line import Distance
from chaos.distant_lab import DistantLab

_STANDBY = """
import socket, sys
with socket.create_server((sys.argv[1], 5432)) as server:
    print(flush=True)
    link, _ = server.accept()
    while length := link.recv(4, socket.MSG_WAITALL):
        link.recv(int.from_bytes(length), socket.MSG_WAITALL)
        link.sendall(b"k")
"""
_PRIMARY = """
import socket, sys, time
link = socket.create_connection((sys.argv[1], 5432))
link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
for _ in range(int(sys.argv[2])):
    for length in (2000,) * 20 + (4 << 20,):
        began_s = time.monotonic()
        link.sendall(length.to_bytes(4) + bytes(length))
        assert link.recv(1)
    print(time.monotonic() - began_s)
"""


def main(
    round_trip_ms: far.RoundTrip = 100.0,
    jitter_ms: far.Jitter = 0.0,
    loss_percent: far.Loss = 0.0,
    times: Annotated[int, typer.Option(min=1, max=100)] = 5,
) -> None:
    """The time of one segment, with CUBIC and with BBR."""
    distance = far.distance_of(round_trip_ms, jitter_ms, loss_percent) or Distance(0.0)
    print(distance)
    for congestion in ("cubic", "bbr"):
        took_s = asyncio.run(_measure(distance, congestion, times))
        each = " ".join(f"{one:.2f}" for one in took_s)
        print(f"{congestion:6s} median {statistics.median(took_s):.2f} s; each: {each}")


async def _measure(distance: Distance, congestion: str, times: int) -> list[float]:
    start, pipe = asyncio.create_subprocess_exec, asyncio.subprocess.PIPE
    with TemporaryDirectory(prefix="flightmode-bench-") as logs:
        hosts = ("primary", "standby")
        lab = DistantLab(hosts, distance, with_disks=(), logs=Path(logs), congestion=congestion)
        async with lab:
            there, python = lab.hosts["standby"].address, (sys.executable, "-c")
            standby = await start(*lab.command_prefix("standby"), *python, _STANDBY, there, stdout=pipe)
            assert standby.stdout is not None
            await standby.stdout.readline()
            argv = (*lab.command_prefix("primary"), *python, _PRIMARY, there, str(times))
            primary = await start(*argv, stdout=pipe)
            said, _ = await primary.communicate()
            if primary.returncode:
                sys.exit("the transfer failed")
            await standby.wait()
    return [float(each) for each in said.split()]


if __name__ == "__main__":
    clean_exit.run(main)
