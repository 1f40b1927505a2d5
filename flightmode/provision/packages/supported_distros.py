"""The releases of Debian and Ubuntu that hosts may run, and what each one ships.  Pure.

Source for Ubuntu: its package pages and release notes.
"""

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class DistroRelease:
    """One release of a distribution."""

    distribution: str
    """`ID` in os-release(5)."""
    version: str
    """`VERSION_ID` in os-release(5)."""
    postgres: int
    pgbackrest: str
    python: str
    glibc: int
    """The minor version: 36 is glibc 2.36."""

    def __str__(self) -> str:
        return f"{self.distribution.capitalize()} {self.version}"


SYSTEMS: Final = {
    each.version: each
    for each in (
        DistroRelease("debian", "12", 15, "2.45", "3.11", 36),
        DistroRelease("debian", "13", 17, "2.55.1", "3.13", 41),
        DistroRelease("ubuntu", "24.04", 16, "2.50", "3.12", 39),
        DistroRelease("ubuntu", "26.04", 18, "2.58.0", "3.14", 43),
    )
}
"""By version, which no two of them share."""
NAMED: Final = "Debian 12 and 13, and Ubuntu 24.04 and 26.04"


def find_distro_release(distribution: str, version: str) -> DistroRelease | None:
    """Return that release, or None if Flightmode does not support it."""
    found = SYSTEMS.get(version)
    return found if found is not None and found.distribution == distribution else None
