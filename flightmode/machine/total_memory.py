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
