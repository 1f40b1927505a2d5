"""Small stand-ins for binaries, wheels and an installed Flightmode."""

import hashlib
import zipfile
from pathlib import Path

from flightmode.provision.release.binaries_and_platforms import OUTPUTS, Binaries, HostPlatform
from flightmode.provision.release.package_lock import LOCK
from flightmode.provision.release.read_installed_source import ReleaseSource

INTEL, ARM = HostPlatform("12", "x86_64"), HostPlatform("12", "aarch64")
TRIXIE = HostPlatform("13", "x86_64")
_LOADERS = {62: "/lib64/ld-linux-x86-64.so.2", 183: "/lib/ld-linux-aarch64.so.1"}


def elf(machine: int = 62, needs: str = "GLIBC_2.34", loader: str = "") -> bytes:
    """Build a fake ELF file that names only its processor, its loader and the glibc it needs."""
    names = f"\0{loader or _LOADERS[machine]}\0GLIBC_2.2.5\0{needs}\0"
    return b"\x7fELF".ljust(18, b"\0") + machine.to_bytes(2, "little") + names.encode()


def binaries(machine: int = 62, needs: str = "GLIBC_2.34") -> Binaries:
    return Binaries.from_outputs({name: elf(machine, needs) + name.encode() for name in OUTPUTS})


def source(code: str = "", rust: str = "", compiled: Binaries | None = None, lock: str = "") -> ReleaseSource:
    """A Flightmode, by default without dependencies."""
    number = "0.2.0.dev202601020304+g0123abcd"
    package = {"flightmode/__init__.py": code, "flightmode/_rust/Cargo.toml": rust}
    package[f"flightmode/{LOCK}"] = lock
    package["flightmode/version.txt"] = f"{number}\n"
    about = {"METADATA": f"Metadata-Version: 2.1\nName: flightmode\nVersion: {number}\n".encode()}
    return ReleaseSource(number, {name: text.encode() for name, text in package.items()}, about, compiled)


def list_python(directory: Path, machine: str, patch: int = 0) -> dict[str, object]:
    """Write a stand-in for an archive of Python, and return its entry for a list in uv's format."""
    archive = directory / f"{machine}-{patch}"
    archive.write_text(archive.name)
    build = {"name": "cpython", "os": "linux", "libc": "gnu", "arch": {"family": machine}}
    download = {"url": archive.as_uri(), "sha256": hashlib.sha256(archive.read_bytes()).hexdigest()}
    return {**build, **download, "major": 3, "minor": 14, "patch": patch}


def wheel(index: Path, file: str, *fields: str) -> None:
    """Put an empty wheel with these lines of metadata into a directory."""
    name, number, tag = file.split("-", 2)
    lines = ("Metadata-Version: 2.1", f"Name: {name}", f"Version: {number}", *fields)
    with zipfile.ZipFile(index / f"{file}.whl", "w") as archive:
        archive.writestr(f"{name}-{number}.dist-info/METADATA", "\n".join(lines) + "\n")
        archive.writestr(f"{name}-{number}.dist-info/WHEEL", f"Wheel-Version: 1.0\nTag: {tag}\n")
