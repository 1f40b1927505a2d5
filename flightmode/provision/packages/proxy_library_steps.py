"""Gives database nodes the proxy's library, and keeps it current.

One program, the builder, does that on every path.  It has the C sources, and needs only the host's own Python.
So it works before the node has the new release, which lets every node get the library before any proxy is replaced.
"""

import hashlib
import io
import zipfile
from dataclasses import replace
from functools import cache
from pathlib import Path
from shlex import join
from typing import Final

from flightmode.config import Config
from flightmode.model.hosts.durable_shell import render_durable_move
from flightmode.model.hosts.host_process_releases import RELEASES
from flightmode.postgres.proxy_library.cache_dir import ROOTS_CACHE
from flightmode.postgres.proxy_library.installation import LIBRARY_NAME
from flightmode.postgres.system.bin_dir import expected_bin_dir
from flightmode.program_files import render_program
from flightmode.provision.commands.apt_install import install_command
from flightmode.provision.desired.desired_state import DesiredHost, HostBundle, HostRole
from flightmode.provision.step import ProvisionStep
from flightmode.remote.port import RemoteHost

BUILDER: Final = f"{RELEASES}/proxy-library.pyz"
BUILD_LIBRARY: Final = "build the proxy's library for PostgreSQL"
COMPILER: Final = ("gcc", "libc6-dev")
_GET_COMPILER: Final = (
    f"if ! command -v gcc >/dev/null || [ ! -e /usr/include/stdlib.h ]; then {install_command(COMPILER)}; fi"
)
_MODULES: Final = ("__init__", "build", "cache_dir", "failure", "headers", "install", "installation", "trial_login")
_PACKED: Final = (
    "process/durable_write.py",
    *(f"postgres/proxy_library/{name}.py" for name in _MODULES),
    "postgres/proxy_library/*.[ch]",
)
_MAIN: Final = b"from flightmode.postgres.proxy_library.install import main\nmain()\n"


def add_library(config: Config, host: DesiredHost, _bundle: HostBundle) -> DesiredHost:
    """Ask for the library on a database node, unless flightmode.toml turns it off."""
    if host.role is not HostRole.DATABASE or not config.proxy.server_library:
        return host
    return replace(host, library_bin_dir=_find_bin_dir(config, config.cluster.postgres_major))


def _find_bin_dir(config: Config, major: int) -> str:
    return str(config.postgres.bin_dir or expected_bin_dir(None, major))


@cache
def pack_builder() -> bytes:
    """Return the builder as a zip file that Python can run.  The same sources give the same bytes."""
    package = Path(__file__).parents[2]
    files = {"__main__.py": _MAIN} | {f"flightmode/{each}__init__.py": b"" for each in ("", "postgres/", "process/")}
    for path in sorted(path for pattern in _PACKED for path in package.glob(pattern)):
        files[path.relative_to(package.parent).as_posix()] = path.read_bytes()
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        for name, content in files.items():
            archive.writestr(zipfile.ZipInfo(name), content)
    return packed.getvalue()


def _builder_command(order: str, bin_dir: str, user: str) -> str:
    return join(("python3", "-I", BUILDER, order, bin_dir, user))


def render_with_builder(order: str, wanted: DesiredHost, otherwise: str) -> str:
    """Return a command for the builder that the node has.  It does nothing on a node that has none.

    It is empty for a host that needs no library.  `otherwise` runs if the builder fails.
    """
    command = _builder_command(order, wanted.library_bin_dir, wanted.postgres_user)
    return f"[ ! -e {BUILDER} ] || {command} ||\n    {otherwise}\n" if wanted.library_bin_dir else ""


async def plan_library(wanted: DesiredHost, remote: RemoteHost, release: str | None) -> tuple[ProvisionStep, ...]:
    """Return the step that the host needs to have this release's library, if any.  Raises HostUnreachable.

    A run that brings no release leaves the library as it is.
    """
    if not (wanted.library_bin_dir and release):
        return ()
    is_ours = f"sha256sum {BUILDER} | grep -q ^{hashlib.sha256(pack_builder()).hexdigest()}"
    ran = await remote.run(f"{is_ours} && {_builder_command('check', wanted.library_bin_dir, wanted.postgres_user)}")
    return () if ran.status == 0 else (library_step(wanted),)


def library_step(wanted: DesiredHost) -> ProvisionStep:
    """Give the node this release's builder, and run it."""
    command = render_program(
        __file__,
        "install_library_builder.sh",
        releases=RELEASES,
        size_bytes=len(pack_builder()),
        get_compiler=_GET_COMPILER,
        move_draft_into_place=render_durable_move('"$draft"', BUILDER),
        run_builder=_builder_command("install", wanted.library_bin_dir, wanted.postgres_user),
    )
    return ProvisionStep(BUILD_LIBRARY, command, pack_builder(), before_turns=True)


def rebuild_step(config: Config, major: int) -> ProvisionStep:
    """Build the node's own sources for a new minor or major version.  A node of 0.3.0 has no builder."""
    build = _builder_command("install", _find_bin_dir(config, major), config.postgres.user)
    return ProvisionStep(f"{BUILD_LIBRARY} {major}", f"set -e\n[ -e {BUILDER} ] || exit 0\n{_GET_COMPILER}\n{build}")


def render_library_removal(wanted: DesiredHost) -> str:
    """Return the start of a command.  It removes the library, also that of earlier major versions."""
    of_apt = f"/usr/lib/postgresql/*/lib/plugins/{LIBRARY_NAME}.so"
    # The builder fails if PostgreSQL itself is gone.
    of_bin_dir = render_with_builder("remove", wanted, "true")
    return f"{of_bin_dir}rm -rf {of_apt} {ROOTS_CACHE} && " if wanted.role is HostRole.DATABASE else ""
