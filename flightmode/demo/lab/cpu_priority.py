"""Gives agents and etcd the CPU first, as the systemd units do with `CPUWeight=`."""

import contextlib
import os
from pathlib import Path

# Nine times the share of an ordinary process (sched(7), the autogroup feature).
_NICE = -10


def raise_cpu_priority(pid: int) -> None:
    """Raise the priority of a session leader.  Does nothing without root.

    A kernel that groups by session uses the group's nice value, not the process's.
    """
    if os.geteuid() != 0:
        return
    # It may have exited already.  The code that waits for it reports why.
    with contextlib.suppress(ProcessLookupError):
        os.setpriority(os.PRIO_PROCESS, pid, _NICE)
        group = Path(f"/proc/{pid}/autogroup")
        if group.exists():
            group.write_text(str(_NICE))
