"""How to ask Debian for pending updates and a newer kernel.

`preflight` and `upgrade --system` both ask this way, so the remedy fixes what the check found.
"""

import re
from typing import Final

from flightmode.program_files import render_program

UPGRADE: Final = ("upgrade", "--with-new-pkgs", "-y", "-q")
"""apt-get's arguments.  Each kernel is a new package, which a plain `upgrade` holds back.
Never `dist-upgrade`: it may remove packages, and it might be one that we run."""

REPLACED_FILE: Final = r" /(usr|lib|lib64|bin|sbin)/.*\(deleted\)$"
"""Matches a line of /proc/PID/maps whose file an update has replaced."""
STALE: Final = "/run/flightmode-stale"
"""Has a line with a unit and a pid for each process that used such a file when apt ended."""

REFRESHING: Final = "/var/lib/apt/periodic/flightmode-refreshing"
"""apt creates this file when it begins to refresh its lists, and removes it when it succeeds."""

_SECURITY: Final = re.compile(r"^Inst (?:linux-image-|postgresql-\d+ .*\(\S+ [^)]*-pgdg|.*\(\S+ [^)]*[Ss]ecurity)")
"""PGDG has no security archive, so each of its minor releases of PostgreSQL counts."""

NEWER_KERNEL: Final = render_program(__file__, "newer_kernel.sh")
"""A shell script that prints `reboot` if a newer kernel of the running flavour is installed.

The flavour's metapackage names that kernel.  Without one, it is the highest that is installed.
A container runs its host's kernel, which no reboot of the container changes.
"""


def count_security_updates(simulated: str) -> int:
    """Count all of them, also those that an automatic update would install."""
    return len(list_security_updates(simulated))


def list_security_updates(simulated: str) -> list[str]:
    """List the packages of `apt-get --simulate` that come from a security archive.

    A kernel always counts.  That of a point release has all earlier fixes, and replaces the one
    from the security archive.
    """
    return [line.split()[1] for line in simulated.splitlines() if _SECURITY.match(line)]
