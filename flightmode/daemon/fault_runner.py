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

from flightmode.model.drills.drill_fault import MOST_IN_A_DAY, DrillFaultKind
from flightmode.parts.drills.fault.ledger import FaultLedger
from flightmode.parts.drills.fault.runner import LONGEST_LINE, serve_request
from flightmode.parts.drills.fault.systemd_target import FaultScope, SystemdTarget
from flightmode.signals import reset_signals


def parse_scope_args(argv: Sequence[str]) -> FaultScope:
    """Read the unit's command line."""
    parser = argparse.ArgumentParser(prog="python -m flightmode.daemon.fault_runner")
    parser.add_argument("--faults", type=DrillFaultKind, nargs="+", required=True)
    parser.add_argument("--units", nargs="+", required=True)
    parser.add_argument("--marker", type=Path, required=True)
    parser.add_argument("--rules", type=Path)
    told = parser.parse_args(argv)
    return FaultScope(frozenset(told.faults), tuple(told.units), told.rules, told.marker)


async def _serve_fault_order(scope: FaultScope) -> None:
    ledger = FaultLedger(Path(os.environ["STATE_DIRECTORY"]), MOST_IN_A_DAY, time.time)
    connection = socket.socket(fileno=os.dup(sys.stdin.fileno()))
    reader, writer = await asyncio.open_unix_connection(sock=connection, limit=LONGEST_LINE)
    await serve_request(reader, writer, SystemdTarget(scope), ledger)


if __name__ == "__main__":
    reset_signals()
    asyncio.run(_serve_fault_order(parse_scope_args(sys.argv[1:])))
