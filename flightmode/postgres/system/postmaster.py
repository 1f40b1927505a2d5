"""The local server's process, as the operating system sees it."""

import contextlib
import os
import signal

import psutil

from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import files


def _postmaster(config: PostgresConfig) -> psutil.Process | None:
    """The process that postmaster.pid names, if it is a postmaster of this directory."""
    try:
        first, *_ = (config.data_dir / "postmaster.pid").read_text().splitlines()
        process = psutil.Process(int(first))
        # A pid alone is soon somebody else's.  When it was started, as the file has it, is no
        # proof: the system counts that back from a wall clock that may have been set since.
        return process if _works_in(process, config) else None
    except (OSError, ValueError, psutil.Error):
        return None


def _works_in(process: psutil.Process, config: PostgresConfig) -> bool:
    """A postmaster's directory is its data directory, and a zombie has none.

    Not by its name: a container on this host may have another one of the same.
    """
    try:
        return os.path.samefile(f"/proc/{process.pid}/cwd", config.data_dir)
    except OSError:
        return False


def lives(config: PostgresConfig) -> bool:
    return _postmaster(config) is not None


def reload(config: PostgresConfig) -> None:
    """Let it read its files again, whomever it lets in.  Nothing if it does not run."""
    postmaster = _postmaster(config)
    if postmaster is not None:
        with contextlib.suppress(psutil.NoSuchProcess):
            postmaster.send_signal(signal.SIGHUP)


def make_place(config: PostgresConfig) -> None:
    """What it needs around its data before it starts.  Raises DataModes."""
    files.check_private(config, config.data_dir)
    forget_dead(config)
    for directory in (config.socket_dir, config.log.parent):
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        files.own(config, directory)


def forget_dead(config: PostgresConfig) -> None:
    """Remove postmaster.pid, if no process works in the data directory.

    PostgreSQL does not start while any process of its user has the number in there (miscinit.c,
    CreateLockFile): after a loss of power that may be a thread of our own agent, at every try.
    """
    if not is_used(config):
        files.remove(config.data_dir / "postmaster.pid")


def is_used(config: PostgresConfig) -> bool:
    """Whether any process works in the data directory, also one that its postmaster has left."""
    for process in psutil.process_iter():
        # Another user's can't be a PostgreSQL of this directory, which has to be its own.
        with contextlib.suppress(psutil.Error):
            if _works_in(process, config):
                return True
    return False


def end_walsenders(config: PostgresConfig, keep: tuple[int, ...]) -> bool:
    """By their titles: a server that is shutting down answers no query.

    Returns whether one of those to keep, by their pids, is there.
    """
    postmaster = _postmaster(config)
    if postmaster is None:
        return False
    kept = False
    for child in postmaster.children():
        with contextlib.suppress(psutil.Error):
            if "walsender" not in " ".join(child.cmdline()):
                continue
            if child.pid in keep:
                kept = True
            else:
                child.terminate()
    return kept
