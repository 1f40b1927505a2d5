"""The layer that makes an image of Debian 13 a provider's: a kernel, cloud-init, sudo, ufw and AppArmor."""

import hashlib
import tempfile
from collections.abc import Sequence
from pathlib import Path

from flightmode.provision.commands.locale_generation import USUAL_LOCALE
from flightmode.provision.packages.proxy_library_steps import pack_builder
from hosts.commands import run
from hosts.image import CACHE, chroot, image_with_packages, made_once

_OF_THE_PROVIDER = (
    "linux-image-cloud-amd64 initramfs-tools zstd udev kmod e2fsprogs cloud-init netplan.io "
    "libpam-systemd sudo curl ufw apparmor unattended-upgrades"
)
_OF_THE_APPLICATION = "haproxy nginx"
"""`provision` would install these, which takes many minutes under emulation."""

_INSTALL = f"""
printf '#!/bin/sh\\nexit 101\\n' > /usr/sbin/policy-rc.d
chmod +x /usr/sbin/policy-rc.d
mkdir -p /etc/initramfs-tools/conf.d
printf 'FSTYPE=ext4\\nRESUME=none\\nCOMPRESSLEVEL=1\\n' > /etc/initramfs-tools/conf.d/image
apt-get -q update
apt-get install -q -y --no-install-recommends {_OF_THE_PROVIDER} {_OF_THE_APPLICATION}
apt-get clean
systemctl disable haproxy.service nginx.service
systemctl enable systemd-networkd.service
rm /usr/sbin/policy-rc.d /etc/dpkg/dpkg.cfg.d/hosts /etc/systemd/system/systemd-networkd-wait-online.service
echo 'datasource_list: [NoCloud]' > /etc/cloud/cloud.cfg.d/99-only-the-seed-disk.cfg
echo '/dev/vda / ext4 errors=remount-ro 0 1' > /etc/fstab
: > /etc/machine-id
"""


def cloud_layers(cache: Path = CACHE) -> tuple[Path, Path]:
    """Return the layer and the image under it.  The first call takes some minutes."""
    image = image_with_packages(cache, "trixie")
    name = f"{image.name}-cloud-{hashlib.sha256(_INSTALL.encode()).hexdigest()[:8]}"
    return made_once(cache, name, lambda draft: _run_in_image(image, draft, _INSTALL)), image


def run_on_layers(layers: Sequence[Path], written: Path, *argv: str) -> None:
    """Run a command in an overlay of these layers, as its working directory.  Changes go to `written`."""
    written.mkdir(exist_ok=True)
    with (
        tempfile.TemporaryDirectory(dir=written.parent) as root,
        tempfile.TemporaryDirectory(dir=written.parent) as work,
    ):
        options = f"lowerdir={':'.join(map(str, layers))},upperdir={written},workdir={work},volatile"
        # The mount has its own namespace, so it ends with the command, even after a kill.
        mount = 'mount -t overlay overlay -o "$0" "$1" && cd "$1" && shift && exec "$@"'
        run("unshare", "--mount", "sh", "-c", mount, options, root, *argv)


def compiled_layer(image: Path, cache: Path = CACHE) -> Path:
    """Return a layer with the locale and the proxy's library, whose headers `provision` would download."""

    def make(draft: Path) -> None:
        draft.mkdir()
        (builder := draft / "builder.pyz").write_bytes(pack_builder())
        build = f"python3 -I /{builder.name} install /usr/lib/postgresql/*/bin postgres"
        _run_in_image(image, draft, f"{USUAL_LOCALE} && {build}")
        builder.unlink()

    return made_once(cache, f"{image.name}-compiled-{hashlib.sha256(pack_builder()).hexdigest()[:8]}", make)


def _run_in_image(image: Path, written: Path, script: str) -> None:
    with_proc = ("sh", "-c", 'mount -t proc proc proc && mount -t tmpfs tmpfs dev/shm && exec "$@"', "sh")
    run_on_layers((image,), written, *with_proc, *chroot(Path(), "sh", "-ec", script))
