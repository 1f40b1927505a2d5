"""Our apt commands continue from what a power cut leaves of an installation."""

import subprocess
from pathlib import Path

import pytest

from flightmode.provision.commands.apt_install import locked_apt_command
from hosts.image import chroot, image
from tests.hosts.machines import missing

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(600),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]


@pytest.mark.parametrize("state", ["ok unpacked", "reinstreq half-installed"])
def test_a_package_that_came_before_its_libraries_is_finished(state: str, tmp_path: Path) -> None:
    script = f"""dpkg --unpack /var/cache/apt/archives/nftables_*.deb
sed -i 's/^Status: install ok unpacked/Status: install {state}/' /var/lib/dpkg/status
{locked_apt_command("install -q -y --no-install-recommends nftables")}
nft --version
[ -z "$(dpkg --audit)" ]"""
    mount = f"mkdir root upper work; mount -t overlay -o lowerdir={image()},upperdir=upper,workdir=work,volatile x root"
    argv = ["unshare", "--mount", "sh", "-ec", f'{mount}; exec "$@"', "sh", *chroot(Path("root"), "sh", "-ec", script)]
    subprocess.run(argv, cwd=tmp_path, check=True)
