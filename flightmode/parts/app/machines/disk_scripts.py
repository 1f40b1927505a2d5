"""The shell commands that store, compare and delete the application's files on a machine.  Pure.

Each may be repeated, and a crash leaves no partial file under a final name.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from flightmode.model.app.app_paths import AppInstance
from flightmode.model.hosts.durable_shell import render_durable_move, render_durable_write
from flightmode.parts.app.machines.sandbox import SPARE_MB, measure_free_mb
from flightmode.program_files import render_program
from flightmode.shell_template import sh

_CACHE_MB: Final = 2048
"""The package cache is emptied when it exceeds three times the current release's size by this much."""


def write_atomically(instance: AppInstance, path: str, text: str) -> str:
    """Replace a file with one line of text.  All callers share one temporary file, so only a locked step may."""
    return render_durable_write(sh(t"printf '%s\\n' {text}"), path, f"{instance.root}/draft")


def receive_file(instance: AppInstance, directory: str, name: str, sha256: str) -> str:
    """Store standard input as an archive or an image's chunk, if it has this digest."""
    return sh(t"""set -e
draft=$(mktemp {instance.archives_dir}/.coming.XXXXXX)
trap 'rm -f "$draft"' EXIT
cat > "$draft"
echo {sha256}"  $draft" | sha256sum --check --quiet
chgrp {instance.user} "$draft"
chmod 640 "$draft"
{render_durable_move('"$draft"', sh(t"{directory}/{name}")):raw}""")


def compare_digests(digests: Mapping[str, str]) -> str:
    """Print the paths whose content has a different SHA-256."""
    lines = [f"{digest}  {path}" for path, digest in digests.items()]
    return sh(t"printf '%s\\n' {lines} | sha256sum --check --quiet 2>/dev/null | cut -d : -f 1")


def free_disk_space(instance: AppInstance, keep: Iterable[str], archive_bytes: int) -> str:
    """Prune the releases, and fail unless another one fits twice: uv's cache holds a second copy of its packages.

    uv keeps every version that it has ever installed, so its cache is emptied when it has outgrown the release.
    """
    return render_program(
        __file__,
        "free_disk_space.sh",
        prune_releases=prune_releases(instance, keep, keeps_images=True),
        prune_images=_prune_images(instance),
        at=instance,
        extra_mb=4 * archive_bytes // 2**20 + SPARE_MB,
        cache_mb=_CACHE_MB,
        free_mb=measure_free_mb(instance),
    )


def prune_releases(instance: AppInstance, keep: Iterable[str], *, keeps_images: bool = False) -> str:
    """Delete the releases that are not in `keep`, unless a process uses them.

    The release before the last switch stays too: a job may be starting from it at this moment.
    """
    return render_program(
        __file__,
        "prune_releases.sh",
        at=instance,
        keep=list(keep),
        prune_images="" if keeps_images else _prune_images(instance),
        prune_pythons=_prune_pythons(instance),
    )


def _prune_images(instance: AppInstance) -> str:
    """Remove the images that no release needs from podman's store."""
    return f"""if [ -d {instance.image_store_dir} ] && [ -f {instance.prune_images_script} ]; then
    sh {instance.prune_images_script} || echo "old images could not be removed from {instance.image_store_dir}" >&2
fi"""


def _prune_pythons(instance: AppInstance) -> str:
    """Delete each Python that no built release uses, and the packages compiled for it."""
    return f"""for each in {instance.root}/pythons/*; do
    [ -e "$each" ] || continue
    grep -rqF "$each/" {instance.built_markers_dir} || {{
        rm -f "$each/.complete"
        rm -rf "$each" "{instance.root}/cache/${{each##*/}}"
    }}
done"""
