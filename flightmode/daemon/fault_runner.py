"""Makes a drill's fault as root, on the order of a steward or of an entry's controller.

The caller connects to a socket, and systemd starts this process with the connection as its input.
The process lives as long as the fault.  When it ends, in whatever way, its unit undoes the fault.
See `parts/drills/provision/fault_units.py`.
"""

import argparse
import asyncio
import os
import socket
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from flightmode.model.fault import MOST_IN_A_DAY, Fault
from flightmode.parts.drills.fault.ledger import Ledger
from flightmode.parts.drills.fault.runner import LONGEST_LINE, serve
from flightmode.parts.drills.fault.systemd import Scope, SystemdTarget
from flightmode.signals import reset_signals


def scope_of(argv: Sequence[str]) -> Scope:
    """Read the unit's command line."""
    parser = argparse.ArgumentParser(prog="python -m flightmode.daemon.fault_runner")
    parser.add_argument("--faults", type=Fault, nargs="+", required=True)
    parser.add_argument("--units", nargs="+", required=True)
    parser.add_argument("--marker", type=Path, required=True)
    parser.add_argument("--rules", type=Path)
    told = parser.parse_args(argv)
    return Scope(frozenset(told.faults), tuple(told.units), told.rules, told.marker)


async def _serve(scope: Scope) -> None:
    ledger = Ledger(Path(os.environ["STATE_DIRECTORY"]), MOST_IN_A_DAY, time.time)
    connection = socket.socket(fileno=os.dup(sys.stdin.fileno()))
    reader, writer = await asyncio.open_unix_connection(sock=connection, limit=LONGEST_LINE)
    await serve(reader, writer, SystemdTarget(scope), ledger)


if __name__ == "__main__":
    reset_signals()
    asyncio.run(_serve(scope_of(sys.argv[1:])))
