"""Writes the lock of what hosts get, with the versions of constraints.txt.  `./dev lock` runs it.

uv asks the package index for the wheels and their hashes.  The lock keeps only the wheels that a
supported host can use, and no address.  The installers never share an environment with
Flightmode, so constraints.txt does not hold for them: they get the newest versions that fit.
The hosts' Python is the newest 3.14 that the locked version of uv can download.
"""

import json
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator, Sequence
from compression import zstd
from contextlib import suppress
from dataclasses import asdict
from functools import cache
from itertools import product
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from packaging.tags import Tag, compatible_tags, cpython_tags
from packaging.utils import parse_wheel_filename
from uv import find_uv_bin

from flightmode.provision.packages.supported_distros import SYSTEMS
from flightmode.provision.release.binaries_and_platforms import KINDS, HostPlatform
from flightmode.provision.release.download_dependency_wheels import list_platform_tags
from flightmode.provision.release.interpreter import ORIGIN, select_newest
from flightmode.provision.release.package_lock import LOCK, PYTHON, LockedPackage, LockedPython

ROOT = Path(__file__).parents[1]
CONSTRAINTS = ROOT / "requirements" / "constraints.txt"
HEADER = "# The only Python and wheels that hosts get, with their SHA-256.  Made by `./dev lock`.\n"
SYSTEM_PYTHONS = tuple(sorted({system.python for system in SYSTEMS.values()}))
INSTALLERS = {
    "poetry": ("poetry>=2,<3", SYSTEM_PYTHONS),
    # With the newest of its own dependencies, PDM can fail at its start.
    "pdm": ("pdm[locked]>=2.26,<3", ("3.9", "3.10", *SYSTEM_PYTHONS)),
    "pipenv": ("pipenv>=2024", ("3.8", "3.9", "3.10", *SYSTEM_PYTHONS)),
    # Newer ones lack `pkg_resources`.
    "setuptools": ("setuptools<81", ("3.8", "3.9", "3.10", "3.11", "3.12")),
}
"""Each tool's requirement, and the Pythons that run it, oldest first."""
_ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"


def list_requirements() -> list[str]:
    """Return what Flightmode needs on a host.  Its Python brings pip."""
    listed = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    return [line for line in listed if not line.startswith("pip>") and "sys_platform == 'darwin'" not in line]


@cache
def list_tags(kind: HostPlatform, python: str) -> frozenset[Tag]:
    """Return the tags of the wheels that such a host can use."""
    version, platforms = tuple(map(int, python.split("."))), list_platform_tags(kind)
    own = f"cp{python.replace('.', '')}"
    return frozenset((*cpython_tags(version, [own], platforms), *compatible_tags(version, own, platforms)))


def can_use(kind: HostPlatform, python: str, wheel: str) -> bool:
    """Whether such a host can use the wheel of this file name."""
    return not list_tags(kind, python).isdisjoint(parse_wheel_filename(wheel)[3])


def resolve_packages(requirements: Sequence[str], pythons: Sequence[str], *options: str) -> Iterator[LockedPackage]:
    """Yield each package that some supported host needs for these requirements."""
    argv = [sys.executable, "-m", "uv", "pip", "compile", "-", "--quiet", "--system-certs"]
    argv += ["--universal", "--python-version", pythons[0], "--format", "pylock.toml", *options]
    targets = list(product(KINDS, pythons))
    pylock = subprocess.check_output(argv, input="\n".join(requirements), text=True)
    for entry in tomllib.loads(pylock)["packages"]:
        offered = {unquote(wheel["url"].rpartition("/")[2]): wheel["hashes"] for wheel in entry["wheels"]}
        usable = (name for name in sorted(offered) if any(can_use(*target, name) for target in targets))
        wheels = {name: offered[name]["sha256"] for name in usable}
        package = LockedPackage(entry["name"], entry["version"], wheels, entry.get("marker", ""))
        if any(package.is_needed_on(*target) for target in targets):
            yield package


def read_uv_downloads() -> Any:
    """Return uv's list of Pythons.  No command of uv prints its checksums, so this extracts it from uv's binary."""
    program = Path(find_uv_bin()).read_bytes()
    for frame in re.finditer(re.escape(_ZSTD_MAGIC), program):
        # Those four bytes occur in code too.
        with suppress(zstd.ZstdError):
            content = zstd.ZstdDecompressor().decompress(program[frame.start() :])
            if content.startswith(b'{"cpython-'):
                return json.loads(content)
    raise LookupError(f"{find_uv_bin()} no longer holds its list of Pythons as compressed JSON")


def resolve_pythons() -> Iterator[LockedPython]:
    """Yield uv's newest build of `PYTHON` for each supported processor."""
    newest = select_newest(read_uv_downloads())
    for machine in sorted({kind.machine for kind in KINDS}):
        python = newest[machine]
        yield LockedPython(machine, python.version, python.url.removeprefix(f"{ORIGIN}/"), python.sha256)


def render_python(python: LockedPython) -> str:
    """Render one entry of the lock."""
    return "".join(("[[pythons]]\n", *(f"{key} = {json.dumps(text)}\n" for key, text in asdict(python).items())))


def render_package(table: str, package: LockedPackage) -> str:
    """Render one entry of the lock."""
    fields = {"name": package.name, "version": package.version, "marker": package.marker}
    lines = [f"[[{table}]]", *(f"{k} = {json.dumps(v)}" for k, v in fields.items() if v)]
    lines += [f'wheels."{name}" = "{digest}"' for name, digest in package.wheels.items()]
    return "\n".join(lines) + "\n"


if __name__ == "__main__":
    entries = [render_python(python) for python in resolve_pythons()]
    entries += [
        render_package(table, package)
        for table, wanted in (("dependencies", list_requirements()), ("tools", ["uv"]))
        for package in resolve_packages(wanted, [PYTHON], f"--constraints={CONSTRAINTS}")
    ]
    entries += [
        render_package(f"installers.{name}", package)
        for name, (wanted, pythons) in INSTALLERS.items()
        for package in resolve_packages([wanted], pythons)
    ]
    (ROOT / "flightmode" / LOCK).write_text("\n".join([HEADER, *entries]))
