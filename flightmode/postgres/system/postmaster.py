"""Finds and signals the local server's processes through the operating system."""

import contextlib
import os
import signal
import time
from pathlib import Path
from typing import Final

import psutil

from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import durable_file_operations

_POLL_S: Final = 0.02
_QUITS_S: Final = 10.0
"""How long a process gets to obey SIGQUIT, and then SIGKILL."""


def find_postmaster(config: PostgresConfig) -> psutil.Process | None:
    """The process that postmaster.pid names, if it is a postmaster of this directory."""
    try:
        first, *_ = (config.data_dir / "postmaster.pid").read_text().splitlines()
        process = psutil.Process(int(first))
        # Pids are reused.  The start time in the file is no proof either: the system derives a
        # process's start time from the wall clock, which may have been set since.
        return process if _has_cwd_in_data_dir(process, config.data_dir) else None
    except OSError, ValueError, psutil.Error:
        return None


def _has_cwd_in_data_dir(process: psutil.Process, data_dir: Path) -> bool:
    """Whether the process's working directory is the data directory.  A zombie has none.

    Compares the inode and not the path, because a container on this host may use the same path.
    """
    try:
        return os.path.samefile(f"/proc/{process.pid}/cwd", data_dir)
    except OSError:
        return False


def is_running(config: PostgresConfig) -> bool:
    return find_postmaster(config) is not None


def reload(config: PostgresConfig) -> None:
    """Send SIGHUP to the postmaster, if it runs.  This works even if it refuses all logins."""
    postmaster = find_postmaster(config)
    if postmaster is not None:
        with contextlib.suppress(psutil.NoSuchProcess):
            postmaster.send_signal(signal.SIGHUP)


def create_runtime_dirs(config: PostgresConfig) -> None:
    """Prepare the directories that the server needs to start.  Raises DataModes."""
    durable_file_operations.check_owner_and_mode(config, config.data_dir)
    durable_file_operations.cancel_data_dir_swap(config.data_dir)
    remove_stale_pid_file(config)
    _remove_damaged_socket_lock(config)
    for directory in (config.socket_dir, config.log.parent):
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        durable_file_operations.chown_to_postgres(config, directory)


def remove_stale_pid_file(config: PostgresConfig) -> None:
    """Remove postmaster.pid, if no process works in the data directory.

    PostgreSQL doesn't start while any process of its user has the pid in that file (miscinit.c,
    CreateLockFile).  After a power loss, that may be a thread of our own agent, at every attempt.
    """
    if not is_data_dir_in_use(config):
        durable_file_operations.remove(config.data_dir / "postmaster.pid")


def _remove_damaged_socket_lock(config: PostgresConfig) -> None:
    """PostgreSQL doesn't start beside a lock file that names no process.  It judges any other itself."""
    lock = config.socket_dir / f".s.PGSQL.{config.port}.lock"
    if os.access(lock, os.R_OK) and not lock.read_bytes().partition(b"\n")[0].lstrip(b"-").isdigit():
        durable_file_operations.remove(lock)


def is_data_dir_in_use(config: PostgresConfig) -> bool:
    """Whether any process works in the data directory, including an orphaned backend."""
    # A process that we can't inspect is another user's, so it is not this PostgreSQL.
    return any(_has_cwd_in_data_dir(each, config.data_dir) for each in psutil.process_iter())


def list_processes(data_dir: Path) -> list[psutil.Process]:
    """Return the PostgreSQL processes that work in the directory, and their children."""
    found: dict[int, psutil.Process] = {}
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):
            if _has_cwd_in_data_dir(process, data_dir) and process.name() == "postgres":
                found |= {each.pid: each for each in (process, *_list_children(process))}
    return list(found.values())


def kill_all_processes(data_dir: Path) -> None:
    """Stop the server of a directory at once.  It never trusts the pid in postmaster.pid.

    SIGQUIT comes first, because it lets the postmaster free its shared memory.
    """
    for number in (signal.SIGQUIT, signal.SIGKILL):
        until_s = time.monotonic() + _QUITS_S
        while (left := list_processes(data_dir)) and time.monotonic() < until_s:
            for each in left:
                with contextlib.suppress(psutil.NoSuchProcess):
                    each.send_signal(number)
            time.sleep(_POLL_S)


def _list_children(process: psutil.Process) -> list[psutil.Process]:
    """A process can exit between any two looks at it.  It then has no children."""
    try:
        return process.children()
    except psutil.NoSuchProcess:
        return []


def end_walsenders(config: PostgresConfig, keep: tuple[int, ...]) -> bool:
    """Terminate all walsenders except those in `keep`, and return whether one of those exists.

    They are found by process title, because a server that is shutting down answers no query.
    """
    postmaster = find_postmaster(config)
    if postmaster is None:
        return False
    kept = False
    for child in _list_children(postmaster):
        with contextlib.suppress(psutil.Error):
            if "walsender" not in " ".join(child.cmdline()):
                continue
            if child.pid in keep:
                kept = True
            else:
                child.terminate()
    return kept
