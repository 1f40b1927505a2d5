"""How much memory this machine has."""

import re
from pathlib import Path


def memory_mb(meminfo: Path = Path("/proc/meminfo")) -> int | None:
    """Return the machine's memory, or None if the kernel does not tell."""
    try:
        found = re.search(r"^MemTotal:\s+(\d+) kB", meminfo.read_text(), re.MULTILINE)
    except OSError:
        return None
    return int(found[1]) // 1024 if found else None


def unshared_memory_mb(container: Path = Path("/run/systemd/container")) -> int | None:
    """Like `memory_mb`, but None in a container: a service there sees the memory of the container's host."""
    return None if container.exists() else memory_mb()
