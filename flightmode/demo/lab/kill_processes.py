"""Kills processes reliably, and verifies that they are gone."""

import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterable
from pathlib import Path

import psutil

from flightmode.errors import RehearsalFailed

_MEMORY_LINE = 6
_SEGMENT = re.compile(r" (\d+) +(/dev/shm/PostgreSQL\.\d+)$", re.MULTILINE)


def kill_until_none(find: Callable[[], Iterable[int]], *, within_s: float = 30.0) -> None:
    """Send SIGKILL to whatever `find` returns, until it returns nothing.

    All are stopped before the first is killed, so that no parent can react to a child's death.
    Raises RehearsalFailed if some are left after `within_s`: a process that waits for a disk only
    ends once the disk answers.

    `find` must return all processes of a PostgreSQL or none,
    because their memory in /dev/shm is freed too.
    """
    deadline_s = time.monotonic() + within_s
    while pids := set(find()):
        for pid in pids:
            send_signal(pid, signal.SIGSTOP)
        segments = {path for pid in pids for path in shared_memory_files(pid)}
        for pid in pids:
            send_signal(pid, signal.SIGKILL)
        for path in segments:
            path.unlink(missing_ok=True)
        if time.monotonic() > deadline_s:
            raise RehearsalFailed(f"these processes survive SIGKILL: {sorted(pids)}")
        time.sleep(0.005)


def shared_memory_files(pid: int) -> set[Path]:
    """The files in /dev/shm that a process of PostgreSQL has mapped (proc(5), `maps`).

    A killed server leaves them behind, a megabyte or more, until the machine reboots. A segment
    that no process maps can't be found: a server that was just stopping or crashing may leave one.
    """
    try:
        mapped = _SEGMENT.findall(Path(f"/proc/{pid}/maps").read_text(errors="replace"))
    except PermissionError, FileNotFoundError, ProcessLookupError:
        return set()
    # A host of tests has its own /dev/shm, where the same name means another file.
    return {Path(name) for inode, name in mapped if _inode(name) == int(inode)}


def _inode(name: str) -> int | None:
    try:
        return os.stat(name).st_ino
    except FileNotFoundError:
        return None


def remove_dir_and_shm(directory: Path) -> None:
    """Delete `directory`, and free the shared memory of PostgreSQL servers that were killed in it.

    A segment of shared memory outlives its postmaster until one of the same directory starts, and
    there can be 4096 on a machine.  `postmaster.pid` names it in its seventh line (miscadmin.h).
    """
    for path in directory.rglob("postmaster.pid"):
        lines = path.read_text().splitlines()
        if len(lines) > _MEMORY_LINE and (words := lines[_MEMORY_LINE].split()):
            # This fails harmlessly if the server stopped cleanly and freed the segment itself.
            subprocess.run(["ipcrm", "--shmem-id", words[-1]], capture_output=True)
    while directory.exists():
        try:
            shutil.rmtree(directory)
        except FileNotFoundError:
            # Another process is removing it too:
            # two runs that start together sweep the same dead run.
            continue


def send_signal(pid: int, number: signal.Signals) -> None:
    """Send a signal to a process that may be gone by now."""
    try:
        os.kill(pid, number)
    except ProcessLookupError:
        return


def read_proc_stat(pid: int) -> list[str]:
    """The fields of /proc/PID/stat from the third (the state) on; none when it is gone."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text()
    except FileNotFoundError, ProcessLookupError:
        return []
    return text.rpartition(")")[2].split()


def process_start_ticks(pid: int) -> int | None:
    """Return when the process started, in clock ticks since boot (proc(5), field 22).

    None if gone.

    With it a pid names one process for ever: no clock that is set can change it.
    """
    fields = read_proc_stat(pid)
    return int(fields[19]) if fields else None


def is_alive(pid: int) -> bool:
    """Whether the process exists and can still do something; a zombie can not."""
    fields = read_proc_stat(pid)
    return bool(fields) and fields[0] not in "ZX"


def find_marked_pids(mark: str) -> set[int]:
    """The living processes with `mark` in their environment, and all that descend from them.

    PostgreSQL's processes write their title over their environment, hence the descendants.
    """
    found: set[int] = set()
    for directory in Path("/proc").glob("[0-9]*"):
        try:
            if mark.encode() not in (directory / "environ").read_bytes():
                continue
            pid = int(directory.name)
            found.update({pid}, (one.pid for one in psutil.Process(pid).children(recursive=True)))
        except PermissionError, FileNotFoundError, ProcessLookupError, psutil.NoSuchProcess:
            continue
    return {pid for pid in found if is_alive(pid)}
