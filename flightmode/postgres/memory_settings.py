"""The default settings that follow the machine's memory.  Pure."""

import re
from typing import Final

LEAST_BUFFERS_MB: Final = 128
"""PostgreSQL's default."""
_MOST_BUFFERS_MB: Final = 8192
_FOR_OTHERS_MB: Final = 1024
_STEP_MB: Final = 64
_MARKER: Final = re.compile(r"^# shared_buffers follows the memory: (\d{3,4}) MB\.$", re.MULTILINE)


def settings_for_memory(memory_mb: int | None) -> dict[str, str]:
    """Return settings that a reload applies, so a machine of another size needs no restart.

    Three autovacuum workers may each take `maintenance_work_mem`.
    """
    if memory_mb is None:
        return {}
    return {
        "effective_cache_size": f"{memory_mb // 2}MB",
        "maintenance_work_mem": f"{min(max(memory_mb // 32, 16), 1024)}MB",
    }


def fit_buffers_mb(memory_mb: int | None) -> int:
    """Return `shared_buffers` for a machine: a quarter of its memory beyond the first GB.

    That GB is for the system, Flightmode and a small application.
    """
    quarter_mb = ((memory_mb or 0) - _FOR_OTHERS_MB) // 4
    return min(max(round(quarter_mb / _STEP_MB) * _STEP_MB, LEAST_BUFFERS_MB), _MOST_BUFFERS_MB)


def render_buffers_marker(buffers_mb: int) -> str:
    """Return the comment that marks a file whose `shared_buffers` is not the user's."""
    return f"# shared_buffers follows the memory: {buffers_mb} MB."


def parse_buffers_marker(conf_text: str) -> int | None:
    """Return the MB in the file's marker, or None if it has none."""
    found = _MARKER.search(conf_text)
    return int(found[1]) if found else None
