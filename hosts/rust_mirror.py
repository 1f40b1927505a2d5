"""Packs this machine's Rust into a mirror for `FLIGHTMODE_RUST_MIRROR`, which `serve_directory` can serve.

Flightmode pins the hashes of the official archives.  So a mirror's directory has a file that replaces those pins.
"""

import hashlib
import platform
import subprocess
import tarfile
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

from flightmode.provision.release.rust_toolchain import PINS, read_pins
from hosts.image import CACHE, made_once


def pack_local_toolchain() -> Path:
    """Return a mirror's directory with the toolchain that rustup has installed here."""
    prefix = Path(subprocess.check_output(["rustc", "--print", "sysroot"], text=True).strip())
    version = subprocess.check_output(["rustc", "--version"], text=True).split()[1]
    pins_id = hashlib.sha256(PINS.read_bytes()).hexdigest()[:8]
    return made_once(CACHE, f"rust-{version}-{pins_id}", partial(_pack_components, prefix))


def pack_cargo_script(mirror_dir: Path, script: str) -> None:
    """Fill a mirror's directory with a toolchain for each processor, whose only program is this `cargo`."""
    cargo = mirror_dir / "bin/cargo"
    cargo.parent.mkdir(parents=True)
    cargo.write_text(script)
    cargo.chmod(0o755)
    pin = _pack_archive(mirror_dir, "cargo.tar.gz", "cargo", mirror_dir, ["bin/cargo"])
    _write_pins(mirror_dir, {"x86_64": [pin], "aarch64": [pin]})


def _pack_components(prefix: Path, mirror_dir: Path) -> None:
    machine = platform.machine()
    pins = []
    for path in read_pins(machine):
        component = Path(path).name.partition("-1.")[0]
        manifest = prefix / f"lib/rustlib/manifest-{component}-{machine}-unknown-linux-gnu"
        files = [line.partition(":")[2] for line in manifest.read_text().splitlines()]
        pins.append(_pack_archive(mirror_dir, path, component, prefix, files))
    _write_pins(mirror_dir, {machine: pins})


def _pack_archive(mirror_dir: Path, path: str, component: str, prefix: Path, files: Sequence[str]) -> str:
    """Write an archive in the layout of rust-installer, without its install.sh.  Return its line for the pins."""
    archive_file = mirror_dir / path
    archive_file.parent.mkdir(parents=True, exist_ok=True)
    package = archive_file.name.removesuffix(".tar.gz")
    with tarfile.open(archive_file, "w:gz", compresslevel=1) as archive:
        archive.addfile(tarfile.TarInfo(f"{package}/components"))
        archive.addfile(tarfile.TarInfo(f"{package}/{component}/manifest.in"))
        for name in files:
            archive.add(prefix / name, f"{package}/{component}/{name}")
    return f'"{path}" = "{hashlib.sha256(archive_file.read_bytes()).hexdigest()}"\n'


def _write_pins(mirror_dir: Path, pins: Mapping[str, Sequence[str]]) -> None:
    (mirror_dir / PINS.name).write_text("".join(f"[{machine}]\n{''.join(pins[machine])}" for machine in pins))
