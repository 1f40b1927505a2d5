"""Reads lock.toml: the versions and hashes of the interpreter and of each Python package that hosts get."""

import tomllib
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from importlib.resources import files
from typing import Final

from packaging.markers import Marker

from flightmode.provision.release.binaries_and_platforms import HostPlatform

LOCK: Final = "provision/release/lock.toml"
"""Its path in the package.  `./dev lock` writes it."""
PYTHON: Final = "3.14"
"""The Python that runs Flightmode on hosts."""


@dataclass(frozen=True, slots=True)
class LockedPackage:
    """One version of a package, and its wheels for all supported hosts."""

    name: str
    version: str
    wheels: Mapping[str, str]
    """The SHA-256 of each, by file name."""
    marker: str = ""
    """The hosts that need it, as an environment marker of PEP 508.  Empty means all."""

    def is_needed_on(self, kind: HostPlatform, python: str = PYTHON) -> bool:
        """Whether such a host needs it.  pip would evaluate the marker for this machine."""
        return not self.marker or Marker(self.marker).evaluate(marker_environment(kind, python))

    def render_requirement(self, *, has_marker: bool = False) -> str:
        """Return a line of a requirements file, with which pip accepts only these wheels."""
        marker = f" ; {self.marker}" if has_marker and self.marker else ""
        hashes = (f"--hash=sha256:{each}" for each in self.wheels.values())
        return " ".join((f"{self.name}=={self.version}{marker}", *hashes))


@dataclass(frozen=True, slots=True)
class LockedPython:
    """The archive of `PYTHON` for one processor."""

    machine: str
    """As `uname -m` prints it."""
    version: str
    path: str
    """The archive's URL, relative to a mirror."""
    sha256: str


@dataclass(frozen=True, slots=True)
class PackageLock:
    """The content of lock.toml."""

    pythons: tuple[LockedPython, ...]
    dependencies: tuple[LockedPackage, ...]
    """What Flightmode itself needs."""
    tools: tuple[LockedPackage, ...]
    """What `deploy` needs."""
    installers: Mapping[str, tuple[LockedPackage, ...]]
    """Poetry, PDM, Pipenv and setuptools, each with all that it needs."""


def parse_lock(text: str) -> PackageLock:
    """Parse the text of a lock."""
    tables = tomllib.loads(text)
    dependencies, tools = (
        tuple(LockedPackage(**each) for each in tables.get(key, ())) for key in ("dependencies", "tools")
    )
    installers = {
        name: tuple(LockedPackage(**each) for each in packages)
        for name, packages in tables.get("installers", {}).items()
    }
    pythons = tuple(LockedPython(**fields) for fields in tables.get("pythons", ()))
    return PackageLock(pythons, dependencies, tools, installers)


@cache
def read_own_lock() -> PackageLock:
    """Return the lock of the Flightmode that runs here."""
    return parse_lock(files("flightmode").joinpath(LOCK).read_text(encoding="utf-8"))


def marker_environment(kind: HostPlatform, python: str) -> dict[str, str]:
    """Return the host's values for environment markers."""
    return {
        "implementation_name": "cpython",
        "implementation_version": f"{python}.0",
        "os_name": "posix",
        "platform_machine": kind.machine,
        "platform_python_implementation": "CPython",
        "platform_system": "Linux",
        "python_full_version": f"{python}.0",
        "python_version": python,
        "sys_platform": "linux",
    }
