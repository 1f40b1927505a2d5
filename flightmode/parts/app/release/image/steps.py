"""The shell commands that bring an image onto one machine.  Each may be repeated.  Pure."""

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from shlex import join
from typing import Final

from flightmode.config import Config
from flightmode.model.app.app_paths import PROJECT_LINK, AppInstance
from flightmode.model.app.image_release import ARCHITECTURES
from flightmode.model.app.releases import LARGEST_DISK_RESERVE_BYTES
from flightmode.model.hosts.durable_shell import render_durable_write, render_flush
from flightmode.model.postgres.old_data import DISK_ALARM_FREE
from flightmode.parts.app.machines import disk_scripts, run_image
from flightmode.parts.app.machines.image_access import list_container_properties, start_containers_unit
from flightmode.parts.app.machines.provision.temporary_files import render_disk_tmp
from flightmode.parts.app.machines.provision.units import render_sandbox
from flightmode.parts.app.machines.sandbox import BUILD_LIMITS, SPARE_MB, run_in_sandbox
from flightmode.parts.app.machines.steps import Digest, LockedStep, MachineStep, Release
from flightmode.parts.app.release.archive import IMAGE_FILE
from flightmode.parts.app.release.image import load_image, steps
from flightmode.program_files import render_program
from flightmode.provision.commands.apt_install import install_command
from flightmode.remote.system_python import module_source_argv
from flightmode.shell_template import sh

FILES_DIR: Final = "files"
"""The directory in an image's release that has its static folders."""
_PACKAGES: Final = ("podman", "crun", "tini", "netavark", "slirp4netns", "e2fsprogs")
_ROOT_UNITS: Final = (
    *("podman.socket", "podman.service", "podman-restart.service"),
    *("podman-auto-update.timer", "podman-auto-update.service"),
)
"""Debian's package enables these for root's own containers, of which Flightmode has none."""
_KEEPS_SETUID: Final = "RestrictSUIDSGID=no"
"""Podman fails if it can't set a file's setuid bit.  Only the application's user can reach the store."""


def make_directories(at: AppInstance) -> str:
    """Make the directories for an image."""
    return f"mkdir -p {at.archives_dir} {at.built_markers_dir} {at.images_dir} {at.chunks_dir}"


def prepare_image(at: AppInstance, release: str) -> str:
    """Install the programs, and mark the release as an image, which also protects its chunks from pruning."""
    too_old = "this machine was set up by an older Flightmode: run `flightmode upgrade`"
    extract = sh(t"tar --occurrence=1 -xzOf {at.archives_dir}/{release} {IMAGE_FILE}")
    return sh(t"""[ -e {at.run_image_program} ] || {{ echo {too_old}; exit 1; }}
{render_durable_write(extract, sh(t"{at.images_dir}/{release}"), f"{at.root}/draft"):raw}
if [ "$(dpkg-query -W -f '${{db:Status-Status}}\\n' {list(_PACKAGES)} 2>&1 | sort -u)" != installed ]; then
had_podman=$(command -v podman || :)
{install_command(["--no-remove", "--no-upgrade", *_PACKAGES]):raw}
[ -n "$had_podman" ] || systemctl disable --quiet --now {list(_ROOT_UNITS)}
fi
{start_containers_unit(at):raw}""")


def list_chunks(at: AppInstance) -> str:
    """Print the digest of each chunk that the machine has."""
    return f"[ ! -d {at.chunks_dir} ] || ls {at.chunks_dir}"


def _delete_damaged_chunks(at: AppInstance, release: str) -> str:
    """Delete the image's chunks that fail their checksum.  A chunk that the machine lists is never sent again."""
    return sh(t"""grep -oE '[0-9a-f]{{64}}' {at.images_dir}/{release} | while read -r digest; do
    chunk={at.chunks_dir}/$digest
    if [ -e "$chunk" ] && ! echo "$digest  $chunk" | sha256sum --check --status; then
        rm -f "$chunk"
        echo "a part of the image was damaged on this disk, and has been deleted: repeat the command"
    fi
done""")


def _call_loader(config: Config, verb: str) -> str:
    """Return the command that runs `load_image.py` in the sandbox, with podman set up to write the store."""
    return join([config.app.instance.run_image_program, "store", *_list_loader_argv(config, verb)])


