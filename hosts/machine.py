"""One host, which can boot, lose power instantly, and boot again from the same disk."""

import os
import signal
import subprocess
import time
from dataclasses import dataclass, field
from pathlib import Path

from chaos.disks import Disks, unmount_all, unmount_everywhere
from hosts import ageless
from hosts.commands import HostsFailed, run

BOOTS_WITHIN_S = 60.0
SSH_PORT = 22
MARK = "FLIGHTMODE_HOST"
"""In the environment of what runs a host: its directory."""
REBOOTS = 133
"""The exit status with which systemd-nspawn --keep-unit asks its parent for a restart."""
NEEDS_CGROUP_2 = "etc/flightmode-needs-cgroup-2"
"""Marks an image with systemd 258 or newer, which does not boot with the first version of cgroups."""
_POLL_S = 0.1
_DISK_MB = 40 << 10
"""As on a small VPS.  The image is a sparse file."""
_NO_REGISTRIES = "255.255.255.255 data.iana.org\n"
"""A steward would ask the default of `alerts.domain_registries`.  The kernel refuses TCP to this address."""
_LOOP_DEVICES = "c /dev/loop-control 0600 - - - 10:237\n" + "".join(
    f"b /dev/loop{number} 0600 - - - 7:{number}\n" for number in range(64)
)
"""A real server has these, and the containers' writable layers need one."""
_TUN_DEVICE = "z /dev/net/tun 0666\n"
"""On a real server, udev sets this mode."""


@dataclass(frozen=True)
class Disk:
    """What a fresh host has on its disk."""

    layers: tuple[Path, ...]
    """An image, and before it the layers that lie on top of it."""
    syncs: bool = True
    """True: the host writes to a file system of its own, and a power loss takes all that it has not flushed.
    False: fsync returns at once, and a power loss takes nothing.  That is faster."""
    has_kernel: bool = False
    """True: the host is a virtual machine, and boots the kernel in these layers."""


