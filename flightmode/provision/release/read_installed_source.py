"""Reads the Flightmode that runs here: the files that hosts get.

An installed package holds all that hosts need, the Rust sources included.  So it does not matter
whether it came from a git address, a directory or a file, or whether that still exists.
"""

import hashlib
import json
import os
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from importlib.metadata import Distribution
from pathlib import Path
from typing import Any

from flightmode import version
from flightmode.provision.release.binaries_and_platforms import PROGRAMS, Binaries

Files = Mapping[str, bytes]
"""Contents by relative path."""

RUST = "flightmode/_rust/"
"""Where a wheel has the Rust sources; setup.py puts them there."""
_INCLUDED = ("flightmode/postgres/proxy_library/stateless_libraries.h",)
"""The files of the package that the Rust sources include."""
PINS = "binaries.sha256"
"""The file in dist-info with the hashes of the binaries that were built with this wheel."""
_ABOUT = ("entry_points.txt", "licenses/LICENSE")


@dataclass(frozen=True, slots=True)
class ReleaseSource:
    """One Flightmode, as it is installed on this machine."""

    version: str
    package: Files
    """The package by its paths in a wheel, without the extension module."""
    about: Files
    """The files of its dist-info directory that a wheel needs."""
    binaries: Binaries | None = None
    """Those that were installed with it.  They may not fit the hosts."""
    checkout: Path | None = None
    """The checkout that it runs from, in an editable install."""
    origin: Mapping[str, Any] = field(default_factory=dict, compare=False)
    """Where it was installed from (PyPA, "Direct URL Data Structure")."""
    pins: tuple[str, ...] = ()
    """The lines of `PINS`."""

    @property
    def rust_files(self) -> Files:
        """The cargo workspace."""
        return extract_rust_files(self.package)


def read_source(package: Path, installed: Distribution) -> ReleaseSource:
    """Read the package in this directory, which is an installed one or part of a checkout."""
    files = _read_file_tree(package, "flightmode/", {"__pycache__"})
    root, stamp = package.parent, f"flightmode/{version.STAMP}"
    if stamp in files or not (root / "Cargo.toml").exists():
        number = files.setdefault(stamp, f"{installed.version}\n".encode()).decode().strip()
        return ReleaseSource(
            number,
            files,
            _read_package_metadata(installed, number),
            _find_installed_binaries(package, installed),
            origin=json.loads(installed.read_text("direct_url.json") or "{}"),
            pins=tuple((installed.read_text(PINS) or "").split()),
        )
    # A checkout's binaries may be older than its sources, or unoptimized: hosts don't get them.
    number = version.version_from_source(root)
    files[stamp] = f"{number}\n".encode()
    files |= {RUST + name: content for name, content in read_cargo_workspace(root).items() if name not in _INCLUDED}
    return ReleaseSource(number, files, _read_package_metadata(installed, number), checkout=root)


def read_cargo_workspace(checkout: Path) -> Files:
    """Return the files of a checkout that cargo needs.  setup.py selects the same ones."""
    top = {name: (checkout / name).read_bytes() for name in ("Cargo.toml", "Cargo.lock")}
    top |= {name: (checkout / name).read_bytes() for name in _INCLUDED if (checkout / name).exists()}
    return top | _read_file_tree(checkout / "rust", "rust/", {"target", "tests", "examples"})


def extract_rust_files(wheel: Files) -> Files:
    """Return the cargo workspace among the files of a wheel."""
    return {name.removeprefix(RUST): wheel[name] for name in wheel if name.startswith(RUST) or name in _INCLUDED}


def hash_files(files: Files) -> str:
    """Return a short hash of the names and contents."""
    total = hashlib.sha256()
    for name, content in sorted(files.items()):
        total.update(f"{name} {len(content)}\n".encode())
        total.update(content)
    return total.hexdigest()[:12]


def _read_file_tree(top: Path, prefix: str, unused: Collection[str]) -> dict[str, bytes]:
    files = {}
    # In a checkout, the runbook is a link into docs/.
    for directory, below, names in os.walk(top, followlinks=True):
        below[:] = [name for name in below if name not in unused and not name.startswith(".")]
        for path in (Path(directory, name) for name in names):
            if path.suffix != ".so" and not path.name.startswith("."):
                files[prefix + path.relative_to(top).as_posix()] = path.read_bytes()
    return files


def _read_package_metadata(installed: Distribution, number: str) -> Files:
    """The metadata of an editable install has the version of the day when it was made."""
    metadata = installed.read_text("METADATA") or installed.read_text("PKG-INFO") or ""
    texts = {name: installed.read_text(name) for name in _ABOUT}
    texts["METADATA"] = re.sub(r"(?m)^Version: .*", f"Version: {number}", metadata, count=1)
    return {name: text.encode() for name, text in texts.items() if text is not None}


def _find_installed_program(package: Path, installed: Distribution, name: str) -> Path | None:
    recorded = [Path(str(each.locate())) for each in installed.files or () if each.name == name]
    # `pip install --target` puts programs beside the package, and records another place.
    return next((path for path in (package.parent / "bin" / name, *recorded) if path.is_file()), None)


def _find_installed_binaries(package: Path, installed: Distribution) -> Binaries | None:
    programs = [path for name in PROGRAMS if (path := _find_installed_program(package, installed, name))]
    extensions = sorted(package.glob("_native*.so"))
    if len(programs) < len(PROGRAMS) or not extensions:
        return None
    return Binaries(extensions[0].read_bytes(), tuple(path.read_bytes() for path in programs))
