"""Runs a module in a fork of this process, so that the two share what is already imported.

The child waits until it is told to begin.  From then on it is like `python -m MODULE LINK`, and has
that command line in /proc: every release knows the processes of a host by their command lines.
"""

import asyncio
import ctypes
import gc
import os
import runpy
import signal
import socket
import sys
import traceback
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

_ARGUMENTS = slice(45, 47)
"""`arg_start` and `arg_end` among the fields of /proc/PID/stat that follow the name (proc(5))."""


class ForkedModule:
    """The child and our end of its socket pair.  The child ends if `link` is closed before `begin`."""

    def __init__(self, pid: int, link: socket.socket) -> None:
        self.pid, self.link = pid, link
        self.returncode: int | None = None
        """As in `subprocess`: None while it runs, and negative after a signal."""
        self._handle = os.pidfd_open(pid)

    def begin(self) -> None:
        """Let the child run its module.  `wait` tells if it has died meanwhile."""
        with suppress(ConnectionError):
            self.link.send(b".")

    async def wait(self) -> int:
        """Wait until the child has ended, and return its status.  For one task at a time."""
        while self.returncode is None:
            loop, ended = asyncio.get_running_loop(), asyncio.Event()
            loop.add_reader(self._handle, ended.set)
            try:
                await ended.wait()
            finally:
                loop.remove_reader(self._handle)
            self._collect_status()
        return self.returncode

    def _collect_status(self) -> None:
        pid, status = os.waitpid(self.pid, os.WNOHANG)
        if pid:
            self.returncode = os.waitstatus_to_exitcode(status)
            os.close(self._handle)

    def kill(self) -> None:
        """Send SIGKILL, unless `wait` has seen the end."""
        if self.returncode is None:
            os.kill(self.pid, signal.SIGKILL)


def fork_module(module: str) -> ForkedModule | None:
    """Fork a child for `module`.  Call it before any event loop, and before a secret is read.

    None: that is not possible here, and the caller must start a new Python.
    """
    if len(os.listdir("/proc/self/task")) > 1:
        # Another thread may hold a lock, which nobody would release in the child.  `threading`
        # does not know the threads of a library in C.
        return None
    ours, theirs = socket.socketpair()
    with theirs:
        try:
            # Some kernels and some builds of Python lack this call.
            os.close(os.pidfd_open(os.getpid()))
            start, title = _plan_command_line(("-m", module, str(theirs.fileno())))
            # A collection writes to every object that it visits, and so would copy its page.
            gc.freeze()
            pid = os.fork()
        except (AttributeError, OSError, ValueError):
            ours.close()
            return None
        if pid == 0:
            _run_child(module, ours, theirs, start, title)
    ours.setblocking(False)
    return ForkedModule(pid, ours)


def _plan_command_line(words: tuple[str, ...]) -> tuple[int, bytes]:
    """Return the address of this process's command line, and the bytes that replace all of it.

    The first word stays, because it names the release.  Raises ValueError if there is no room.
    """
    start, end = map(int, Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[_ARGUMENTS])
    title = b"\0".join(map(os.fsencode, (sys.orig_argv[0], *words)))
    if len(title) >= end - start:
        raise ValueError("the command line is too short")
    return start, title.ljust(end - start, b"\0")


def _run_child(module: str, parents: socket.socket, link: socket.socket, start: int, title: bytes) -> NoReturn:
    """Never returns, because the callers' code belongs to the parent."""
    status = 1
    try:
        ctypes.memmove(start, title, len(title))
        parents.close()
        # The parent decides when the child ends, also if a signal goes to both.
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, signal.SIG_IGN)
        if link.recv(1):
            sys.argv[1:] = [str(link.detach())]
            runpy.run_module(module, run_name="__main__")
        status = 0
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(status)
