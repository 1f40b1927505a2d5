"""Installs the old versions of the manual's libraries."""

import hashlib
import subprocess
import sys
from pathlib import Path

from hosts.image import CACHE, made_once

PROGRAMS = Path(__file__).with_name("old_libraries")
OLD_PYTHON = "/usr/bin/python3"
"""Debian's, which is as old as these libraries."""


def install_pins(pins: list[str]) -> Path:
    """Return a directory with exactly these packages."""

    def install(draft: Path) -> None:
        options = ("-q", "--no-deps", f"--python={OLD_PYTHON}", f"--target={draft}")
        subprocess.run([sys.executable, "-m", "uv", "pip", "install", *options, *pins], check=True)

    digest = hashlib.sha256(str((pins, OLD_PYTHON)).encode()).hexdigest()
    return made_once(CACHE, f"old-libraries-{digest[:8]}", install)


def install_old_libraries() -> Path:
    """Return a directory with the versions of January 2024."""
    return install_pins((PROGRAMS / "pins.txt").read_text().splitlines()[1:])
