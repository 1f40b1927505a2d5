"""Downloads the wheels of Flightmode's dependencies, for a host's platform and Python.

Hosts get the versions that are installed here.  pip can download for another platform, but it
evaluates conditions like `python_version < "3.13"` for this machine.  So this module follows the
requirements itself, and asks pip only for single files.
"""

import subprocess
import sys
import tempfile
import zipfile
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from email.parser import BytesHeaderParser
from importlib.metadata import distributions
from pathlib import Path
from typing import Self

from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name

from flightmode.errors import StepFailed
from flightmode.provision.release.binaries import Kind

_OLDEST_GLIBC = 5
_TAIL = 1500


@dataclass(frozen=True, slots=True)
class Package:
    """What the metadata of a Python package says."""

    name: str
    version: str
    requires: tuple[str, ...] = ()
    python: str = ""
    """Its `Requires-Python`."""

    @classmethod
    def described_by(cls, metadata: bytes) -> Self:
        """Parse a METADATA file."""
        fields = BytesHeaderParser().parsebytes(metadata)
        return cls(
            canonicalize_name(str(fields.get("Name", ""))),
            str(fields.get("Version", "")),
            tuple(map(str, fields.get_all("Requires-Dist", ()))),
            str(fields.get("Requires-Python", "")),
        )


def installed_for(own: Package) -> dict[str, Package]:
    """Return the packages on this machine that `own` needs, directly or not."""
    texts = (each.read_text("METADATA") or each.read_text("PKG-INFO") for each in distributions())
    found = [Package.described_by(text.encode()) for text in texts if text]
    # Python imports the first of two with one name.
    known = {each.name: each for each in reversed(found)}
    return {name: known[name] for name, _ in _required(own, known, {}) if name in known}


def download(own: Package, here: Mapping[str, Package], kind: Kind) -> dict[str, bytes]:
    """Return the wheels that `own` needs on such a host, by file name.  Raises StepFailed.

    A package that is not installed here, or whose version needs a newer Python than the host has,
    comes in the newest version that fits.
    """
    got: dict[str, Package] = {}
    with tempfile.TemporaryDirectory(prefix="flightmode-wheels-") as directory:
        while missing := _missing(own, got, kind):
            wanted = [_pinned(name, versions, here, kind) for name, versions in missing.items()]
            _pip_download(wanted, kind, directory)
            got = {each.name: each for each in map(_package_in, Path(directory).glob("*.whl"))}
            if lacking := missing.keys() - got.keys():
                raise StepFailed(f"pip downloaded no wheel of {', '.join(sorted(lacking))}")
        return {path.name: path.read_bytes() for path in Path(directory).glob("*.whl")}


def _required(
    own: Package, known: Mapping[str, Package], markers: Mapping[str, str]
) -> Iterator[tuple[str, SpecifierSet]]:
    """Yield each requirement that applies, of `own` and of the known packages that it leads to."""
    waiting, seen = [(own, "")], set[tuple[str, str]]()
    while waiting:
        package, extra = waiting.pop()
        for each in map(Requirement, package.requires):
            name = canonicalize_name(each.name)
            applies = each.marker is None or each.marker.evaluate({**markers, "extra": extra})
            # Each virtual environment on a host comes with Debian's pip.
            if not applies or name == "pip":
                continue
            yield name, each.specifier
            if name in known:
                fresh = {(name, one) for one in ("", *each.extras)} - seen
                seen |= fresh
                waiting += [(known[name], one) for _, one in fresh]


def _missing(own: Package, got: Mapping[str, Package], kind: Kind) -> dict[str, SpecifierSet]:
    missing: dict[str, SpecifierSet] = {}
    for name, versions in _required(own, got, _markers(kind)):
        if name not in got:
            missing[name] = missing.get(name, SpecifierSet()) & versions
        elif not versions.contains(got[name].version, prereleases=True):
            raise StepFailed(
                f"hosts with Python {kind.python} need {name}{versions}, but would get "
                f"{got[name].version}: install Flightmode in a new virtual environment, with "
                f"Python {kind.python} if you have it"
            )
    return missing


def _markers(kind: Kind) -> dict[str, str]:
    """The host's values for the environment markers of PEP 508."""
    return {
        "implementation_name": "cpython",
        "implementation_version": f"{kind.python}.0",
        "os_name": "posix",
        "platform_machine": kind.machine,
        "platform_python_implementation": "CPython",
        "platform_system": "Linux",
        "python_full_version": f"{kind.python}.0",
        "python_version": kind.python,
        "sys_platform": "linux",
    }


def _pinned(name: str, versions: SpecifierSet, here: Mapping[str, Package], kind: Kind) -> str:
    mine = here.get(name)
    if mine is None or kind.python not in SpecifierSet(mine.python):
        return f"{name}{versions}"
    fits = versions.contains(mine.version, prereleases=True)
    return f"{name}=={mine.version}" if fits else f"{name}{versions}"


def _pip_download(wanted: Iterable[str], kind: Kind, directory: str) -> None:
    argv = [sys.executable, "-m", "pip", "download", "--quiet", "--disable-pip-version-check"]
    argv += ["--no-deps", "--only-binary=:all:", "--dest", directory]
    argv += ["--implementation", "cp", "--python-version", kind.python]
    for abi in (f"cp{kind.python.replace('.', '')}", "abi3", "none"):
        argv += ["--abi", abi]
    tags = [f"manylinux_2_{glibc}" for glibc in range(kind.glibc, _OLDEST_GLIBC - 1, -1)]
    for tag in (*tags, "manylinux2014", "manylinux2010", "manylinux1"):
        argv += ["--platform", f"{tag}_{kind.machine}"]
    done = subprocess.run(
        [*argv, *wanted], stdin=subprocess.DEVNULL, capture_output=True, text=True
    )
    if done.returncode != 0:
        raise StepFailed(
            f"could not download the Python packages for {kind} with Python {kind.python}. Does "
            f"this machine reach its package index? pip says:\n{done.stderr.strip()[-_TAIL:]}"
        )


def _package_in(wheel: Path) -> Package:
    with zipfile.ZipFile(wheel) as archive:
        top = zipfile.Path(archive).iterdir()
        (about,) = (each for each in top if each.name.endswith(".dist-info"))
        return Package.described_by((about / "METADATA").read_bytes())
