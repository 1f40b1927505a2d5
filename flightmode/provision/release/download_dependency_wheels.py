"""Downloads the locked wheels of Flightmode's dependencies, for a host's platform.

The versions that are installed on this machine play no part.  No code of a wheel runs here.
"""

import hashlib
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path

from packaging.utils import canonicalize_name

from flightmode.errors import StepFailed, WheelRefused
from flightmode.process.python_module import module_argv
from flightmode.provision.release.binaries_and_platforms import HostPlatform
from flightmode.provision.release.package_lock import PYTHON, LockedPackage
from flightmode.provision.release.read_installed_source import Files

_OLDEST_GLIBC = 5
_TAIL = 1500
_OTHER_HASH = "DO NOT MATCH THE HASHES"
"""pip's words."""


def download_wheels(packages: Sequence[LockedPackage], kind: HostPlatform) -> Files:
    """Return one wheel of each package, by file name.  Raises StepFailed, WheelRefused."""
    if not packages:
        return {}
    with tempfile.TemporaryDirectory(prefix="flightmode-wheels-") as directory:
        listed = Path(directory, "requirements.txt")
        listed.write_text("".join(f"{each.render_requirement()}\n" for each in packages))
        _run_pip_download(listed, kind)
        wheels = {path.name: path.read_bytes() for path in Path(directory).glob("*.whl")}
    if wrong := list_lock_mismatches(packages, wheels):
        raise _hash_mismatch_error(kind, ", ".join(wrong))
    return wheels


def list_lock_mismatches(packages: Sequence[LockedPackage], wheels: Files) -> list[str]:
    """Name each wheel that the lock does not have with this content, and each missing package."""
    locked = {each for package in packages for each in package.wheels.values()}
    wrong = [name for name in wheels if hashlib.sha256(wheels[name]).hexdigest() not in locked]
    present = {canonicalize_name(name.partition("-")[0]) for name in wheels}
    return [*wrong, *(each.name for each in packages if each.name not in present)]


def list_platform_tags(kind: HostPlatform) -> list[str]:
    """Return the platform tags of the wheels that such a host can use."""
    tags = [f"manylinux_2_{glibc}" for glibc in range(kind.glibc_version, _OLDEST_GLIBC - 1, -1)]
    tags += ["manylinux2014", "manylinux2010", "manylinux1"]
    return [f"{tag}_{kind.machine}" for tag in tags]


def _run_pip_download(listed: Path, kind: HostPlatform) -> None:
    argv = [*module_argv("pip"), "download", "--quiet", "--disable-pip-version-check"]
    argv += ["--no-deps", "--only-binary=:all:", "--dest", str(listed.parent)]
    argv += ["--require-hashes", "--requirement", str(listed)]
    argv += ["--implementation", "cp", "--python-version", PYTHON]
    for abi in (f"cp{PYTHON.replace('.', '')}", "abi3", "none"):
        argv += ["--abi", abi]
    for tag in list_platform_tags(kind):
        argv += ["--platform", tag]
    done = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if _OTHER_HASH in done.stderr:
        lines = done.stderr.partition(_OTHER_HASH)[2].splitlines()
        names = [line.split()[0] for line in lines if "==" in line]
        raise _hash_mismatch_error(kind, ", ".join(names))
    if done.returncode != 0:
        raise StepFailed(
            f"could not download the Python packages for {kind}. Does "
            f"this machine reach its package index? pip says:\n{done.stderr.strip()[-_TAIL:]}"
        )


def _hash_mismatch_error(kind: HostPlatform, names: str) -> WheelRefused:
    return WheelRefused(
        f"the download of {names} for {kind} does not have the hash that Flightmode was tested "
        "with, so no host got it. The file is damaged, or somebody has replaced it. Run "
        "`pip cache purge`, and check which package index and which `find-links` pip uses"
    )
