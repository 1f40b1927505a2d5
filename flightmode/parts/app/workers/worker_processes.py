"""Reads from /proc which queue library a worker runs, and whether its child processes run tasks.

It needs the application's user, because only a process's owner sees where that process waits.
"""

import os
import re
import select
import shlex
import stat
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.parts.app.machines.run_image import INITS, SHELLS

_UNIT: Final = re.compile(r"/flightmode-worker-([a-z0-9_-]+)\.service(?:/|$)", re.M)
_IMAGE_HELPERS: Final = frozenset(("run-image", "entrypoint-wait", "unshare", "podman", "conmon", "podman-init", "cat"))
"""What `machines/run_image.py` starts around a worker."""
_WRAPPERS: Final = frozenset((*SHELLS, *INITS, *_IMAGE_HELPERS, "uv", "tee", "sleep", "worker", "systemd-notify"))
"""Programs around a worker that do no work of their own.  The last three guard a lease."""
_LIBRARIES: Final = {
    "celery": r"celery.*\sworker(?!\S)",
    "rq": r"\brq(?:\.cli)?[ :]?worker",
    "dramatiq": r"dramatiq",
}
_RETITLED_CELERY: Final = re.compile(r"\[celeryd: .*?\((.*)\)")
"""With the package setproctitle, Celery shows its arguments in parentheses."""
_PIPE_WAITS: Final = frozenset(("pipe_read", "anon_pipe_read"))
_FORKED_WITHOUT_EXEC: Final = 0x40
"""PF_FORKNOEXEC, among the flags in /proc/PID/stat."""
_SPAWNED: Final = re.compile(r" --billiard-fork$|^\[celeryd: .*:SpawnPoolWorker-")
"""A pool's process with `worker_pool_start_method = "spawn"`, without and with setproctitle."""
_TRACKER: Final = re.compile(r"from (?:billiard|multiprocessing)\.(?:semaphore|resource)_tracker import main")
"""Such a pool also has this process, which runs no tasks."""


@dataclass(frozen=True, slots=True)
class WorkerProgram:
    """The main process of one worker."""

    name: str
    library: str
    command: str
    pid: int
    start_ticks: int
    child_pids: tuple[int, ...]
    idle_children: int
    """How many of them are known to wait for a task from Celery's prefork pool."""
    busy_children: int
    """How many of them do something else.  The rest read a pipe that may be a task's own."""
    is_alone: bool
    """False if its unit has another program, which systemd would stop along with it."""

    @property
    def identity(self) -> str:
        """Unlike a pid, it is never used again."""
        return f"{self.pid} {self.start_ticks}"

    @property
    def is_pool_full(self) -> bool:
        """Whether it has child processes, and all of them are busy."""
        return 0 < self.busy_children == len(self.child_pids)


@dataclass(frozen=True, slots=True)
class _Process:
    pid: int
    parent_pid: int
    program: str
    start_ticks: int
    is_suspended: bool
    is_fork_reading_pipe: bool
    command: str


@dataclass(frozen=True, slots=True)
class _PipeEnd:
    pipe: tuple[int, int]
    """Its device and inode."""
    access_mode: int
    is_blocking: bool
    is_anonymous: bool
    descriptor: Path


def list_worker_pids(proc: Path = Path("/proc")) -> dict[str, list[int]]:
    """Return the processes in each worker's unit."""
    pids: dict[str, list[int]] = {}
    for directory in proc.glob("[0-9]*"):
        with suppress(OSError):
            if unit := _UNIT.search((directory / "cgroup").read_text(errors="replace")):
                pids.setdefault(unit[1], []).append(int(directory.name))
    return pids


def enter_containers_namespace(namespace: Path, pids: Mapping[str, Collection[int]]) -> None:
    """Enter the containers' user namespace if a worker is in it.  Only there can its USER's open files be read.

    A release that is built from source, or that Flightmode 0.3 has unpacked, can't be examined from there.
    """
    for pid in (pid for unit_pids in pids.values() for pid in unit_pids):
        # The sandbox refuses this after a switch to a release that is no image.
        with suppress(FileNotFoundError, ProcessLookupError, PermissionError), namespace.open("rb") as file:
            if namespace.samefile(f"/proc/{pid}/ns/user"):
                os.setns(file, os.CLONE_NEWUSER)
                return


