"""Compiles the library for one PostgreSQL."""

import hashlib
import os
import shutil
import stat
import tempfile
from collections.abc import Sequence
from importlib import resources
from pathlib import Path
from typing import Final

from flightmode.postgres.proxy_library.failure import LibraryBuildFailed
from flightmode.postgres.proxy_library.headers import find_header_dirs
from flightmode.postgres.proxy_library.installation import PostgresInstallation, run_tool

SOURCES: Final = resources.files("flightmode.postgres.proxy_library")
"""On a node, this directory is in a zip file."""
_CHECKSUM_BYTES: Final = 32
_FLAGS: Final = (
    *("-shared", "-fPIC", "-O2", "-g", "-Wall", "-Werror=implicit-function-declaration"),
    # PostgreSQL's headers rely on these.
    *("-D_GNU_SOURCE", "-fno-strict-aliasing", "-fwrapv", "-fexcess-precision=standard"),
    *("-fstack-protector-strong", "-U_FORTIFY_SOURCE", "-D_FORTIFY_SOURCE=2", "-Wl,-z,relro,-z,now"),
    # PostgreSQL loads all libraries into one namespace.  Ours must use its own symbols.
    "-Wl,-Bsymbolic",
)


def _read_sources() -> list[tuple[str, bytes]]:
    return sorted((each.name, each.read_bytes()) for each in SOURCES.iterdir() if each.name.endswith((".c", ".h")))


def compute_build_id(postgres: PostgresInstallation, flags: Sequence[str] = ()) -> bytes:
    """Hash all that a build depends on."""
    return hashlib.sha256(repr((postgres.version, *_FLAGS, *flags, _read_sources())).encode()).digest()


def has_current_library(postgres: PostgresInstallation, flags: Sequence[str] = ()) -> bool:
    """Whether the installed library is undamaged, readable, and built from these sources for this minor version."""
    file = postgres.library
    if not (os.path.exists(file) and file.stat().st_mode & stat.S_IROTH and file.parent.stat().st_mode & stat.S_IXOTH):
        return False
    content = file.read_bytes()
    return content == _append_checksum(content[:-_CHECKSUM_BYTES], compute_build_id(postgres, flags))


def _append_checksum(compiled: bytes, build_id: bytes) -> bytes:
    """The loader ignores bytes at a file's end.  So one rename installs both the library and its record."""
    return compiled + hashlib.sha256(build_id + compiled).digest()


def compile_library(postgres: PostgresInstallation, target: Path, cache: Path, flags: Sequence[str] = ()) -> None:
    """Write the library to `target`.  The caller holds the lock of `cache`.  Raises LibraryBuildFailed."""
    if shutil.which("gcc") is None:
        raise LibraryBuildFailed("the proxy's library needs a C compiler", hint="apt-get install gcc libc6-dev")
    includes = [f"-isystem{directory}" for directory in find_header_dirs(postgres, cache)]
    sources = dict(_read_sources())
    with tempfile.TemporaryDirectory(dir=cache) as work:
        for name, content in sources.items():
            Path(work, name).write_bytes(content)
        units = [name for name in sources if name.endswith(".c")]
        run_tool("gcc", *_FLAGS, *flags, *includes, "-o", target, *units, cwd=Path(work))
    target.write_bytes(_append_checksum(target.read_bytes(), compute_build_id(postgres, flags)))
    target.chmod(0o644)
