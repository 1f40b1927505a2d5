"""Simulates a slow machine by limiting some processes to a fraction of one core.

Sources: kernel documentation, "Control Group v2" (`cpu.max`) and "CFS Bandwidth Control".
"""

import errno
import os
import time
from collections.abc import Iterable
from pathlib import Path
from types import TracebackType
from typing import Final, Self

import psutil

from flightmode.demo.lab.cgroup import remove_tree

_PERIOD_US: Final = 100_000
_USUAL_WEIGHT: Final = 100
_MOST_WEIGHT: Final = 10_000
_USUAL_SHARES: Final = 1024


def _controller() -> Path | None:
    """Return the mount point of the cgroup CPU controller, or None if there is none."""
    for line in Path("/proc/mounts").read_text().splitlines():
        _, where, kind, options, *_ = line.split()
        home, words = Path(where), options.split(",")
        if kind == "cgroup" and "cpu" in words:
            return home
        control = home / "cgroup.subtree_control"
        if kind == "cgroup2" and control.exists() and "cpu" in control.read_text().split():
            return home
    return None


class Slow:
    """A cgroup with a CPU limit.  `begin` or `with` creates it, and `end` lifts the limit."""

    def __init__(self, name: str, cores: float, weight: int = _MOST_WEIGHT) -> None:
        """`name` is the cgroup's name.  `cores` is the limit for all its processes together.

        `weight` is their share of a busy CPU, like systemd's `CPUWeight=`.  The default is the
        highest, so that other load doesn't take their `cores` away.
        """
        home = _controller()
        assert home is not None, "this machine shares out no processor time"
        self._home, self._group = home, home / name
        self._cores, self._weight = cores, weight

    @staticmethod
    def missing() -> str | None:
        """Return why this machine can't limit CPU time, or None if it can."""
        home = _controller()
        if home is None:
            return "no control group shares out processor time"
        return None if os.access(home, os.W_OK) else "control groups need root"

    def begin(self) -> None:
        """Create the empty cgroup."""
        self._group.mkdir()
        quota_us = int(self._cores * _PERIOD_US)
        if (self._group / "cpu.max").exists():
            (self._group / "cpu.max").write_text(f"{quota_us} {_PERIOD_US}")
            (self._group / "cpu.weight").write_text(str(self._weight))
        else:
            (self._group / "cpu.cfs_period_us").write_text(str(_PERIOD_US))
            (self._group / "cpu.cfs_quota_us").write_text(str(quota_us))
            shares = self._weight * _USUAL_SHARES // _USUAL_WEIGHT
            (self._group / "cpu.shares").write_text(str(shares))

    def end(self) -> None:
        """Move the processes out and remove the cgroup.  May be repeated, by any process."""
        if not self._group.exists():
            return
        until_s = time.monotonic() + 5.0
        procs = self._group / "cgroup.procs"
        while (left := procs.read_text().split()) and time.monotonic() < until_s:
            _move(left, self._home)
        remove_tree(self._group)

    def __enter__(self) -> Self:
        self.begin()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.end()

    def hold(self, pid: int) -> None:
        """Move the process and its descendants into the cgroup.  New children inherit it."""
        try:
            process = psutil.Process(pid)
            pids = [pid, *(child.pid for child in process.children(recursive=True))]
        except psutil.NoSuchProcess:
            return
        _move(pids, self._group)


def _move(pids: Iterable[int | str], group: Path) -> None:
    for pid in pids:
        try:
            (group / "cgroup.procs").write_text(str(pid))
        except ProcessLookupError:
            continue
        except OSError as wrong:
            # The fence has real-time priority, and such a cgroup rejects those processes.
            if wrong.errno != errno.EINVAL:
                raise
