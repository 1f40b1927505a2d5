"""A lock that allows one agent at a time on a node, and lets the next one wait ready.

An agent takes seconds to load on a busy machine, and the fence stops a primary without renewals.
So a restart uses a third process, the stand-in (`flightmode agent --stand-in`):

    the stand-in loads        the agent renews
    the agent ends            the stand-in takes the lock at once
    a new agent loads         the stand-in renews
    the stand-in is stopped   the new agent takes the lock at once

The kernel releases the lock with its process, however that ends.  So there are never two agents,
and a waiting one continues if the one before it crashes.
"""

import asyncio
import fcntl
import os
import struct
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Final, Self

import psutil

FILE: Final = "agent.lock"
_TURN, _STANDS_IN = 0, 1
"""The locked bytes of the file: one for the active agent, one for the stand-in."""
_FLOCK: Final = "@hhqqi4x"
"""`struct flock` of fcntl(2), on all 64-bit Linux."""
_LOOK_S: Final = 0.01


class AgentLock:
    """One process's handle on the node's agent lock.  Leaving `with` releases it."""

    def __init__(self, state_dir: Path) -> None:
        """Open the lock file.  Raises OSError."""
        state_dir.mkdir(parents=True, exist_ok=True)
        self._file = os.open(state_dir / FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.release()

    def release(self) -> None:
        """Release the lock.  May be repeated."""
        if self._file >= 0:
            os.close(self._file)
            self._file = -1

    def try_acquire(self) -> bool:
        """Try to take the lock, and return whether that worked."""
        return self._try_lock_byte(_TURN)

    async def acquire(self) -> None:
        """Wait until this process has the lock."""
        while True:
            if self.try_acquire():
                return
            await asyncio.sleep(_LOOK_S)

    def register_stand_in(self) -> bool:
        """Register as the stand-in, so that the next agent can stop it.

        False if there already is one.
        """
        return self._try_lock_byte(_STANDS_IN)

    def has_stand_in(self) -> bool:
        """Whether another process stands in."""
        return self._holder_pid(_STANDS_IN) is not None

    def stop_stand_in(self) -> None:
        """Send SIGTERM to the stand-in, if there is one.  A regular agent is never signalled."""
        pid = self._holder_pid(_STANDS_IN)
        if pid is None:
            return
        with suppress(psutil.NoSuchProcess):
            process = psutil.Process(pid)
            # The pid may have been reused, so check again that it holds the lock.  psutil notices a later reuse.
            if self._holder_pid(_STANDS_IN) == pid:
                process.terminate()

    def _try_lock_byte(self, byte: int) -> bool:
        try:
            fcntl.lockf(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, byte)
        except BlockingIOError, PermissionError:
            return False
        return True

    def _holder_pid(self, byte: int) -> int | None:
        """Return the pid that has locked this byte.  None if no other process has."""
        asked = struct.pack(_FLOCK, fcntl.F_WRLCK, os.SEEK_SET, byte, 1, 0)
        kind, _, _, _, pid = struct.unpack(_FLOCK, fcntl.fcntl(self._file, fcntl.F_GETLK, asked))
        return None if kind == fcntl.F_UNLCK else int(pid)
