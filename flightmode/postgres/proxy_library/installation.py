"""Asks an installed PostgreSQL for its version and its directories."""

import os
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.postgres.proxy_library.failure import LibraryBuildFailed

LIBRARY_NAME: Final = "flightmode_1"
_TIMEOUT_S: Final = 300


@dataclass(frozen=True, slots=True)
class PostgresInstallation:
    """One major version's programs on this machine."""

    version: str
    bin_dir: Path
    modules_dir: Path
    share_dir: Path
    include_dir: Path
    server_include_dir: Path

    @property
    def library(self) -> Path:
        """The library's place.  Any role may load what is in `plugins`."""
        return self.modules_dir / "plugins" / f"{LIBRARY_NAME}.so"


def read_installation(bin_dir: Path) -> PostgresInstallation:
    """Describe the PostgreSQL whose programs are in `bin_dir`.  Raises LibraryBuildFailed."""
    options = ("--bindir", "--pkglibdir", "--sharedir", "--includedir", "--includedir-server")
    directories = run_tool(bin_dir / "pg_config", *options).splitlines()
    # Debian's pg_config comes with the client, whose minor version can differ from the server's.
    version = run_tool(bin_dir / "postgres", "--version").strip()
    return PostgresInstallation(version, *map(Path, directories))


def run_tool(*argv: str | Path, cwd: Path = Path("/")) -> str:
    """Run a step of the build, and return its output.  Raises LibraryBuildFailed."""
    env = os.environ | {"LC_ALL": "C"}
    try:
        ran = subprocess.run(
            argv, stdin=subprocess.DEVNULL, capture_output=True, cwd=cwd, env=env, umask=0o022, timeout=_TIMEOUT_S
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise LibraryBuildFailed(f"could not run {argv[0]}: {error}") from error
    if ran.returncode != 0:
        raise LibraryBuildFailed(f"{argv[0]} failed: {ran.stderr.decode(errors='replace').strip()[-2000:]}")
    return ran.stdout.decode(errors="replace")
