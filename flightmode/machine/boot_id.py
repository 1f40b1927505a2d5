"""The kernel's random name for this boot (random(4))."""

from pathlib import Path


def read_boot_id() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
