"""Measures one step of `bench/backups/sizes.py`: its seconds, and the peak memory of Flightmode's processes.

PostgreSQL and pgBackRest are not counted.  A peak is the kernel's high-water mark of the resident
memory (proc(5), VmHWM), so it is exact unless it comes in the last tenth of a second of a command.
"""

import asyncio
import json
import os
import re
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import DATABASES

HEADER = "| step | seconds | command | steward | agent | load average |\n|---|---|---|---|---|---|"
_LOOK_S = 0.1


def read_peak_mb(pid: int) -> float:
    """Return 0 for a process that has ended."""
    try:
        found = re.search(r"VmHWM:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    except FileNotFoundError, ProcessLookupError:
        return 0.0
    return int(found[1]) * 1024 / 1e6 if found else 0.0


@dataclass(slots=True)
class StepMeter:
    """Runs the commands of one step."""

    cluster: DemoCluster
    command_mb: float = 0.0

    async def run_command(self, argv: Sequence[str]) -> Any:
        """Run a command that prints JSON, and return that.  The lab ends it, and its servers, after a failure."""
        marked, pipe = (*self.cluster.lab.command_prefix("operator"), *argv), asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(
            *marked, stdin=asyncio.subprocess.DEVNULL, stdout=pipe, stderr=pipe
        )
        reading = asyncio.create_task(process.communicate())
        while not (await asyncio.wait({reading}, timeout=_LOOK_S))[0]:
            self.command_mb = max(self.command_mb, read_peak_mb(process.pid))
        printed, complaint = (each.decode() for each in reading.result())
        assert process.returncode == 0, f"{argv} has failed:\n{complaint[-3000:]}{printed[-3000:]}"
        return json.loads(printed)


@asynccontextmanager
async def measure_step(cluster: DemoCluster, title: str) -> AsyncIterator[StepMeter]:
    """Print a row for the work inside the block.  Of the two nodes, it shows the larger process."""

    def list_pids(what: str) -> list[int]:
        processes = (cluster.find_process(name, what) for name in DATABASES)
        return [each.pid for each in processes if each.returncode is None]

    for pid in (*list_pids("steward"), *list_pids("agent")):
        # This resets the high-water mark.
        await asyncio.to_thread(Path(f"/proc/{pid}/clear_refs").write_text, "5")
    meter, began_s = StepMeter(cluster), time.monotonic()
    yield meter
    peaks = [meter.command_mb, *(max(map(read_peak_mb, list_pids(what))) for what in ("steward", "agent"))]
    memory = " | ".join(f"{each:.0f} MB" if each else "-" for each in peaks)
    print(f"| {title} | {time.monotonic() - began_s:.1f} | {memory} | {os.getloadavg()[0]:.1f} |", flush=True)
