"""Gives each node its own disk: a file system in a file, which can fill, stall, be slow and lose power.

To fill it, a file takes the remaining space.  To stall it, the file system is frozen (fsfreeze(8)),
so writes and syncs wait and reads continue, as on a volume whose network is gone.  For a power
loss, it is shut down without writing its journal (FS_IOC_SHUTDOWN, in ext4 since Linux 4.11), so
all unsynced data is gone after the next mount.  `SlowDisks` delay each flush (`slow_file.py`).
"""

import fcntl
import os
import shutil
import struct
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from flightmode.demo.lab.run_commands import run
from flightmode.errors import RehearsalFailed

# Large enough for the data directories that a node keeps.  The image is a sparse file.
SIZE_MB = 8192
FILLER = "filler"
# _IOR('X', 125, __u32) of include/uapi/linux/fs.h, and its flag for "leave the journal as it is".
_SHUTDOWN = 0x8004587D
_NO_LOG_FLUSH = 2
_UNMOUNT_S = 10.0


class Disks:
    """The disks of one run.  Only `nodes` get one."""

    def __init__(self, scratch: Path, nodes: Sequence[str], size_mb: int = SIZE_MB, kb_per_file: int = 256) -> None:
        self._size_mb, self._kb_per_file = size_mb, kb_per_file
        self._images = {node: scratch / f"{node}.img" for node in nodes}
        self._where: dict[str, Path] = {}
        self._frozen: set[str] = set()

    def put_under(self, node: str, home: Path) -> None:
        """Move a node's directory onto a disk of its own, which is mounted in its place."""
        image = self._images.get(node)
        if image is None:
            return
        with image.open("wb") as file:
            file.truncate(self._size_mb << 20)
        # Reserve no blocks for root.  Few inodes keep the immediate initialization short.
        few = ["-i", str(self._kb_per_file << 10), "-E", "lazy_itable_init=0"]
        run(["mkfs.ext4", "-q", "-F", "-m", "0", *few, str(image)])
        owner = home.stat()
        seed = home.with_name(f"{home.name}.seed")
        home.rename(seed)
        home.mkdir()
        self._where[node] = home
        self.mount(node)
        run(["cp", "-a", f"{seed}/.", str(home)])
        os.chown(home, owner.st_uid, owner.st_gid)
        home.chmod(owner.st_mode & 0o777)
        shutil.rmtree(seed)
        # Sync the copy: a power loss must not take files from before the cluster's start.
        run(["sync", "--file-system", str(home)])

    def mount(self, node: str) -> None:
        """Mount the disk unless it is mounted."""
        home = self._where.get(node)
        if home is not None and not home.is_mount():
            image = self._open_image(node)
            _wait_until_detached(image)
            device = run(["losetup", "--find", "--show", str(image)]).strip()
            try:
                # After a power loss, the kernel first replays the file system's journal.
                run(["mount", "-o", "noatime", device, str(home)], within_s=120.0)
            finally:
                # The kernel detaches the device when its last user is gone.
                run(["losetup", "--detach", device])

    def _open_image(self, node: str) -> Path:
        """Return the file for the loop device."""
        return self._images[node]

    def lose_power(self, node: str) -> None:
        """Drop all unsynced data, and unmount.  The node's processes must be gone already."""
        home = self._where.get(node)
        if home is None or not home.is_mount():
            return
        self.thaw(node)
        self.die(node)
        unmount_everywhere(home)

    def die(self, node: str) -> None:
        """Make every read and write fail until the next mount."""
        directory = os.open(self._mounted(node), os.O_RDONLY)
        try:
            fcntl.ioctl(directory, _SHUTDOWN, struct.pack("I", _NO_LOG_FLUSH))
        finally:
            os.close(directory)

    def fill(self, node: str) -> None:
        """Fill the disk."""
        home = self._mounted(node)
        free = shutil.disk_usage(home).free
        filler = home / FILLER
        with filler.open("wb") as file:
            # The file system needs some blocks for the file itself: take less until it fits.
            while free > 0:
                try:
                    os.posix_fallocate(file.fileno(), 0, free)
                except OSError:
                    free -= 1 << 20
                else:
                    return

    def empty(self, node: str) -> None:
        """Undo `fill`."""
        if self._where[node].is_mount():
            (self._where[node] / FILLER).unlink(missing_ok=True)

    def freeze(self, node: str) -> None:
        """Let all writes wait."""
        run(["fsfreeze", "--freeze", str(self._mounted(node))])
        self._frozen.add(node)

    def thaw(self, node: str) -> None:
        """Undo `freeze`."""
        if node in self._frozen:
            self._frozen.remove(node)
            run(["fsfreeze", "--unfreeze", str(self._where[node])])

    def _mounted(self, node: str) -> Path:
        """Return the mount point.  Raises if unmounted, or a fault would hit the real disk."""
        home = self._where[node]
        if not home.is_mount():
            raise RehearsalFailed(f"the disk of {node} is not mounted")
        return home


