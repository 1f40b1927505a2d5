"""An overlay layer with the checkout's release, installed once for all hosts.

On each host, `provision` unpacks and compiles a Python, and pip fills a virtual environment.  This module
runs that same command once, in a chroot.  On a host with the layer, the command finds the release
complete, and only makes it the current one.
"""

import platform
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from flightmode.model.hosts.host_process_releases import RELEASES
from flightmode.provision.desired.desired_state import HostRole
from flightmode.provision.release.binaries_and_platforms import HostPlatform
from flightmode.provision.release.install import unpack_command
from flightmode.provision.release.wheels import build_release
from hosts.commands import HostsFailed, run
from hosts.image import chroot, made_once
from hosts.installation import CHECKOUT, Installation


def release_layer(installed: Installation, image: Path) -> Path:
    """The layer for an image of Debian.  Raises HostsFailed."""

    def make(draft: Path) -> None:
        # `build_release` describes the Flightmode that runs it, so the copy has to run it.
        environment = installed.environment()
        environment["PYTHONPATH"] += f":{CHECKOUT}"
        argv = [sys.executable, "-P", "-m", __name__, str(image), str(draft)]
        done = subprocess.run(argv, env=environment, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise HostsFailed(f"could not install the release: {done.stderr[-2000:]}")

    return made_once(installed.home, f"layer-{image.name}", make)


def _install(image: Path, layer: Path) -> None:
    release = build_release()
    version = (image / "etc/debian_version").read_text().partition(".")[0]
    kind = HostPlatform(version, platform.machine())
    with tempfile.TemporaryDirectory(dir=layer.parent) as scratch:
        root, upper, work = (Path(scratch) / name for name in ("root", "upper", "work"))
        for each in (root, upper, work):
            each.mkdir()
        options = f"lowerdir={image},upperdir={upper},workdir={work},volatile"
        # The mount has its own namespace, so it ends with the command, even after a kill.
        mount = 'mount -t overlay overlay -o "$0" "$1" && shift && exec "$@"'
        command = chroot(root, "sh", "-c", unpack_command(release.name))
        argv = ("unshare", "--mount", "sh", "-c", mount, options, str(root), *command)
        run(*argv, stdin=release.archive_for(kind, HostRole.DATABASE))
        home = Path(RELEASES).relative_to("/") / release.name
        (layer / home).parent.mkdir(parents=True)
        shutil.move(upper / home, layer / home)


if __name__ == "__main__":
    _install(*map(Path, sys.argv[1:]))
