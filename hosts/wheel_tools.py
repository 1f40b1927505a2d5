"""Unpacks two tools for `./dev wheel` from newer releases of Debian, because conda-forge's are too old.

`python -m hosts.wheel_tools` prints the directory.  It has the scripts `rustc`, which compiles for ARM, and
`llvm-profdata`.  Each runs its program with the libraries of its own Debian.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from hosts.commands import run
from hosts.image import CACHE, UNSTABLE, made_once, sources_of
from hosts.private_apt import prepare_empty_system, write_sources

_LLVM: Final = 23
"""The LLVM version of the Rust in Cargo.toml, as `rustc -vV` prints it.  No other version reads its profiles."""
_HOME: Final = CACHE / f"wheel-tools-{_LLVM}"


def _unpack(draft: Path) -> None:
    backports = "trixie-backports"
    rust = ["--target-release", backports, "rustc", "libstd-rust-dev:arm64"]
    _unpack_packages(draft / "rust", ["trixie", backports], rust)
    _write_script(draft / "rustc", _HOME / "rust", f"rustc --sysroot {_HOME}/rust/usr")
    _unpack_packages(draft / "llvm", [UNSTABLE], [f"llvm-{_LLVM}"])
    _write_script(draft / "llvm-profdata", _HOME / "llvm", f"llvm-profdata-{_LLVM}")


def _unpack_packages(tree: Path, suites: Sequence[str], selection: Sequence[str]) -> None:
    """Unpack what `apt-get install` would install on an empty machine."""
    apt = tree / "apt"
    mirror, _ = sources_of(UNSTABLE)[0]
    write_sources(apt, [(mirror, suite) for suite in suites])
    options = [*prepare_empty_system(apt), "-oAPT::Architectures=amd64,arm64"]
    run("apt-get", "-q", *options, "update", "--error-on=any")
    run("apt-get", "-qy", *options, "install", "--download-only", "--no-install-recommends", *selection)
    for package in apt.glob("archives/*.deb"):
        run("dpkg-deb", "--extract", str(package), str(tree))
        package.unlink()


def _write_script(script: Path, tree: Path, command: str) -> None:
    libraries = tree / "usr/lib/x86_64-linux-gnu"
    loader = f"{libraries}/ld-linux-x86-64.so.2 --library-path {libraries}"
    script.write_text(f'#!/bin/sh\nexec {loader} {tree}/usr/bin/{command} "$@"\n')
    script.chmod(0o755)


if __name__ == "__main__":
    print(made_once(CACHE, _HOME.name, _unpack))
