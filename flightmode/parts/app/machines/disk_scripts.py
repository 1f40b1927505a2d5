"""The shell commands with which a deploy changes one machine.  Each may be repeated.  Pure."""

from collections.abc import Iterable, Mapping
from typing import Final

from flightmode.config import Config
from flightmode.model.app.app_paths import PRODUCTION, AppInstance
from flightmode.model.hosts.durable_shell import (
    render_durable_move,
    render_durable_write,
)
from flightmode.parts.app.machines.sandbox import SPARE_MB, measure_free_mb
from flightmode.parts.app.machines.unit_scripts import INSPECT_WORKERS, list_app_units
from flightmode.program_files import render_program
from flightmode.provision.desired.desired_state import UNITS
from flightmode.shell_template import sh

_CACHE_MB: Final = 2048


def inspect_machine(config: Config) -> str:
    """Print a line `key value` for each fact."""
    at = config.app.instance
    units = [f"{UNITS}/{each}" for each in list_app_units(config)]
    needed = [at.run_script, *units] if config.app.command else []
    inspect_workers = INSPECT_WORKERS if at == PRODUCTION else ""
    return render_program(__file__, "inspect_machine.sh", needed=needed, at=at, inspect_workers=inspect_workers)


def hash_archives(at: AppInstance) -> str:
    """Print a line `digest  release` for each archive."""
    return f"cd {at.archives_dir} && sha256sum -- *"


def compare_digests(digests: Mapping[str, str]) -> str:
    """Print the paths whose content has another SHA-256."""
    lines = [f"{digest}  {path}" for path, digest in digests.items()]
    return sh(t"printf '%s\\n' {lines} | sha256sum --check --quiet 2>/dev/null | cut -d : -f 1")


def save_record(at: AppInstance, record: str) -> str:
    """Replace the machine's copy of the record."""
    return f"mkdir -p {at.root}\n{write_atomically(at, at.deploy_record_file, record)}"


def prune_releases(at: AppInstance, keep: Iterable[str]) -> str:
    """Delete the other releases, unless a process uses them.

    The release before the last switch stays too: a job may be starting from it at this moment.
    """
    return render_program(
        __file__,
        "prune_releases.sh",
        at=at,
        keep=list(keep),
        prune_pythons=prune_pythons(at.root, at.built_markers_dir),
    )


def free_disk_space(at: AppInstance, keep: Iterable[str], archive_bytes: int) -> str:
    """Prune, and fail unless another release fits.  uv's cache holds its packages once more.

    uv keeps each version that it has ever installed, so the cache starts over when it has outgrown the release.
    """
    return render_program(
        __file__,
        "free_disk_space.sh",
        prune_releases=prune_releases(at, keep),
        at=at,
        extra_mb=4 * archive_bytes // 2**20 + SPARE_MB,
        cache_mb=_CACHE_MB,
        free_mb=measure_free_mb(at),
    )


def receive_file(at: AppInstance, directory: str, name: str, sha256: str) -> str:
    """Store an archive or a chunk from standard input, if all of it arrives."""
    return sh(t"""set -e
draft=$(mktemp {at.archives_dir}/.coming.XXXXXX)
trap 'rm -f "$draft"' EXIT
cat > "$draft"
echo {sha256}"  $draft" | sha256sum --check --quiet
chgrp {at.user} "$draft"
chmod 640 "$draft"
{render_durable_move('"$draft"', sh(t"{directory}/{name}")):raw}""")


def write_atomically(at: AppInstance, path: str, text: str) -> str:
    return render_durable_write(sh(t"printf '%s\\n' {text}"), path, f"{at.root}/draft")


def prune_pythons(root: str, built: str) -> str:
    """Delete each Python that no file in `built` names, and the packages compiled for it."""
    return f"""for each in {root}/pythons/*; do
    [ -e "$each" ] || continue
    grep -rqF "$each/" {built} || {{
        rm -f "$each/.complete"
        rm -rf "$each" "{root}/cache/${{each##*/}}"
    }}
done"""
