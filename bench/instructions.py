"""Counts the proxy's instructions per transaction with valgrind.

    ./dev bench instructions        (FLIGHTMODE_SERVE names another build)

Unlike times, the figures are nearly the same on a busy machine: they show whether a change of the
data path costs something.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

import clean_exit
import proxy_load as load
from postgres_servers import BIN, HOST, give
from proxy import BLOCK, stage
from proxy_peers import Flightmode, Front, flightmode_binary

MODES = ("simple", "extended", "prepared")
FEW, MANY = 200, 1200
"""Transactions of two runs: what the proxy does besides is in both, and falls out."""
COUNTED = re.compile(r"Collected : (\d+)")


def main() -> None:
    with stage() as (_, front):
        counting = _counting(front, flightmode_binary())
        for mode in MODES:
            for what, script in (
                ("one statement", ["-S"]),
                ("BEGIN to COMMIT", ["-f", str(BLOCK)]),
            ):
                few, many = (
                    _count(front, counting, "-M", mode, *script, "-t", str(transactions))
                    for transactions in (FEW, MANY)
                )
                sys.stdout.write(f"{what}, {mode}: {(many - few) / (MANY - FEW):,.0f}\n")


def _counting(front: Front, serve: Path) -> Path:
    """The proxy under valgrind, as one program."""
    program = front.home / "counting"
    valgrind = "valgrind --tool=callgrind --callgrind-out-file=/dev/null"
    program.write_text(f'#!/bin/sh\nexec {valgrind} {serve} "$@"\n')
    program.chmod(0o755)
    give(program)
    return program


def _count(front: Front, counting: Path, *how: str) -> int:
    """The instructions of a proxy that serves one client, from its start to its end."""
    proxy = Flightmode(front, program=counting)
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
