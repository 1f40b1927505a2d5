"""Unpacks Debian's PostgreSQL 19 beside conda-forge's older versions, for tests on single servers.

It comes from unstable, or from experimental while unstable lacks it.  Delete its directory to get a later release.

python -m hosts.postgres_19
"""

import subprocess
import tempfile
from pathlib import Path
from typing import Final

from chaos.programs import ROOT
from hosts.commands import run
from hosts.image import UNSTABLE, made_once, sources_of
from hosts.private_apt import prepare_empty_system, write_sources

_HOME: Final = ROOT / "postgresql-19"
_PROGRAMS: Final = "usr/lib/postgresql/19/bin"
_PACKAGES: Final = ("postgresql-19", "postgresql-client-19")
_HEADERS: Final = ("postgresql-server-dev-19", "libssl-dev", "krb5-multidev")


def _unpack(draft: Path) -> None:
    draft.mkdir()
    with tempfile.TemporaryDirectory() as apt:
        for package in _download(Path(apt)):
            run("dpkg-deb", "-x", str(package), str(draft))
    (draft / "bin").symlink_to(_PROGRAMS)
    (loader,) = draft.glob("usr/lib/*-gnu/ld-linux*")
    for program in (draft / _PROGRAMS).iterdir():
        _relocate(program, _HOME / loader.relative_to(draft))
    _fit_headers(draft / "usr/include")


def _fit_headers(includes: Path) -> None:
    """Let this machine's compiler build the server's library."""
    # Debian 12's C library doesn't declare strlcpy.  With this, PostgreSQL's headers do.
    config = includes / "postgresql/19/server/pg_config.h"
    config.write_text(config.read_text().replace("HAVE_DECL_STRLCPY 1", "HAVE_DECL_STRLCPY 0"))
    # The server's headers include these, and a build searches only PostgreSQL's own directories.
    (includes / "postgresql/gssapi").symlink_to("../mit-krb5/gssapi")
    (includes / "postgresql/openssl").mkdir()
    for header in list(includes.glob("**/openssl/*.h")):
        header.rename(includes / "postgresql/openssl" / header.name)


def _download(apt: Path) -> list[Path]:
    """Download the programs, the headers, and all libraries that the programs load."""
    write_sources(apt, [(url, suite) for url, _ in sources_of(UNSTABLE) for suite in (UNSTABLE, "experimental")])
    apt_get = ("env", "-C", str(apt), "apt-get", "-qy", *prepare_empty_system(apt))
    run(*apt_get, "update", "--error-on=any")
    run(*apt_get, "download", *_PACKAGES, *_HEADERS)
    packages = [next(apt.glob(f"{name}_*.deb")) for name in _PACKAGES]
    needed = {entry.split()[0] for package in packages for entry in _read_field(package, "Depends").split(",")}
    libraries = [name for name in needed - {"libpq5"} if name.startswith(("lib", "zlib"))]
    libpq = f"libpq5={_read_field(packages[0], 'Version')}"
    run(*apt_get, "install", "--download-only", "--no-install-recommends", libpq, *libraries)
    return list(apt.glob("**/*.deb"))


def _read_field(package: Path, name: str) -> str:
    return subprocess.check_output(["dpkg-deb", "--field", package, name], text=True).strip()


def _relocate(program: Path, loader: Path) -> None:
    """Make a program use unstable's loader and libraries.  A wrapper won't do: `private_copy.py` copies the program.

    It also removes "Debian" from the version string, or Flightmode would ask this machine's apt for the headers.
    """
    content = program.read_bytes()
    if not content.startswith(b"\x7fELF"):
        return
    program.write_bytes(content.replace(b" (Debian ", b" (unpack "))
    # Unlike RUNPATH, RPATH also applies to indirect dependencies.
    run("patchelf", "--force-rpath", "--set-rpath", str(loader.parent), str(program))
    run("patchelf", "--set-interpreter", str(loader), str(program))


if __name__ == "__main__":
    made_once(ROOT, _HOME.name, _unpack)