def _list_loader_argv(config: Config, verb: str) -> list[str]:
    at = config.app.instance
    loading = load_image.Loading(
        releases_dir=at.releases_dir,
        images_dir=at.images_dir,
        chunks_dir=at.chunks_dir,
        store_dir=at.image_store_dir,
        architectures=ARCHITECTURES,
        spare_share=DISK_ALARM_FREE,
        spare_range_bytes=[SPARE_MB * 2**20, LARGEST_DISK_RESERVE_BYTES],
        shell_file=run_image.SHELL_FILE,
        files_dir=FILES_DIR,
        workdir_link=PROJECT_LINK,
        static_folders=list(config.app.static.values()),
    )
    return [*module_source_argv(load_image), verb, json.dumps(asdict(loading))]


def _list_store_runner(config: Config, purpose: str) -> list[str]:
    """Return the `systemd-run` command for a sandbox that may write the store."""
    at = config.app.instance
    lines = f"{render_sandbox(config)}{render_disk_tmp(at, 'static')}".splitlines()
    lines += [*list_container_properties(at), f"ReadWritePaths={at.image_store_dir}", *BUILD_LIMITS]
    lines += [f"Wants={at.containers_unit}", f"After={at.containers_unit}"]
    options = [f"--property={line}" for line in lines if line]
    # The description defaults to the command, whose lines systemd would read as settings.
    description = f"--description=Flightmode: {purpose}"
    return ["systemd-run", "--quiet", "--collect", "--wait", "--pipe", description, *options]


def _install_prune_script(config: Config) -> str:
    """Return the command that installs the script that frees the store's space, after pruning or a failed load."""
    # systemd expands each `$` of an argument.
    prune = f"exec {_call_loader(config, 'prune')}".replace("$", "$$")
    script = sh(t"{_list_store_runner(config, 'removes old images')} /bin/sh -c {prune} </dev/null >&2")
    return render_durable_write(sh(t"printf '%s\\n' {script}"), config.app.instance.prune_images_script)


def load_release(config: Config, release: str) -> str:
    """Load an image whose chunks have arrived into podman's store, and run `app.build` in it."""
    at = config.app.instance
    home = f"{at.releases_dir}/{release}"
    limits = [f"ReadWritePaths={at.image_store_dir}", _KEEPS_SETUID, *BUILD_LIMITS]
    load = f"exec {_call_loader(config, 'load')}"
    load_limits = [*limits, f"ReadWritePaths={home}"]
    build = sh(t"exec {_list_loader_argv(config, 'build')} {at.run_image_program} build {config.app.build}")
    clean_up = sh(t"rm -rf {home}\nsh {at.prune_images_script} || :")
    clean_up_loading = f"{_delete_damaged_chunks(at, release)}\n{clean_up}"
    return render_program(
        __file__,
        "load_release.sh",
        at=at,
        release=release,
        home=home,
        install_prune_script=_install_prune_script(config),
        load_in_sandbox=run_in_sandbox(config, at.build_unit, release, load, load_limits, clean_up_loading),
        build_in_sandbox=(
            run_in_sandbox(config, at.build_unit, release, build, limits, clean_up) if config.app.build else ""
        ),
        flush_store=render_flush(at.image_store_dir),
        flush_home=render_flush(sh(t"{home}")),
        mark_as_built=render_durable_write("echo", sh(t"{at.built_markers_dir}/{release}"), f"{at.root}/draft"),
    )


def copy_static_folders(config: Config, releases: Sequence[str], target: str, setting: str) -> str:
    """Copy the static folders out of those releases that are images.  `setting` is a digest of [app.static]."""
    at = config.app.instance
    return render_program(
        __file__,
        "copy_static_folders.sh",
        at=at,
        releases=list(releases),
        target=target,
        setting=setting,
        files=FILES_DIR,
        project_link=PROJECT_LINK,
        systemd_run=_list_store_runner(config, "copies static files out of an image"),
        # systemd expands each `$` of an argument.
        copy=_call_loader(config, "copy").replace("$", "$$"),
        flush=render_flush('"$home"'),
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
        return steps.load_release(config, self.release)
