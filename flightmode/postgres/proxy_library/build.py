"""Compiles the library for one PostgreSQL."""

import hashlib
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from flightmode.errors import PostgresCommandFailed
from flightmode.postgres.proxy_library.headers import find_header_dirs
from flightmode.postgres.proxy_library.installation import PostgresInstallation, run_tool

SOURCES: Final = Path(__file__).parent
_FLAGS: Final = (
    *("-shared", "-fPIC", "-O2", "-g", "-Wall", "-Werror=implicit-function-declaration"),
    # PostgreSQL's headers rely on these.
    *("-D_GNU_SOURCE", "-fno-strict-aliasing", "-fwrapv", "-fexcess-precision=standard"),
    *("-fstack-protector-strong", "-U_FORTIFY_SOURCE", "-D_FORTIFY_SOURCE=2", "-Wl,-z,relro,-z,now"),
    # PostgreSQL loads all libraries into one namespace.  Ours must use its own symbols.
    "-Wl,-Bsymbolic",
)


def compute_build_id(postgres: PostgresInstallation, flags: Sequence[str] = ()) -> bytes:
    """Hash all that a build depends on.  The linker writes the result into the file."""
    sources = [(path.name, path.read_bytes()) for path in sorted(SOURCES.glob("*.[ch]"))]
    return hashlib.sha256(repr((postgres.version, *_FLAGS, *flags, sources)).encode()).digest()[:20]


def has_current_library(postgres: PostgresInstallation, flags: Sequence[str] = ()) -> bool:
    """Whether the installed library was built from these sources, for this minor version."""
    return postgres.library.exists() and compute_build_id(postgres, flags) in postgres.library.read_bytes()


def compile_library(postgres: PostgresInstallation, target: Path, cache: Path, flags: Sequence[str] = ()) -> None:
    """Write the library to `target`.  The caller holds the lock of `cache`.  Raises PostgresCommandFailed."""
    if shutil.which("gcc") is None:
        raise PostgresCommandFailed("the proxy's library needs a C compiler", hint="apt-get install gcc libc6-dev")
    includes = [f"-isystem{directory}" for directory in find_header_dirs(postgres, cache)]
    build_id = f"-Wl,--build-id=0x{compute_build_id(postgres, flags).hex()}"
    run_tool("gcc", *_FLAGS, *flags, *includes, build_id, "-o", target, *sorted(SOURCES.glob("*.c")))
    target.chmod(0o644)
