"""The shell commands that bring an image onto one machine.  Each may be repeated.  Pure."""

import json
from dataclasses import asdict, dataclass
from shlex import join
from typing import Final

from flightmode.config import Config
from flightmode.model.app.app_paths import PROJECT_LINK, AppInstance
from flightmode.model.app.image_release import ARCHITECTURES
from flightmode.model.app.releases import LARGEST_DISK_RESERVE_BYTES
from flightmode.model.hosts.durable_shell import render_durable_write, render_flush
from flightmode.model.postgres.old_data import DISK_ALARM_FREE
from flightmode.parts.app.machines import disk_scripts, enter_image
from flightmode.parts.app.machines.sandbox import BUILD_LIMITS, SPARE_MB, run_in_sandbox
from flightmode.parts.app.machines.steps import Digest, LockedStep, MachineStep, Release
from flightmode.parts.app.release.archive import IMAGE_FILE
from flightmode.parts.app.release.image import steps, unpack_image
from flightmode.program_files import render_program
from flightmode.provision.commands.apt_install import install_command
from flightmode.remote.system_python import module_source_argv
from flightmode.shell_template import sh

_PROGRAMS: Final = ("umoci", "zstd")
"""Each has a Debian package of its name."""


def make_directories(at: AppInstance) -> str:
    """Make the directories for an image."""
    return f"mkdir -p {at.archives_dir} {at.built_markers_dir} {at.images_dir} {at.chunks_dir}"


def prepare_image(at: AppInstance, release: str) -> str:
    """Install the programs, and mark the release as an image, which also protects its chunks from pruning."""
    too_old = "this machine was set up by a Flightmode that runs no images: run `flightmode upgrade`"
    extract = sh(t"tar --occurrence=1 -xzOf {at.archives_dir}/{release} {IMAGE_FILE}")
    has_programs = " && ".join(f"command -v {program} >/dev/null" for program in _PROGRAMS)
    return sh(t"""[ -e {at.enter_image_program} ] || {{ echo {too_old}; exit 1; }}
{render_durable_write(extract, sh(t"{at.images_dir}/{release}"), f"{at.root}/draft"):raw}
if ! {{ {has_programs:raw}; }}; then
{install_command(["--no-remove", "--no-upgrade", *_PROGRAMS]):raw}
fi""")


def list_chunks(at: AppInstance) -> str:
    """Print the digest of each chunk that the machine has."""
    return f"[ ! -d {at.chunks_dir} ] || ls {at.chunks_dir}"


def _delete_damaged_chunks(at: AppInstance, release: str) -> str:
    """Otherwise the machine would go on listing such a chunk, and no image with that layer could be unpacked."""
    return sh(t"""grep -oE '[0-9a-f]{{64}}' {at.images_dir}/{release} | while read -r each; do
    chunk={at.chunks_dir}/$each
    if [ -e "$chunk" ] && ! echo "$each  $chunk" | sha256sum --check --status; then
        rm -f "$chunk"
        echo "a part of the image was damaged on this disk, and has been deleted: repeat the command"
    fi
done""")


def unpack_release(config: Config, release: str) -> str:
    """Unpack an image whose chunks have arrived."""
    at = config.app.instance
    home = f"{at.releases_dir}/{release}"
    unpacking = unpack_image.Unpacking(
        description_file=f"{at.images_dir}/{release}",
        chunks_dir=at.chunks_dir,
        architectures=ARCHITECTURES,
        spare_share=DISK_ALARM_FREE,
        spare_range_bytes=[SPARE_MB * 2**20, LARGEST_DISK_RESERVE_BYTES],
        rootfs=enter_image.ROOTFS,
        project_link=PROJECT_LINK,
        home=at.home,
        directories=list(enter_image.SHARED_DIRECTORIES),
        files=list(enter_image.SHARED_FILES),
    )
    unpack = join(["exec", *module_source_argv(unpack_image), json.dumps(asdict(unpacking))])
    limits = [f"ReadWritePaths={home}", *BUILD_LIMITS]
    # umoci fails if it can't set a file's setuid bit.  The bits are removed before any code of the image runs.
    unpack_limits = [*limits, "RestrictSUIDSGID=no"]
    build = sh(t'exec "$FLIGHTMODE_ENTER_IMAGE" build {config.app.build}')
    clean_up = sh(t"rm -rf {home}")
    clean_up_unpacking = f"{clean_up}\n{_delete_damaged_chunks(at, release)}"
    return render_program(
        __file__,
        "unpack_release.sh",
        at=at,
        release=release,
        home=home,
        rootfs=enter_image.ROOTFS,
        unpack_in_sandbox=run_in_sandbox(config, at.build_unit, release, unpack, unpack_limits, clean_up_unpacking),
        build_in_sandbox=(
            run_in_sandbox(config, at.build_unit, release, build, limits, clean_up) if config.app.build else ""
        ),
        flush_home=render_flush(sh(t"{home}")),
        mark_as_built=render_durable_write("echo", sh(t"{at.built_markers_dir}/{release}"), f"{at.root}/draft"),
    )


@dataclass(frozen=True, slots=True)
class MakeDirectories(LockedStep):
    def render_change(self, config: Config) -> str:
        return steps.make_directories(config.app.instance)


@dataclass(frozen=True, slots=True)
class PrepareImage(LockedStep):
    release: Release

    def render_change(self, config: Config) -> str:
        return steps.prepare_image(config.app.instance, self.release)


@dataclass(frozen=True, slots=True)
class ListChunks(MachineStep):
    def render(self, config: Config, token: str) -> str:
        return steps.list_chunks(config.app.instance)


@dataclass(frozen=True, slots=True)
class SendChunk(MachineStep):
    """Print a chunk in Base64."""

    within_s = 3600.0
    digest: Digest

    def render(self, config: Config, token: str) -> str:
        return f"base64 {config.app.instance.chunks_dir}/{self.digest}"


@dataclass(frozen=True, slots=True)
class ReceiveChunk(MachineStep):
    """Store the step's input, if it has this digest."""

    within_s = 3600.0
    digest: Digest

    def render(self, config: Config, token: str) -> str:
        at = config.app.instance
        return disk_scripts.receive_file(at, at.chunks_dir, self.digest, self.digest)


@dataclass(frozen=True, slots=True)
class UnpackImage(LockedStep):
    release: Release

    def render_change(self, config: Config) -> str:
        return steps.unpack_release(config, self.release)
