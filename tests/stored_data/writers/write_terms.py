"""Writes `terms.json`: the state after each kind of change of leader, from the commit's simulator.

That format has the cause only in the sentence `reason`.
"""

import json
import sys
from pathlib import Path

from flightmode.store import codec
from simulator.fault import Fault
from tests.simulation.stories import AT_S, play, states

RESULTS = {
    "switchover": play(Fault(AT_S, "ask", other="switchover")),
    "handover": play(Fault(AT_S, "kill postgres", "ams")),
    "host-lost": play(Fault(AT_S, "power", "ams", 15.0)),
    "lease-expired": play(Fault(AT_S, "power", "ams", 15.0), fast=False),
    "returned": play(Fault(AT_S - 1, "stick promotion", "fra"), Fault(AT_S, "kill postgres", "ams")),
    "forced": play(
        Fault(AT_S, "cut", "fra", 4.0, other="ams"),
        Fault(AT_S + 3.0, "cut", "ams", 20.0),
        Fault(AT_S + 6.0, "ask", "fra", other="failover"),
    ),
}
last_states = {kind: codec.dump(states(result)[-1][1]).decode() for kind, result in RESULTS.items()}
Path(sys.argv[1], "terms.json").write_text(json.dumps(last_states, indent=1) + "\n")
