"""Counts the proxy's instructions per transaction with valgrind.

    ./dev bench instructions [--replay off,strict] [--modes simple,…]

FLIGHTMODE_SERVE names another build.

Unlike times, the figures are nearly the same on a busy machine: they show whether a change of the
data path costs something.
"""

import os
import re
import subprocess
from pathlib import Path
from typing import Annotated

import typer

from bench.harness import clean_exit
from bench.harness.postgres_servers import BIN, HOST, give
from bench.pooling import proxy_load as load
from bench.pooling.proxy import BLOCK, WRITES, stage
from bench.pooling.proxy_peers import Flightmode, Front, flightmode_binary

MODES = ("simple", "extended", "prepared")
SCRIPTS = {
    "one statement": ["-S"],
    "BEGIN to COMMIT": ["-f", str(BLOCK)],
    **{kind: ["-f", str(script)] for kind, script in WRITES.items()},
}
FEW, MANY = 1000, 2220
"""The proxy judges each of the first 1000 transactions for SHOW REPLAY, and then every 61st."""
"""Transactions of two runs: what the proxy does besides is in both, and falls out."""
COUNTED = re.compile(r"Collected : (\d+)")


def main(
    replay: Annotated[str, typer.Option(help="Comma-separated.")] = "off,strict",
    modes: Annotated[str, typer.Option(help="Comma-separated.")] = ",".join(MODES),
) -> None:
    """Instructions per transaction.  A percentage compares with the first value of --replay."""
    with stage() as (_, front):
        counting = _counting(front, flightmode_binary())
        for mode in modes.split(","):
            for what, script in SCRIPTS.items():
                counts = {
                    each: _per_transaction(front, counting, each, "-M", mode, *script) for each in replay.split(",")
                }
                print(f"{what}, {mode}: {_compared(counts)}", flush=True)


def _compared(counts: dict[str, float]) -> str:
    (name, first), *others = counts.items()
    more = [f"{each} {count:,.0f} ({count / first - 1:+.1%})" for each, count in others]
    return ", ".join([f"replay {name} {first:,.0f}", *more])


def _per_transaction(front: Front, counting: Path, replay: str, *how: str) -> float:
    few, many = (_count(front, counting, replay, *how, "-t", str(each)) for each in (FEW, MANY))
    return (many - few) / (MANY - FEW)


def _counting(front: Front, serve: Path) -> Path:
    """The proxy under valgrind, as one program."""
    program = front.home / "counting"
    valgrind = "valgrind --tool=callgrind --callgrind-out-file=/dev/null"
    program.write_text(f'#!/bin/sh\nexec {valgrind} {serve} "$@"\n')
    program.chmod(0o755)
    give(program)
    return program


def _count(front: Front, counting: Path, replay: str, *how: str) -> int:
    """The instructions of a proxy that serves one client, from its start to its end."""
    proxy = Flightmode(front, program=counting, replay=replay)
    try:
        proxy.start()
        address = ["-h", HOST, "-p", str(proxy.port), "-U", "postgres", "postgres"]
        secret = {"PGPASSWORD": load.PASSWORD.decode()}
        argv = [str(BIN / "pgbench"), "-n", "-c", "1", *how, *address]
        subprocess.run(argv, env=os.environ | secret, check=True, capture_output=True)
        assert proxy.process is not None
        assert proxy.process.stdin is not None
        # It ends with its input, and says then what was counted.
        proxy.process.stdin.close()
        proxy.process.wait(timeout=30)
        found = COUNTED.search((proxy.base / "log").read_text(errors="replace"))
        if found is None:
            raise RuntimeError(f"nothing was counted: {proxy.log_tail()}")
        return int(found[1])
    finally:
        proxy.stop()


if __name__ == "__main__":
    clean_exit.run(main)
