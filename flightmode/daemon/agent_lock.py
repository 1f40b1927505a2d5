"""One agent at a time on a node, and the next one ready before the last one ends.

An agent takes seconds to load on a busy machine, and the fence stops a primary that nobody renews.
So a restart has a third process, the stand-in (`flightmode agent --stand-in`):

    the stand-in loads        the agent renews
    the agent ends            the stand-in has the turn at once
    a new agent loads         the stand-in renews
    the stand-in is told      the new agent has the turn at once

The turn is a lock of the kernel's: it goes with its process, however that ends.  So there is never
a second agent, and whoever is ready goes on when the one before it crashes.
"""

import asyncio
import fcntl
import os
import signal
import struct
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Final, Self

FILE: Final = "agent.lock"
_TURN, _STANDS_IN = 0, 1
"""Bytes of the file: who has the turn, and which process stands in."""
_FLOCK: Final = "@hhqqi4x"
"""`struct flock` of fcntl(2), on all 64-bit Linux."""
_LOOK_S: Final = 0.01


class Turn:
    """A process' view of the node's lock; `with` gives back what it has."""

    def __init__(self, state_dir: Path) -> None:
        """Raises OSError."""
        state_dir.mkdir(parents=True, exist_ok=True)
        self._file = os.open(state_dir / FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.end()

    def end(self) -> None:
        """Another one may begin.  May be repeated."""
        if self._file >= 0:
            os.close(self._file)
            self._file = -1

    def take(self) -> bool:
        """Whether it is ours now."""
        return self._lock(_TURN)

    async def wait(self) -> None:
        """Until it is ours."""
        while True:
            if self.take():
                return
            await asyncio.sleep(_LOOK_S)

    def stand_in(self) -> bool:
        """Let the next agent know whom to tell.  False: another process stands in already."""
        return self._lock(_STANDS_IN)

    def has_stand_in(self) -> bool:
        """Whether another process stands in."""
        return self._holder(_STANDS_IN) is not None

    def dismiss(self) -> None:
        """Tell the stand-in to end, if there is one; an agent is never told."""
        pid = self._holder(_STANDS_IN)
        if pid is None:
            return
        with suppress(ProcessLookupError):
            process = os.pidfd_open(pid)
            try:
                # Its number may be somebody else's by now; a process that still has it is the one.
                if self._holder(_STANDS_IN) == pid:
                    signal.pidfd_send_signal(process, signal.SIGTERM)
            finally:
                os.close(process)

    def _lock(self, byte: int) -> bool:
        try:
            fcntl.lockf(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, byte)
        except (BlockingIOError, PermissionError):
            return False
        return True

    def _holder(self, byte: int) -> int | None:
        """The process that has it, by the kernel; None: nobody, or this one."""
        asked = struct.pack(_FLOCK, fcntl.F_WRLCK, os.SEEK_SET, byte, 1, 0)
        kind, _, _, _, pid = struct.unpack(_FLOCK, fcntl.fcntl(self._file, fcntl.F_GETLK, asked))
        return None if kind == fcntl.F_UNLCK else int(pid)
