"""Where `./dev` installs the programs that Debian 12 lacks. Most come from conda-forge."""

from pathlib import Path
from typing import Final

ROOT: Final = Path("/var/cache/flightmode-programs")


def bin_dir(name: str) -> Path:
    """Return the directory with the programs of `postgresql-18`, `seaweedfs-4.18` and so on."""
    return ROOT / name / "bin"
