"""Unpacks the libraries of Debian 12 for ARM, and a qemu-user that runs programs with them.

`python -m hosts.arm` prints the directory.  Its script `run` takes a program and its arguments.
"""

from pathlib import Path
from typing import Final

from hosts.commands import run
from hosts.image import CACHE, made_once, sources_of
from hosts.pgdg import unpacked

_HOME: Final = CACHE / "arm-bookworm"


def _unpack(draft: Path) -> None:
    """qemu is Debian 13's, because Debian 12's refuses PR_SET_CHILD_SUBREAPER, which the fence needs."""
    mirror = [uri for uri, release in sources_of("bookworm") if release == "bookworm"][:1]
    options = ("--download-only", "--arch=arm64", "--variant=minbase")
    run("debootstrap", *options, "bookworm", str(draft / "download"), *mirror)
    # qemu looks for each path in this root first, so a /tmp or /proc there would hide the real one.
    for package in draft.glob("download/var/cache/apt/archives/*.deb"):
        if package.name.startswith(("lib", "zlib")):
            run("dpkg", "--extract", str(package), str(draft / "root"))
    unpacked(draft, "qemu-user", "trixie")
    (draft / "run").write_text(
        f'#!/bin/sh\nexec {_HOME}/qemu-user/usr/bin/qemu-aarch64 -cpu neoverse-n1 -L {_HOME}/root "$@"\n'
    )
    (draft / "run").chmod(0o755)


if __name__ == "__main__":
    print(made_once(CACHE, _HOME.name, _unpack))