class SlowDisks(Disks):
    """Disks that can also be slow.  They need /dev/fuse, and `close` once nothing uses them."""

    def __init__(self, scratch: Path, nodes: Sequence[str]) -> None:
        super().__init__(scratch, nodes)
        self._scratch = scratch
        self._servers: dict[str, subprocess.Popen[bytes]] = {}

    def delay_flushes(self, node: str, delay_s: float) -> None:
        """Let each flush of the disk take that long."""
        draft = self._images[node].with_suffix(".draft")
        draft.write_text(str(delay_s))
        draft.replace(draft.with_suffix(".delay"))

    def close(self) -> None:
        """Unmount the disks, and then the files under them."""
        try:
            for node in self._where:
                self.delay_flushes(node, 0.0)
                unmount_all(self._where[node])
            unmount_all(self._scratch)
        finally:
            for server in self._servers.values():
                server.kill()
                server.wait()

    def _open_image(self, node: str) -> Path:
        image = self._images[node]
        served = image.with_suffix(".slow")
        if node not in self._servers:
            served.touch()
            self.delay_flushes(node, 0.0)
            argv = [sys.executable, "-m", "chaos.slow_file", str(image), str(served), str(image.with_suffix(".delay"))]
            self._servers[node] = subprocess.Popen(argv, cwd=Path(__file__).parents[1], start_new_session=True)
            _retry(lambda: "" if served.stat().st_size else "it is not mounted", f"cannot serve {served}")
        return served


def thaw_all(scratch: Path) -> None:
    """Unfreeze all disks of a run.  The error for a disk that is not frozen is ignored."""
    for home in _mounted_below(scratch):
        argv = ["fsfreeze", "--unfreeze", str(home)]
        subprocess.run(argv, capture_output=True, check=False)


def unmount_all(scratch: Path) -> None:
    """Unmount all disks of a run.  May be repeated."""
    for home in _mounted_below(scratch):
        _unmount(home)


def unmount_everywhere(home: Path) -> None:
    """Unmount a directory, also in the mount namespaces that have copied it.

    The container of each host has such a copy.  Linux drops all copies when their mount point is removed.
    """
    unmount_all(home)
    home.rmdir()
    home.mkdir()


def _wait_until_detached(image: Path) -> None:
    """Wait until no loop device has the image.

    A dead file system still writes its old blocks.  They would corrupt the next mount of the image.
    """
    _retry(lambda: run(["losetup", "--associated", str(image)]).strip(), "a process still uses the dead disk")


def _mounted_below(scratch: Path) -> list[Path]:
    mounts = (Path(line.split()[1]) for line in Path("/proc/mounts").read_text().splitlines())
    return [mount for mount in mounts if mount.is_relative_to(scratch)]


def _unmount(home: Path) -> None:
    """Unmount a disk, with retries.

    An exiting process or a directory listing can hold it briefly.
    """

    def try_umount() -> str:
        done = subprocess.run(["umount", str(home)], capture_output=True, text=True, check=False)
        return f"status {done.returncode}: {done.stderr.strip()}" if done.returncode else ""

    _retry(try_umount, f"cannot unmount {home}")


def _retry(attempt: Callable[[], str], failure: str) -> None:
    """Repeat `attempt` until it returns no obstacle.  Raises RehearsalFailed with the last one."""
    until_s = time.monotonic() + _UNMOUNT_S
    while obstacle := attempt():
        if time.monotonic() > until_s:
            raise RehearsalFailed(f"{failure}: {obstacle}")
        time.sleep(0.02)


def missing() -> str | None:
    """Why this machine cannot have such disks; None when it can."""
    needed = ("mkfs.ext4", "losetup", "mount", "fsfreeze")
    lacking = [tool for tool in needed if shutil.which(tool) is None]
    if lacking:
        return f"not installed: {', '.join(lacking)}"
    return None if Path("/dev/loop-control").exists() else "no loop devices"