def find_worker_programs(pids: Mapping[str, Collection[int]]) -> list[WorkerProgram]:
    """Describe the workers that run a known library."""
    programs = (_find_program(name, list(_read_processes(pids[name]))) for name in sorted(pids))
    return [program for program in programs if program is not None]


def read_inner_pid(pid: int) -> int | None:
    """Return the pid that a process has in its own container, or None if it has exited."""
    try:
        status = Path("/proc", str(pid), "status").read_text(errors="replace")
    except FileNotFoundError, ProcessLookupError:
        return None
    pids = re.search(r"(?m)^NSpid:(.*)", status)
    return int(pids[1].split()[-1]) if pids else pid


def count_page_faults(pid: int, *, of_ended_children: bool = False) -> int:
    """Return minor page faults as getrusage(2) gives them to the process itself, or -1 if it has exited."""
    try:
        fields = Path("/proc", str(pid), "stat").read_bytes().rpartition(b")")[2].split()
        return int(fields[8 if of_ended_children else 7])
    except FileNotFoundError, ProcessLookupError:
        return -1


def count_memory_kills() -> int:
    """Return how many processes the kernel has killed since the boot, for lack of memory in the machine or a slice."""
    count = re.search(r"(?m)^oom_kill (\d+)", Path("/proc/vmstat").read_text())
    return int(count[1]) if count else 0


def read_loss_counter(pid: int, root: Path = Path("/")) -> int:
    """Return a number that changes when a child of this process is killed for lack of memory.

    That is the count of such kills in its cgroup.  Without the memory controller of cgroup v2, it is the page faults
    of its ended children, which any exit changes.  Source: the kernel's cgroup-v2.rst.
    """
    with suppress(OSError):
        if cgroup := re.search(r"(?m)^0::/(.*)", (root / f"proc/{pid}/cgroup").read_text()):
            events = (root / "sys/fs/cgroup" / cgroup[1] / "memory.events").read_text()
            if count := re.search(r"(?m)^oom_kill (\d+)", events):
                return int(count[1])
    return count_page_faults(pid, of_ended_children=True)


def _is_wrapper(process: _Process) -> bool:
    """A shell that runs a script has the script's name, so its first word counts too."""
    return process.program in _WRAPPERS or os.path.basename(process.command.partition(" ")[0]) in SHELLS


def _find_program(name: str, processes: list[_Process]) -> WorkerProgram | None:
    working = {process.pid for process in processes if not _is_wrapper(process)}
    parents = {process.pid: process.parent_pid for process in processes}

    def has_working_ancestor(pid: int) -> bool:
        return pid in parents and (parents[pid] in working or has_working_ancestor(parents[pid]))

    roots = [process for process in processes if process.pid in working and not has_working_ancestor(process.pid)]
    for root in roots:
        library = next((library for library, pattern in _LIBRARIES.items() if re.search(pattern, root.command)), None)
        # A suspended worker is reported as stopped (FM847).
        if library is None or root.is_suspended:
            continue
        children = [process for process in processes if process.parent_pid == root.pid]
        children = [child for child in children if not _TRACKER.search(child.command)]
        # A task that waits for a subprocess reads a pipe too.
        readers = [child for child in children if child.is_fork_reading_pipe and child.pid not in parents.values()]
        return WorkerProgram(
            name,
            library,
            root.command,
            root.pid,
            root.start_ticks,
            child_pids=tuple(child.pid for child in children),
            idle_children=sum(_can_only_wait_for_pool(child.pid, root.pid) for child in readers),
            busy_children=len(children) - len(readers),
            is_alone=len(roots) == 1,
        )
    return None


