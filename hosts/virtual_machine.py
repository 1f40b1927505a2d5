"""A host with a kernel of its own: QEMU, without KVM, set up as a provider's smallest server.

It has no gateway and no name server, so its network ends in the lab.  cloud-init reads only a local disk.
"""

import json
import os
import shlex
import subprocess
import time
from dataclasses import dataclass
from ipaddress import ip_address

from hosts import ageless
from hosts.cloud_image import run_on_layers
from hosts.commands import HostsFailed, run
from hosts.machine import MARK, Machine

QEMU = "qemu-system-x86_64"
USER = "debian"
MEMORY_MB = 1024
_BOOTS_WITHIN_S = 900.0
_BOOTED = "the machine has booted"
_POLL_S = 0.5
_FASTER = "quiet mitigations=off nokaslr norandmaps init_on_alloc=0 cryptomgr.notests"

_MAKE_DISK = """
cp boot/vmlinuz-* "$0/kernel"
cp boot/initrd.img-* "$0/initrd"
rm -rf var/cache/apt/archives/*.deb var/cache/apt/*.bin var/lib/apt/lists/*_* usr/share/doc usr/share/locale/*/
: > etc/apt/sources.list
: > etc/resolv.conf
rm etc/systemd/system/apt-daily-upgrade.timer
# What follows saves minutes of emulation.  These profiles confine nothing, or a program that is not there.
grep -ls 'flags=(unconfined)' etc/apparmor.d/* | xargs rm -f etc/apparmor.d/transmission etc/apparmor.d/Xorg
for unit in user@ getty@ serial-getty@ e2scrub_reap unattended-upgrades ldconfig systemd-hwdb-update; do
    ln -sf /dev/null "etc/systemd/system/$unit.service"
done
echo DefaultTimeoutStartSec=600 >> etc/systemd/system.conf
mount -t proc proc proc
unshare --net chroot . ufw limit ssh
umount proc
sed -i s/^ENABLED=no/ENABLED=yes/ etc/ufw/ufw.conf
mke2fs -q -t ext4 -i 65536 -E lazy_itable_init=0,lazy_journal_init=1 -d . "$0/disk.raw" 20G
"""


@dataclass
class VirtualMachine(Machine):
    """Root can't log in, and ufw bans an address that opens six SSH connections in 30 s."""

    clock_ahead_s: float = 0.0
    """The error of its hardware clock at the next power-on."""

    def prepare(self) -> None:
        self.root.mkdir(parents=True)
        writes = [
            f"printf %s {shlex.quote(text)} | install -D -m 644 /dev/stdin {path}"
            for path, text in ageless.render_host_files().items()
        ]
        script = "\n".join((*writes, _MAKE_DISK))
        run_on_layers(self.disk.layers, self.home / "edits", "sh", "-ec", script, str(self.home))
        self._write_seed()
        # The namespace's cable leads on to the tap, and the guest takes over its address.
        for words in (
            "address flush dev eth0",
            "link add cable up type bridge",
            "tuntap add tap0 mode tap",
            "link set tap0 master cable up",
            "link set eth0 master cable",
        ):
            run("ip", "-n", self.namespace, *words.split())

    def _write_seed(self) -> None:
        """Source: cloud-init's manual, "NoCloud".  JSON is YAML too."""
        user = {
            "ssh_authorized_keys": [self.public_key.strip()],
            "ssh_genkeytypes": ["ed25519"],
            "disable_root": True,
            "manage_etc_hosts": True,
            "cloud_init_modules": ["set_hostname", "update_hostname", "update_etc_hosts", "users_groups", "ssh"],
            "cloud_config_modules": [],
            "cloud_final_modules": ["final_message"],
            "final_message": _BOOTED,
        }
        link = {"addresses": [f"{self.address}/24"], "accept-ra": False, "link-local": []}
        (seed := self.home / "seed").mkdir()
        (seed / "user-data").write_text(f"#cloud-config\n{json.dumps(user)}\n")
        (seed / "meta-data").write_text(json.dumps({"instance-id": self.name, "local-hostname": self.name}))
        (seed / "network-config").write_text(json.dumps({"version": 2, "ethernets": {"eth0": link}}))

    def boot(self) -> None:
        clock = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(time.time() + self.clock_ahead_s))
        options = f"""-nodefaults -display none -serial stdio -accel tcg -m {MEMORY_MB} -rtc base={clock}
            -smp 2 -cpu Nehalem -kernel kernel -initrd initrd
            -append 'root=/dev/vda ro console=ttyS0 net.ifnames=0 {_FASTER}'
            -drive file=disk.raw,format=raw,if=virtio,cache=unsafe
            -drive driver=vvfat,dir=seed,label=CIDATA,if=virtio,readonly=on
            -netdev tap,id=lab,ifname=tap0,script=no,downscript=no
            -device virtio-net-pci,netdev=lab,romfile=,mac=52:54:{ip_address(self.address).packed.hex(":")}
            -device virtio-rng-pci -device i6300esb"""
        argv = [*self.into, "nsenter", f"--net=/run/netns/{self.namespace}", QEMU, *shlex.split(options)]
        with (self.home / "console.log").open("ab") as log:
            self.supervisor = subprocess.Popen(
                argv,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.home,
                start_new_session=True,
                env={**os.environ, MARK: str(self.home)},
            )

    def count_boots(self) -> int:
        """Count the boots that cloud-init has finished."""
        return (self.home / "console.log").read_text(errors="replace").count(f"]: {_BOOTED}")

    def wait_for_ssh(self, within_s: float = _BOOTS_WITHIN_S) -> None:
        """Wait for the end of the next boot.  It reads the console, because ufw would ban a poller."""
        before, until_s = self.count_boots(), time.monotonic() + within_s
        while self.count_boots() == before:
            if not self.running or time.monotonic() > until_s:
                raise HostsFailed(f"{self.name} did not boot: {self.console()}")
            time.sleep(_POLL_S)

    def ssh_arguments(self, command: str) -> list[str]:
        """All commands share one connection."""
        shared = ("ControlMaster=auto", f"ControlPath={self.home}/ssh-{self.count_boots()}", "ControlPersist=60")
        return [*(f"-o{each}" for each in shared), f"{USER}@{self.address}", f"sudo sh -c {shlex.quote(command)}"]

    def kill(self) -> None:
        """Power loss.  What the guest's kernel has not written is gone."""
        if self.supervisor is not None:
            self.supervisor.kill()
            self.supervisor.wait()
            self.supervisor = None
        for socket in self.home.glob("ssh-*"):
            subprocess.run(["ssh", "-S", str(socket), "-O", "exit", self.address], capture_output=True, check=False)

    def erase(self) -> None:
        self.kill()

    def expose_logs(self) -> None:
        for directory in ("var/log", "var/lib/flightmode"):
            (into := (self.root / directory).parent).mkdir(parents=True, exist_ok=True)
            run("debugfs", "-c", "-R", f"rdump /{directory} {into}", str(self.home / "disk.raw"))
