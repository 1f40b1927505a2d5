"""Packs the checkout into a wheel without cargo, and installs it as an operator would.

`provision` from a checkout compiles the Rust crates again, which takes minutes.  The checkout has
the extension and the fence already, so this module only zips them with the Python files.  All
results are cached outside the checkout under a digest of their content.
"""

import base64
import hashlib
import os
import platform
import shutil
import sys
import sysconfig
import time
import zipfile
from dataclasses import dataclass
from functools import partial
from importlib.metadata import Distribution, distributions
from pathlib import Path

from hosts.commands import HostsFailed, run
from hosts.image import CACHE, made_once

CHECKOUT = Path(__file__).parents[1]
KEEP_S = 86400.0
"""How long a cached release stays after its last use."""

_TAG = f"cp311-abi3-linux_{platform.machine()}"
_WHEEL = f"Wheel-Version: 1.0\nGenerator: hosts.wheel\nRoot-Is-Purelib: false\nTag: {_TAG}\n"
_PIP = (sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check")


@dataclass(frozen=True)
class InstalledWheel:
    """The checkout's wheel, installed in a directory of its own."""

    home: Path
    """Holds the wheel, its installation, and whatever else is cached for this content."""
    dependencies: Path
    """The wheels that it needs, for this machine's Python."""

    def environment(self, *, index: bool = False) -> dict[str, str]:
        """The variables with which `flightmode` runs from this wheel, and gives it to hosts.

        `index`: pip may use the package index.  Hosts with another Python need that.
        """
        offline = {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(self.dependencies)}
        return {
            **os.environ,
            **({} if index else offline),
            "PYTHONPATH": str(self.home / "site"),
            "XDG_CACHE_HOME": str(self.home / "cache"),
        }


def installed_wheel(cache: Path = CACHE) -> InstalledWheel:
    """Pack and install the checkout, unless the cache has this content.  Raises HostsFailed."""
    ours = _distribution()
    files = _files(ours)
    home = cache / "releases" / _digest(files)
    home.mkdir(parents=True, exist_ok=True)
    os.utime(home)
    _delete_unused(home.parent)
    name = f"flightmode-{ours.version}"
    (wheel,) = made_once(home, "wheel", partial(_pack, name, files)).glob("*.whl")
    made_once(home, "site", partial(_install, wheel))
    return InstalledWheel(home, _dependencies(ours, wheel, cache))


def _distribution() -> Distribution:
    for each in distributions(name="flightmode", path=[sysconfig.get_path("purelib")]):
        return each
    raise HostsFailed(f"flightmode is not installed in {sys.prefix}: run ./dev setup")


def _files(ours: Distribution) -> dict[str, bytes]:
    """The content of the wheel, by path (PyPA, "Binary distribution format")."""
    files = {}
    # The runbook is a link into docs/.
    for directory, _, names in os.walk(CHECKOUT / "flightmode", followlinks=True):
        for path in (Path(directory) / name for name in names):
            if path.suffix not in (".pyc", ".so"):
                files[str(path.relative_to(CHECKOUT))] = path.read_bytes()
    extension = next((CHECKOUT / "flightmode").glob("_native*.so"), None)
    fence = Path(sysconfig.get_path("scripts")) / "flightmode-fence"
    if extension is None or not fence.exists():
        raise HostsFailed(f"{CHECKOUT} has no built extension or fence: run ./dev setup")
    name = f"flightmode-{ours.version}"
    # The extension uses only Python's stable interface. With this name, every Python loads it.
    files["flightmode/_native.abi3.so"] = extension.read_bytes()
    files[f"{name}.data/scripts/{fence.name}"] = fence.read_bytes()
    files[f"{name}.dist-info/WHEEL"] = _WHEEL.encode()
    for each in ("METADATA", "entry_points.txt"):
        files[f"{name}.dist-info/{each}"] = (ours.read_text(each) or "").encode()
    return dict(sorted(files.items()))


def _record(files: dict[str, bytes]) -> str:
    """The lines of a wheel's RECORD: path, hash and size."""
    lines = []
    for path, content in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")
        lines.append(f"{path},sha256={digest},{len(content)}\n")
    return "".join(lines)


def _digest(files: dict[str, bytes]) -> str:
    return hashlib.sha256(f"{_record(files)}{_pins()}".encode()).hexdigest()[:16]


def _pack(name: str, files: dict[str, bytes], draft: Path) -> None:
    draft.mkdir()
    record = f"{name}.dist-info/RECORD"
    whole = {**files, record: f"{_record(files)}{record},,\n".encode()}
    with zipfile.ZipFile(draft / f"{name}-{_TAG}.whl", "w") as wheel:
        for path, content in whole.items():
            entry = zipfile.ZipInfo(path)
            entry.external_attr = (0o100755 if ".data/scripts/" in path else 0o100644) << 16
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED, compresslevel=1)


def _install(wheel: Path, draft: Path) -> None:
    run(*_PIP, "install", "--no-deps", "--no-index", "--target", str(draft), str(wheel))


def _pins() -> str:
    """The versions of all other packages in this environment, as pip's constraints."""
    pins = {f"{each.name}=={each.version}\n" for each in distributions()}
    return "".join(sorted(pin for pin in pins if not pin.startswith("flightmode==")))


def _dependencies(ours: Distribution, wheel: Path, cache: Path) -> Path:
    """The directory with the wheels that ours needs.  Only its first call uses the index."""

    def fetch(draft: Path) -> None:
        draft.mkdir()
        (draft / "pins").write_text(_pins())
        run(*_PIP, "wheel", "--wheel-dir", str(draft), "-c", str(draft / "pins"), str(wheel))
        (draft / wheel.name).unlink()

    digest = hashlib.sha256(f"{sys.version}{ours.requires}{_pins()}".encode()).hexdigest()
    return made_once(cache, f"dependencies-{digest[:16]}", fetch)


def _delete_unused(releases: Path) -> None:
    for each in releases.iterdir():
        if each.stat().st_mtime < time.time() - KEEP_S:
            shutil.rmtree(each, ignore_errors=True)
