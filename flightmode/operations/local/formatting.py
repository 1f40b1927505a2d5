"""Formats sizes and times for people."""

import time


def format_time(wall_s: float, *, seconds: bool = False) -> str:
    """A moment in the reader's time zone; the date only when it is not today."""
    moment, today = time.localtime(wall_s), time.localtime()
    clock = time.strftime("%H:%M:%S", moment)
    if seconds:
        clock += f".{int(wall_s % 1 * 1000):03d}"
    if moment[:3] == today[:3]:
        return clock
    return time.strftime("%Y-%m-%d ", moment) + clock


def format_size(count: float) -> str:
    """Bytes as people say them: 0, 512 B, 3.4 MiB."""
    if count < 1024:
        return f"{count:.0f} B" if count else "0"
    for unit in ("KiB", "MiB", "GiB"):
        count /= 1024
        if count < 1024:
            return f"{count:.1f} {unit}"
    return f"{count / 1024:.1f} TiB"


def describe_backup_cost(stored: int, price: float) -> str:
    """Describe the backups' size and cost.  `price` is per gigabyte and month, or 0 if unknown."""
    cost = f": {stored / 1e9 * price:.2f} a month" if price else ""
    return f"backups and WAL use {format_size(stored)} of storage{cost}"
