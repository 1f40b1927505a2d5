"""Reads a time that the user gives, in their time zone, and prints it back in full."""

import asyncio
import time

from flightmode.backup.times import moment, told
from flightmode.cli.show import err
from flightmode.model.duration import duration
from flightmode.operations.backups.parse_time import before_change, my_zone
from flightmode.operations.local.cluster_dir import ClusterDir


def moment_of(at: str | None, here: ClusterDir) -> float | None:
    """Parse `--at` into Unix time, or None for the newest moment.

    It prints the result, so that the user sees it before the restore starts.
    Raises MomentUnclear, RequestWrong, NodeUnreachable.
    """
    if at is None:
        err.print("restoring the newest moment")
        return None
    zone, now_s = my_zone(), time.time()
    wall_s = asyncio.run(before_change(here, at))
    if wall_s is None:
        wall_s = moment(at, now_s, zone)
    err.print(f"restoring {told(wall_s, zone)}, {duration(now_s - wall_s)} ago")
    return wall_s