@dataclass
class Machine:
    """A container on an overlay of an image.

    `home` holds its disk; `namespace` is the network that it finds when it boots.  `into` is the
    argv that moves a command into the host's own cgroup: two systemds in one would take each
    other's units for their own.
    """

    name: str
    address: str
    namespace: str
    disk: Disk
    home: Path
    public_key: str
    into: tuple[str, ...]
    supervisor: subprocess.Popen[bytes] | None = field(default=None, repr=False)

    def __post_init__(self) -> None:
        self._disks = Disks(self.home, [self.name] if self.disk.syncs else [], _DISK_MB, kb_per_file=128)

    @property
    def written(self) -> Path:
        """The files that differ from its image."""
        return self.home / "disk" / "upper"

    @property
    def root(self) -> Path:
        """Its file system."""
        return self.home / "root"

    def prepare(self) -> None:
        """A fresh disk, with the key of who may log in as root, as a provider puts it there."""
        for room in (self.root, self.written, self.written.with_name("work")):
            room.mkdir(parents=True, exist_ok=True)
        self._disks.put_under(self.name, self.written.parent)
        self._mount_root()
        keys = self.root / "root" / ".ssh"
        keys.mkdir(mode=0o700, exist_ok=True)
        (keys / "authorized_keys").write_text(self.public_key)
        (self.root / "etc" / "hostname").write_text(f"{self.name}\n")
        (self.root / "etc" / "hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {self.name}\n{_NO_REGISTRIES}")
        for path, text in ageless.render_host_files().items():
            (self.root / path).parent.mkdir(parents=True, exist_ok=True)
            (self.root / path).write_text(text)
        (self.root / "etc/tmpfiles.d").mkdir(exist_ok=True)
        (self.root / "etc/tmpfiles.d/devices.conf").write_text(_LOOP_DEVICES + _TUN_DEVICE)
        key = self.root / "etc/ssh/ssh_host_ed25519_key"
        if not key.exists():
            run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", self.name, "-f", str(key))
        if self.disk.syncs:
            # The image tells dpkg not to flush.
            (self.root / "etc/dpkg/dpkg.cfg.d/hosts").unlink(missing_ok=True)
            run("sync", "-f", str(self.written))

    def _mount_root(self) -> None:
        lower = ":".join(map(str, self.disk.layers))
        where = f"lowerdir={lower},upperdir={self.written},workdir={self.written.with_name('work')}"
        where += "" if self.disk.syncs else ",volatile"
        run("mount", "-t", "overlay", "overlay", "-o", where, str(self.root))

    def boot(self) -> None:
        """Power on; returns at once."""
        log = (self.home / "console.log").open("ab")
        # Podman can't keep images on an overlay.
        containers = self.written.with_name("containers")
        containers.mkdir(exist_ok=True)
        argv = [
            *self.into,
            *("systemd-nspawn", "--quiet", f"--directory={self.root}", f"--machine={self.name}"),
            f"--network-namespace-path=/run/netns/{self.namespace}",
            *("--keep-unit", "--register=no", "--boot", "--resolv-conf=copy-host"),
            *("--link-journal=no", "--console=pipe", "--capability=CAP_NET_ADMIN,CAP_SYS_NICE"),
            f"--bind={containers}:/var/lib/containers",
            "--system-call-filter=landlock_create_ruleset landlock_add_rule landlock_restrict_self",
        ]
        if (self.root / NEEDS_CGROUP_2).exists():
            argv = ["env", "SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1", *argv]
        with log:
            self.supervisor = subprocess.Popen(
                argv,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
                env={**os.environ, "SYSTEMD_LOG_LEVEL": "warning", MARK: f"{self.home}"},
            )

    def wait_for_ssh(self, within_s: float = BOOTS_WITHIN_S) -> None:
        """Until sshd listens.  Raises HostsFailed with the console's last words."""
        until_s = time.monotonic() + within_s
        probe = ["ip", "netns", "exec", self.namespace, "ss", "-Hltn", f"sport = :{SSH_PORT}"]
        while time.monotonic() < until_s:
            if self.supervisor is None or self.supervisor.poll() is not None:
                raise HostsFailed(f"{self.name} did not boot: {self.console()}")
            if subprocess.run(probe, capture_output=True, check=True).stdout.strip():
                return
            time.sleep(_POLL_S)
        raise HostsFailed(f"{self.name} has no sshd after {within_s:.0f} s: {self.console()}")

    @property
    def running(self) -> bool:
        return self.supervisor is not None and self.supervisor.poll() is None

    def boot_if_it_reboots(self) -> None:
        """A machine that reboots is powered on again at once."""
        if self.supervisor is not None and self.supervisor.poll() == REBOOTS:
            self.boot()

    @property
    def init(self) -> int:
        """The pid, on this machine, of the host's init.  Raises HostsFailed when it is off."""
        if self.supervisor is None:
            raise HostsFailed(f"{self.name} is off")
        children = Path(f"/proc/{self.supervisor.pid}/task/{self.supervisor.pid}/children")
        found = children.read_text().split() if children.exists() else []
        if not found:
            raise HostsFailed(f"{self.name} is off")
        return int(found[0])

    def kill(self) -> None:
        """Power loss.  Afterwards `root` shows what the next boot will find."""
        if not self.running:
            return
        self._end_processes()
        if self.disk.syncs:
            # The disk dies first, because unmounting the overlay would flush it.
            self._disks.die(self.name)
            unmount_everywhere(self.root)
            self._disks.lose_power(self.name)
            self._disks.mount(self.name)
            self._mount_root()

    def _end_processes(self) -> None:
        """The kernel ends the whole pid namespace with its init, at one instant."""
        os.kill(self.init, signal.SIGKILL)
        assert self.supervisor is not None
        try:
            self.supervisor.wait(timeout=20)
        except subprocess.TimeoutExpired:
            self.supervisor.kill()
            self.supervisor.wait(timeout=20)
        self.supervisor = None

    def shut_down(self, within_s: float = 60.0) -> None:
        """As a person would: SIGRTMIN+4 asks systemd to power off."""
        if not self.running:
            return
        os.kill(self.init, signal.SIGRTMIN + 4)
        assert self.supervisor is not None
        try:
            self.supervisor.wait(timeout=within_s)
        except subprocess.TimeoutExpired:
            raise HostsFailed(f"{self.name} did not shut down within {within_s:.0f} s") from None
        self.supervisor = None

    def erase(self) -> None:
        """The disk is gone."""
        if self.running:
            self._end_processes()
        unmount_all(self.root)
        unmount_all(self.home)

    def ssh_arguments(self, command: str) -> list[str]:
        """The last arguments of an `ssh` that runs the command as root."""
        return [f"root@{self.address}", command]

    def expose_logs(self) -> None:
        """Make its logs readable under `root`.  Those of a container always are."""

    def console(self) -> str:
        path = self.home / "console.log"
        return path.read_text(errors="replace")[-1500:] if path.exists() else "(no console)"
