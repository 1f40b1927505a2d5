"""Limits the memory of running processes, so that the kernel kills one that takes too much."""

import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

VERSION_1 = Path("/sys/fs/cgroup/memory")


@contextmanager
def limit_memory(pids: Iterable[int], memory_mb: int) -> Iterator[None]:
    """Move the processes into a cgroup without swap.  Only what they allocate from now on counts."""
    if VERSION_1.exists():
        parent = VERSION_1 / Path("/proc/self/cgroup").read_text().partition(":memory:/")[2].splitlines()[0]
        limits = {"memory.limit_in_bytes": f"{memory_mb}M", "memory.swappiness": "0"}
    else:
        parent = VERSION_1.parent
        limits = {"memory.max": f"{memory_mb}M", "memory.swap.max": "0"}
    cgroup = parent / f"flightmode-memory-{os.urandom(4).hex()}"
    cgroup.mkdir()
    try:
        for name, value in limits.items():
            (cgroup / name).write_text(value)
        for pid in pids:
            (cgroup / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        while members := (cgroup / "cgroup.procs").read_text().split():
            for member in members:
                with suppress(ProcessLookupError):
                    (parent / "cgroup.procs").write_text(member)
        cgroup.rmdir()
