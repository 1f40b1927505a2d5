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
    """Where groups with a share of the processor can be made; None: nowhere."""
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
    """Made by `begin` or `with`; its end gives its processes their time back."""

    def __init__(self, name: str, cores: float, weight: int = _MOST_WEIGHT) -> None:
        """`name`: of the group, on this machine.  `cores`: for all of them together.

        `weight`: their share while others want the processors too, as systemd's `CPUWeight=`.
        By default they come first: a slow machine has its `cores` whatever its neighbours do.
        """
        home = _controller()
        assert home is not None, "this machine shares out no processor time"
        self._home, self._group = home, home / name
        self._cores, self._weight = cores, weight

    @staticmethod
    def missing() -> str | None:
        """Why this can't be had here; None: it can."""
        home = _controller()
        if home is None:
            return "no control group shares out processor time"
        return None if os.access(home, os.W_OK) else "control groups need root"

    def begin(self) -> None:
        """Make the group; nobody is in it yet."""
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
        """Undo it all; may be repeated, also by somebody else who knows the name."""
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
        """This process and all below it, and whatever they start."""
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
            # The fence runs in real time, which such a group does not share out.
            if wrong.errno != errno.EINVAL:
                raise