def _can_only_wait_for_pool(child_pid: int, main_pid: int) -> bool:
    """Whether each pipe on which the child could block belongs to Celery's pool.

    /proc does not say which pipe a process reads, so a single other one leaves doubt.  The pool sends tasks through
    pipes that block only the reader (`AsynPool.create_process_queues`).  A child also inherits the pipes that tell
    the main process of its siblings' exit, and to which the main process can't write.  None of them has a name.
    """
    try:
        child_ends = _list_pipe_ends(child_pid)
        readable = {end.pipe for end in child_ends if _can_block_reader(end)}
        main_ends = [end for end in _list_pipe_ends(main_pid) if end.is_anonymous]
    except OSError:
        return False
    main_writers = [end for end in main_ends if end.access_mode != os.O_RDONLY]
    task_pipes = {end.pipe for end in main_writers if not end.is_blocking}
    exit_pipes = {end.pipe for end in main_ends} - {end.pipe for end in main_writers}
    abandoned_pipes = _find_abandoned_task_pipes(child_ends, {end.pipe for end in main_ends})
    return bool(readable & task_pipes) and readable <= task_pipes | exit_pipes | abandoned_pipes


def _find_abandoned_task_pipes(child_ends: list[_PipeEnd], main_pipes: set[tuple[int, int]]) -> set[tuple[int, int]]:
    """Return the task pipes of replaced siblings.  The main process closes them, but an older child keeps both ends.

    Each comes with a pipe for results, which blocks only the writer.  Without that, it may be a task's own.
    """
    modes: dict[tuple[int, int], set[tuple[int, bool]]] = {}
    for end in child_ends:
        if end.is_anonymous and end.pipe not in main_pipes:
            modes.setdefault(end.pipe, set()).add((end.access_mode, end.is_blocking))
    for_tasks = {pipe for pipe in modes if modes[pipe] == {(os.O_RDONLY, True), (os.O_WRONLY, False)}}
    for_results = {pipe for pipe in modes if modes[pipe] == {(os.O_RDONLY, False), (os.O_WRONLY, True)}}
    return for_tasks if len(for_tasks) == len(for_results) else set()


def _can_block_reader(end: _PipeEnd) -> bool:
    """Whether a read can wait.  It can't if all writers have gone, as has a sibling that was replaced."""
    if not end.is_blocking or end.access_mode == os.O_WRONLY:
        return False
    reader = os.open(end.descriptor, os.O_RDONLY | os.O_NONBLOCK)
    try:
        poller = select.poll()
        poller.register(reader, select.POLLHUP)
        return not poller.poll(0)
    finally:
        os.close(reader)


def _list_pipe_ends(pid: int) -> list[_PipeEnd]:
    """Return a process's open pipes and FIFOs.  Raises OSError.  Source: proc_pid_fdinfo(5)."""
    ends = []
    for descriptor in Path("/proc", str(pid), "fd").iterdir():
        with suppress(FileNotFoundError):
            file = descriptor.stat()
            if stat.S_ISFIFO(file.st_mode):
                details = Path("/proc", str(pid), "fdinfo", descriptor.name).read_text()
                flags = int(details.partition("flags:")[2].split()[0], 8)
                is_blocking = not flags & os.O_NONBLOCK
                is_anonymous = str(descriptor.readlink()).startswith("pipe:")
                pipe = (file.st_dev, file.st_ino)
                ends.append(_PipeEnd(pipe, flags & os.O_ACCMODE, is_blocking, is_anonymous, descriptor))
    return ends


def _read_processes(pids: Collection[int]) -> Iterator[_Process]:
    """Yield those that are alive.  Source: proc_pid_stat(5)."""
    for pid in pids:
        directory = Path("/proc", str(pid))
        try:
            program, _, rest = (directory / "stat").read_text(errors="replace").partition("(")[2].rpartition(")")
            waits_in = (directory / "wchan").read_text()
            words = (directory / "cmdline").read_text(errors="replace").rstrip("\0 ").split("\0")
        except FileNotFoundError, ProcessLookupError:
            continue
        fields = rest.split()
        if fields[0] == "Z":
            continue
        title = _RETITLED_CELERY.match(" ".join(words))
        is_fork = bool(int(fields[6]) & _FORKED_WITHOUT_EXEC) or bool(_SPAWNED.search(" ".join(words)))
        yield _Process(
            pid,
            parent_pid=int(fields[1]),
            program=program,
            start_ticks=int(fields[19]),
            is_suspended=fields[0] in "Tt",
            is_fork_reading_pipe=is_fork and waits_in in _PIPE_WAITS,
            command=f"celery {title[1]}" if title else shlex.join(words),
        )
